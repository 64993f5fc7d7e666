package authzcmd

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// These tests cover inputs that lack the objects of other teams.

const (
	diffOldAndNew   = "diff a.yaml b.yaml"
	plainProof      = "no decision changes found (proved)\n"
	assumesTokens   = "assuming that the tokens are verified, although no RequestAuthentication in the input applies"
	assumesWaypoint = "assuming that a Service may use a waypoint that its pods admit"
	cartIsMasked    = "the edited policies alone would change decisions for Service/shop/cart, but not with the rest of this input"
	frontRule       = "{from: [{source: {principals: [" + frontPrincipal + "]}}]}"
	getRule         = "{to: [{operation: {methods: [GET]}}]}"
	adminsRule      = `{when: [{key: "request.auth.claims[groups]", values: [admins]}]}`
)

func editedFiles(unchanged, before, after string) map[string]string {
	return map[string]string{"a.yaml": unchanged + before, "b.yaml": unchanged + after}
}

// allowRulesYAML returns an ALLOW policy. attachment is its selector or targetRefs.
func allowRulesYAML(name, attachment string, rules ...string) string {
	return policyYAML(name, attachment+", rules: ["+strings.Join(rules, ", ")+"]")
}

// podsAdmitYAML returns a policy for the pods of cart that admits only account, a namespace/name.
func podsAdmitYAML(account string) string {
	principal := "cluster.local/ns/" + strings.Replace(account, "/", "/sa/", 1)
	return allowRulesYAML("pods", cartSelector, "{from: [{source: {principals: ["+principal+"]}}]}")
}

func TestDiffAssumesVerifiedTokens(t *testing.T) {
	cart := serviceYAML("cart", "") + cartDeploymentYAML("")
	mesh := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") + cart
	before, after := allowRulesYAML("p", cartTargetRef, frontRule), allowRulesYAML("p", cartTargetRef, frontRule, adminsRule)
	opened := editedFiles(mesh, before, after)
	onOther := requestAuthnYAML(strings.Replace(cartTargetRef, "cart", "other", 1))
	// The rule moves from the sidecars to the waypoint, but the RequestAuthentication stays.
	sidecars := strings.Replace(mesh, "labels: {app: cart, ", "labels: {app: cart, sidecar.istio.io/inject: 'true'", 1) + requestAuthnYAML(cartSelector)
	moved := editedFiles(sidecars, allowRulesYAML("p", cartSelector, adminsRule), allowRulesYAML("p", cartTargetRef, adminsRule))
	runCommandCases(t, []commandCase{
		{"opening", opened, diffOldAndNew, exitDenied, "DENIED -> ALLOWED"},
		{"text", opened, diffOldAndNew, exitDenied, assumesTokens},
		{"Markdown", opened, diffOldAndNew + " -o markdown", exitDenied, "* " + assumesTokens},
		{"JSON", opened, diffOldAndNew + " -o json", exitDenied, assumesTokens},
		{"only policies", editedFiles("", before, after), diffOldAndNew, exitDenied, assumesTokens},
		{"authentication for another Service", editedFiles(mesh+onOther, before, after), diffOldAndNew, exitDenied, assumesTokens},
		{"authentication for another Service is added", editedFiles(mesh, before, after+onOther), diffOldAndNew, exitDenied, assumesTokens},
		{"check explains its result", opened, `check b.yaml --for shop/cart --source other/x --jwt {"groups":"admins"} -o json`, exitDenied, "the token is ignored"},

		{"authentication is in the input", editedFiles(mesh+requestAuthnYAML(cartTargetRef), before, after), diffOldAndNew, exitDenied, "!" + assumesTokens},
		{"authentication is deleted", editedFiles(mesh+after, requestAuthnYAML(cartTargetRef), ""), diffOldAndNew, exitDenied, "ALLOWED -> DENIED"},
		{"rule leaves its authentication", moved, diffOldAndNew + " --for shop/cart", exitDenied, "ALLOWED -> DENIED"},
		{"no rule about tokens", editedFiles(mesh, before, allowRulesYAML("p", cartTargetRef, getRule)), diffOldAndNew, exitDenied, "!" + assumesTokens},
		{"harmless edit", editedFiles(mesh, after, allowRulesYAML("p", cartTargetRef, adminsRule, frontRule)), diffOldAndNew, exitOK, plainProof},
		{"cluster", filesFromManifests(after), "diff m.yaml" + fakeKubectl(t, mesh, before), exitOK, plainProof},
	})
}

func TestDiffTriesAdmittedWaypoints(t *testing.T) {
	const opens = "ALLOW if the Service uses waypoint "
	chart := serviceYAML("cart", "") + cartDeploymentYAML("")
	namespace, gateway := shopNamespaceYAML(ambientLabel), gatewayYAML("waypoint", "istio-waypoint", "")
	onlyFront, everybody := allowRulesYAML("p", cartTargetRef, frontRule), allowRulesYAML("p", cartTargetRef, "{}")
	opened := func(mesh string) map[string]string { return editedFiles(mesh, onlyFront, everybody) }
	deleted := func(mesh string) map[string]string {
		return editedFiles(mesh+podsAdmitYAML("shop/waypoint"), onlyFront, "")
	}
	byAccount := policyYAML("pods", "rules: [{from: [{source: {serviceAccounts: [cart-waypoint]}}]}]")
	shared := namespace + gateway + chart + withLabel(serviceYAML("front", ""), "istio.io/use-waypoint: waypoint")
	otherPods := strings.Replace(podsAdmitYAML("shop/mail-waypoint"), "app: cart", "app: mail", 1)
	const diff, check = diffOldAndNew + " --pods ambient", "check m.yaml --for shop/cart --source other/x --pods ambient"
	runCommandCases(t, []commandCase{
		{"other name", opened(chart + podsAdmitYAML("shop/cart-waypoint")), diff, exitDenied, opens + "shop/cart-waypoint"},
		{"other namespace", opened(chart + podsAdmitYAML("infra/waypoint")), diff, exitDenied, opens + "infra/waypoint"},
		{"namespace-wide policy with an account", opened(chart + byAccount), diff, exitDenied, opens + "shop/cart-waypoint"},
		{"Namespace without the label", opened(namespace + chart + podsAdmitYAML("shop/waypoint")), diff, exitDenied, opens + "shop/waypoint"},
		{"only policies", opened(podsAdmitYAML("infra/waypoint")), diff, exitDenied, "DENIED -> ALLOWED"},
		{"last ALLOW policy is deleted", deleted(namespace + gateway + chart), diff, exitDenied, "any client of the waypoint"},
		{"no loss of access", deleted(namespace + gateway + chart), diff + " -o markdown", exitDenied, "!Loses access"},
		{"no loss of access in a chart", deleted(chart), diff + " -o markdown", exitDenied, "!Loses access"},
		{"no loss of access with another name", editedFiles(podsAdmitYAML("shop/cart-waypoint"), onlyFront, ""), diff + " -o markdown", exitDenied, "!Loses access"},
		{"no loss of access with only policies", deleted(""), diff + " -o markdown", exitDenied, "!Loses access"},
		{
			"waypoint that another Service uses",
			editedFiles(shared+podsAdmitYAML("shop/waypoint")+onlyFront, "", allowRulesYAML("g", waypointTargetRef, "{}")),
			diff, exitDenied, opens + "shop/waypoint",
		},
		{"check may need a flag", deleted(namespace + chart), diff, exitDenied, assumesWaypoint},
		{"check needs no flag", opened(chart + podsAdmitYAML("infra/waypoint")), diff, exitDenied, "!" + assumesWaypoint},
		{"check of a chart", filesFromManifests(chart, podsAdmitYAML("infra/waypoint"), everybody), check, exitError, "infra/waypoint"},

		{"check tries an unused waypoint", filesFromManifests(namespace, gateway, chart, podsAdmitYAML("shop/waypoint")), check, exitError, "DEPENDS"},
		{"check keeps a misspelled waypoint out", filesFromManifests(podsAdmitYAML("shop/waypoints"), everybody), check, exitError, "DEPENDS"},
		{"waypoint of other pods", opened(chart + otherPods), diff, exitDenied, "!mail-waypoint"},
		{"waypoint of a client's route", filesFromManifests(namespace, chart, podsAdmitYAML("web/waypoint")), check, exitDenied, "DENY"},
		{"labeled none", filesFromManifests(namespace, withLabel(chart, "istio.io/use-waypoint: none"), podsAdmitYAML("shop/waypoint")), check, exitDenied, "DENY"},
		{"waypoint of another Service", filesFromManifests(shared, podsAdmitYAML("shop/waypoint")), check, exitDenied, "DENY"},
	})
}

func TestDiffReportsMaskedChanges(t *testing.T) {
	chart := serviceYAML("cart", "") + cartDeploymentYAML("") + serviceYAML("mail", "")
	// Nothing shows that shop/l7 is a waypoint.
	closed := chart + podsAdmitYAML("shop/l7")
	before, after := allowRulesYAML("p", cartTargetRef, frontRule), allowRulesYAML("p", cartTargetRef, "{}")
	masked := editedFiles(closed, before, after)
	labeled := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "")
	namespaceWide := strings.Replace(closed, cartSelector+", ", "", 1)
	ingress := gatewayYAML("edge", "istio", "") + allowRulesYAML("public", strings.Replace(waypointTargetRef, "waypoint", "edge", 1), "{}")
	withDev := func(old, edited string) map[string]string {
		dev := chart + podsAdmitYAML("shop/waypoint")
		return map[string]string{
			"a/dev/m.yaml": dev + old, "a/prod/m.yaml": closed + before,
			"b/dev/m.yaml": dev + edited, "b/prod/m.yaml": closed + after,
		}
	}
	runCommandCases(t, []commandCase{
		{"text", masked, diffOldAndNew, exitError, cartIsMasked},
		{"Markdown", masked, diffOldAndNew + " -o markdown", exitError, incompleteSentence},
		{"JSON", masked, diffOldAndNew + " -o json", exitError, `"method": "incomplete"`},
		{"selected target", masked, diffOldAndNew + " --for shop/cart", exitError, cartIsMasked},
		{"wrong waypoint is named", masked, diffOldAndNew + " --waypoint shop/waypoint", exitError, cartIsMasked},
		{"a command has overridden the label", editedFiles(labeled+closed, before, after), diffOldAndNew, exitError, cartIsMasked},
		{"namespace-wide policy for the pods", editedFiles(namespaceWide, before, after), diffOldAndNew, exitError, cartIsMasked},
		{"open ingress gateway", editedFiles(closed+ingress, before, after), diffOldAndNew, exitError, cartIsMasked},
		{
			"policy for a shared waypoint",
			editedFiles(labeled+closed+after+allowRulesYAML("m", strings.Replace(cartTargetRef, "cart", "mail", 1), "{}"),
				"", allowRulesYAML("g", waypointTargetRef, getRule)),
			diffOldAndNew, exitError, "alone would change decisions for Gateway/shop/waypoint,",
		},
		{"one of several variants", withDev(before, before), "diff a b -o json", exitError, cartIsMasked},
		{"beside a changed variant", withDev(before, after), "diff a b", exitError, cartIsMasked},

		{"right waypoint is named", masked, diffOldAndNew + " --waypoint shop/l7", exitDenied, "-> ALLOWED"},
		{"other target", masked, diffOldAndNew + " --for shop/mail", exitOK, "!alone"},
		{"cluster", filesFromManifests(after), "diff m.yaml" + fakeKubectl(t, labeled, closed, before), exitOK, plainProof},
	})
}

func TestDiffGivesPlainProofForHarmlessEdits(t *testing.T) {
	chart := serviceYAML("cart", "") + cartDeploymentYAML("") + podsAdmitYAML("shop/waypoint")
	whole := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") + chart
	p := func(name string, rules ...string) string { return allowRulesYAML(name, cartTargetRef, rules...) }
	var all []commandCase
	for name, edit := range map[string][2]string{
		"rule is moved":      {p("p", frontRule, adminsRule) + p("q", getRule), p("p", frontRule) + p("q", getRule, adminsRule)},
		"policy is renamed":  {p("p", frontRule), p("q", frontRule)},
		"policy is split":    {p("p", frontRule, getRule), p("p", frontRule) + p("q", getRule)},
		"rules are swapped":  {p("p", frontRule, getRule), p("p", getRule, frontRule)},
		"repeat is deleted":  {p("p", frontRule) + p("q", frontRule), p("p", frontRule)},
		"repeat at the pods": {"", strings.Replace(podsAdmitYAML("shop/waypoint"), "name: pods", "name: again", 1)},
	} {
		for input, mesh := range map[string]string{"whole mesh": whole, "chart": chart, "policies": podsAdmitYAML("shop/waypoint")} {
			all = append(all, commandCase{name + " in " + input, editedFiles(mesh, edit[0], edit[1]), diffOldAndNew, exitOK, plainProof})
		}
	}
	renamed := strings.NewReplacer("kind: Service\nmetadata: {name: cart", "kind: Service\nmetadata: {name: basket", "name: cart}]", "name: basket}]")
	runCommandCases(t, append(all,
		commandCase{
			"the waypoint's policy has the rule too", editedFiles(whole+allowRulesYAML("g", waypointTargetRef, getRule), p("p", frontRule, getRule), p("p", frontRule)),
			diffOldAndNew, exitOK, plainProof,
		},
		commandCase{"Service is renamed", editedFiles("", whole+p("p", getRule), renamed.Replace(whole+p("p", getRule))), diffOldAndNew, exitOK, "!alone"},
	))
}

func TestDiffStatesTokenAssumptionOfAnyVariant(t *testing.T) {
	t.Chdir(t.TempDir())
	mesh := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") + serviceYAML("cart", "")
	other := func(rule string) string {
		return allowRulesYAML("other", strings.Replace(cartTargetRef, "cart", "mail", 1), rule)
	}
	for dir, rule := range map[string]string{"a": frontRule, "b": "{}"} {
		testutil.WriteFile(t, dir+"/dev/m.yaml", mesh+other(getRule)+allowRulesYAML("p", cartTargetRef, rule))
		testutil.WriteFile(t, dir+"/prod/m.yaml", mesh+other(frontRule)+allowRulesYAML("p", cartTargetRef, rule)+allowRulesYAML("t", cartTargetRef, adminsRule))
	}
	expectAuthzOutput(t, exitDenied, assumesTokens, "diff", "a", "b")
}

func TestDiffOfCompleteMeshIsDefinite(t *testing.T) {
	const (
		deniesDelete = ", action: DENY, rules: [{to: [{operation: {methods: [DELETE]}}]}]"
		deniesOther  = ", action: DENY, rules: [{from: [{source: {namespaces: [other]}}]}]"
		onClass      = "targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}]"
	)
	withPort := strings.Replace(deniesDelete, "[DELETE]", `[DELETE], ports: ["80"]`, 1)
	policy := func(spec string) string { return policyYAML("edited", spec) }
	meshWide := func(spec string) string {
		return strings.Replace(policy(spec), "namespace: shop", "namespace: istio-system", 1)
	}
	mesh := waypointMesh() + allowRulesYAML("clients", cartTargetRef, frontRule)
	complete := mesh + podsAdmitYAML("shop/waypoint")
	moved := mesh + podsAdmitYAML("shop/l7") // A command has moved the Service to that waypoint.
	// The only allowed client seems to be outside the mesh, because its Namespace lacks the label.
	unlabeledClient := complete + "---\n{apiVersion: v1, kind: Namespace, metadata: {name: web}}\n---\n" +
		"{apiVersion: v1, kind: Pod, metadata: {name: front, namespace: web}, spec: {serviceAccountName: front}}\n"
	var all []commandCase
	for name, edit := range map[string][2]string{
		"port at the Service":           {policy(cartTargetRef + deniesDelete), policy(cartTargetRef + withPort)},
		"port at the Gateway":           {policy(waypointTargetRef + deniesDelete), policy(waypointTargetRef + withPort)},
		"port at all waypoints":         {meshWide(onClass + deniesDelete), meshWide(onClass + withPort)},
		"default deny at the Gateway":   {"", policy(waypointTargetRef)},
		"default deny at all waypoints": {"", meshWide(onClass)},
		"DENY of a denied client":       {"", policy(waypointTargetRef + deniesOther)},
		"DENY moves to the Gateway":     {policy(cartTargetRef + deniesDelete), policy(waypointTargetRef + deniesDelete)},
	} {
		all = append(all, commandCase{name, editedFiles(complete, edit[0], edit[1]), diffOldAndNew, exitOK, plainProof})
	}
	runCommandCases(t, append(all,
		commandCase{"opening at a moved Service", editedFiles(moved, policy(cartTargetRef+deniesDelete), ""), diffOldAndNew, exitError, cartIsMasked},
		commandCase{"closing at a moved Service", editedFiles(moved, "", policy(cartTargetRef+deniesDelete)), diffOldAndNew, exitError, cartIsMasked},
		commandCase{"closing for an unlabeled client", editedFiles(unlabeledClient, "", policy(cartTargetRef+deniesDelete)), diffOldAndNew, exitError, cartIsMasked},
		commandCase{"default deny is removed", editedFiles(complete, policy(waypointTargetRef), ""), diffOldAndNew, exitError, "Gateway/shop/waypoint"},
	))
}
