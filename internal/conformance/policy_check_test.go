package conformance

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	denyPut   = ", action: DENY, rules: [{to: [{operation: {methods: [PUT]}}]}]"
	denyWeb   = ", action: DENY, rules: [{from: [{source: {namespaces: [web]}}]}]"
	denyPort  = `, action: DENY, rules: [{to: [{operation: {ports: ["9"]}}]}]`
	cartsPods = "selector: {matchLabels: {app: cart}}"

	reportsPods = "selector: {matchLabels: {app: report}}"
)

func onService(name string) string { return strings.Replace(onCart, "cart", name, 1) }
func onWaypoint(name string) string {
	return strings.Replace(onGateway, "name: waypoint", "name: "+name, 1)
}

func gatewayYAML(name, class string) string {
	return fmt.Sprintf("---\n{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: %s}, spec: {gatewayClassName: %s}}\n",
		name, class)
}

// serviceYAML returns a Service with an HTTP port. spec has further fields.
func serviceYAML(name, labels, spec string) string {
	return fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: %s, labels: {%s}}, spec: {selector: {app: %[1]s}, ports: [{name: http, port: 80}], %[3]s}}
`, name, labels, spec)
}

func podYAML(app, labels string) string {
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {name: %s, labels: {app: %[1]s, %s}}, spec: {}}\n", app, labels)
}

// cronJobJSON returns a CronJob as kubectl prints it. labels has further labels of
// its pods, each after a comma, and podSpec has the fields of their spec.
func cronJobJSON(app, labels, podSpec string) string {
	return fmt.Sprintf(`{"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": %q, "namespace": "shop"}, "status": {},
"spec": {"schedule": "@daily", "jobTemplate": {"spec": {"template": {"metadata": {"labels": {"app": %[1]q%s}}, "spec": {%s}}}}}}
`, app, labels, podSpec)
}

// reportFor returns the report for a waypoint that has what istiod would send it.
func reportFor(t *testing.T, text, release, userAgent string, services ...string) *Report {
	set := readRuleSet(text)
	o := RuleOptions{Options: Options{Gateway: "shop/waypoint", Services: services}}
	dumps := []DumpSource{replicaWith(listenersOf(text, release), userAgent)}
	rules := testutil.Must(CheckRules(t.Context(), set, o, dumps))
	return NewReport(Findings{Plan: &TestRequestPlan{}, Rules: rules, Policies: CheckPolicies(set, o, rules)})
}

func TestPolicyStatus(t *testing.T) {
	p := func(spec string) string { return rulePolicy("p", spec) }
	onWeb := p(onService("web") + denyPut)
	web := func(waypoint string) string { return serviceYAML("web", "istio.io/use-waypoint: "+waypoint, "") }
	second := gatewayYAML("second", "istio-waypoint")
	headless := serviceYAML("web", "", "clusterIP: None")
	tcp := strings.Replace(serviceYAML("web", "", ""), "http", "tcp", 1)
	cartPod := podYAML("cart", "")
	ingress := gatewayYAML("edge", "istio") + serviceYAML("edge", "", "") +
		podYAML("edge", "gateway.networking.k8s.io/gateway-name: edge, istio.io/dataplane-mode: none")
	custom := ", action: CUSTOM, provider: {name: opa}, rules: [{}]"
	sourceIP := p(onCart + ", action: DENY, rules: [{from: [{source: {ipBlocks: [10.0.0.1]}}]}]")
	users := p(onCart + `, rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]`)
	jwtRules := ", jwtRules: [" + loginRule + "]"
	webWaypoint := gatewayYAML("waypoint, namespace: web", "istio-waypoint")
	denyPods := func(source string) string {
		return p(cartsPods + ", action: DENY, rules: [{from: [{source: {" + source + "}}]}]")
	}
	on5432 := func(action string) string {
		return ", action: " + action + `, rules: [{to: [{operation: {ports: ["5432"]}}]}]`
	}
	onDatabasePort := strings.NewReplacer("name: http, port: 80", "name: tcp, port: 5432")
	database := onDatabasePort.Replace(serviceYAML("db", "", "clusterIP: None")) + podYAML("db", "role: primary")
	narrowerTwin := strings.Replace(onDatabasePort.Replace(serviceYAML("primary", "", "")), "app: primary", "app: db, role: primary", 1)
	const (
		exceptWaypoint = "notPrincipals: [cluster.local/ns/shop/sa/waypoint]"
		denyPutOn80    = `, action: DENY, rules: [{to: [{operation: {methods: [PUT], ports: ["80"]}}]}]`
		allow80        = `, rules: [{to: [{operation: {ports: ["80"]}}]}]`
	)
	const ambient = "istio.io/dataplane-mode: ambient, "
	const needsClaim = `, rules: [{when: [{key: "request.auth.claims[role]", values: [admin]}]}]`
	webLogin := authentication("login", onService("web")+jwtRules)
	sidecarPod := podYAML("cart", `sidecar.istio.io/inject: "true"`)
	forPods := gatewayYAML("second, labels: {istio.io/waypoint-for: workload}", "istio-waypoint")
	const absent PolicyStatus = ""
	for _, test := range []struct {
		name, objects, release, userAgent string
		replace                           []string // in ruleMesh
		services                          []string
		want                              PolicyStatus
		text                              string // in the policy's line
	}{
		{name: "Service", objects: p(onCart + denyPut), want: PolicyAttached},
		{name: "Gateway", objects: p(onGateway+denyPut) + cartPod, want: PolicyAttached},
		{
			name: "waypoint's own Service", want: PolicyAttached,
			objects: p(onGateway+denyPort) + podYAML("waypoint", "istio.io/dataplane-mode: none") +
				strings.Replace(serviceYAML("waypoint", "", ""), "80", "15008", 1),
		},
		{name: "single targetRef", objects: p(`targetRef: {kind: Service, group: "", name: cart}` + denyPut), want: PolicyAttached},
		{name: "Service without a selector", objects: p(onCart + denyPut), replace: []string{"selector: {app: cart}, ", "", ambient, ""}, want: PolicyAttached},
		{name: "dry run", objects: rulePolicy(`p, annotations: {istio.io/dry-run: "true"}`, onCart+denyPut), want: PolicyDryRun},
		{
			name: "dry run without a target", objects: rulePolicy(`p, annotations: {istio.io/dry-run: "true"}`, onService("gone")+denyPut),
			services: []string{"Service/shop/cart"}, want: absent,
		},
		{
			name: "second waypoint", objects: second + web("second") + onWeb,
			want: PolicyElsewhere, text: "waypoint conformance second -n shop",
		},
		{name: "Gateway of a second waypoint", objects: second + web("second") + p(onWaypoint("second")+denyPut), want: PolicyElsewhere},
		{
			name: "canary", objects: second + serviceYAML("web", "istio.io/use-waypoint-canary: second", "") + onWeb,
			want: PolicyAttached, text: "waypoint conformance second -n shop",
		},
		{
			name: "at the canary", objects: second + web("second, istio.io/use-waypoint-canary: waypoint") + onWeb,
			want: PolicyAttached, text: "waypoint conformance second -n shop",
		},
		{name: "ingress gateway", objects: gatewayYAML("edge", "istio") + p(onWaypoint("edge")+denyPut), want: PolicyElsewhere, text: "shop/edge"},
		{name: "ztunnel", objects: p(cartsPods+denyPort) + cartPod, want: PolicyElsewhere, text: "ztunnel"},
		{name: "ztunnel without pods", objects: p(cartsPods+denyPort) + podYAML("other", ""), want: PolicyElsewhere, text: "ztunnel"},
		{name: "ztunnel without Service", objects: p("selector: {matchLabels: {app: job}}" + denyPort), want: PolicyElsewhere, text: "ztunnel"},
		{
			name: "pods admit only the waypoint", objects: cartPod + p(cartsPods+", rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}]"),
			want: PolicyElsewhere,
		},
		{
			name:    "pods deny all but the waypoint",
			objects: cartPod + p(cartsPods+", action: DENY, rules: [{from: [{source: {notPrincipals: [cluster.local/ns/shop/sa/waypoint]}}]}]"),
			want:    PolicyElsewhere,
		},
		{name: "sidecar", objects: p(cartsPods+denyPut) + podYAML("cart", `sidecar.istio.io/inject: "true"`), want: PolicyElsewhere, text: "enforced by sidecars"},

		{name: "label none", objects: web("none") + onWeb, want: PolicyNotEnforced, text: "does not use a waypoint"},
		{name: "misspelled label", objects: web("waypiont") + onWeb, want: PolicyNotEnforced, text: "shop/waypiont, which does not exist"},
		{name: "renamed Gateway", objects: p(onWaypoint("old") + denyPut), want: PolicyNotEnforced, text: "shop/old does not exist"},
		{name: "unused Gateway", objects: second + p(onWaypoint("second")+denyPut), want: PolicyNotEnforced, text: "protects nothing"},
		{name: "unused waypoint for pods", objects: forPods + cartPod + p(onWaypoint("second")+denyPut), want: PolicyNotEnforced, text: "protects nothing"},
		{name: "waypoint for pods", objects: forPods + podYAML("job", "istio.io/use-waypoint: second") + p(onWaypoint("second")+denyPut), want: PolicyElsewhere},
		{name: "waypoint for pods that are not in the input", objects: forPods + p(onWaypoint("second")+denyPut), want: PolicyElsewhere},
		{name: "unused Gateway with an ALLOW policy", objects: second + p(onWaypoint("second")), want: PolicyNotEnforced, text: "second ALLOW"},
		{
			name: "former Gateway among the targets", objects: p(strings.Replace(onGateway, "}]", "}, {kind: Gateway, group: gateway.networking.k8s.io, name: old}]", 1)),
			want: PolicyAttached,
		},
		{name: "headless", objects: headless + onWeb, want: PolicyNotEnforced, text: "headless"},
		{name: "headless behind a Gateway policy", objects: headless + p(onGateway+denyPut), want: PolicyNotEnforced, text: "headless"},
		{name: "headless database", objects: database + p(onGateway+denyPutOn80), want: PolicyAttached, text: "headless Service shop/db"},
		{
			name: "headless database with a narrower twin", objects: database + narrowerTwin + p(onGateway+denyPutOn80),
			want: PolicyAttached, text: "headless Service shop/db",
		},
		{name: "policy on the database's port", objects: database + narrowerTwin + p(onGateway+on5432("DENY")), want: PolicyNotEnforced, text: "headless"},
		{name: "policy on the database's clients", objects: database + p(onGateway+denyWeb), want: PolicyNotEnforced, text: "use-waypoint=none"},
		{
			name: "database denies those clients itself", want: PolicyAttached, text: "headless Service shop/db",
			objects: database + p(onGateway+denyWeb) + rulePolicy("db", "selector: {matchLabels: {app: db}}"+denyWeb),
		},
		{name: "ALLOW policy without the database", objects: database + p(onGateway+allow80), want: PolicyNotEnforced, text: "headless"},
		{
			name: "another ALLOW policy for the database", objects: database + p(onGateway+allow80) + rulePolicy("db", onGateway+on5432("ALLOW")),
			want: PolicyAttached, text: "headless Service shop/db",
		},
		{name: "authentication beside a database", objects: database + authentication("p", onGateway+jwtRules), want: PolicyAttached, text: "headless"},
		{name: "authentication beside headless HTTP", objects: headless + authentication("p", onGateway+jwtRules), want: PolicyNotEnforced, text: "headless"},
		{
			name: "headless twin", objects: strings.Replace(headless, "app: web", "app: cart", 1) + p(onGateway+denyPut),
			want: PolicyAttached,
		},
		{
			name: "namespace outside the mesh", objects: p(onCart+denyPut) + cartPod, replace: []string{"istio.io/dataplane-mode: ambient, ", ""},
			want: PolicyNotEnforced, text: "not in the ambient mesh",
		},
		{
			name: "namespace outside the mesh, without pods", objects: p(onCart + denyPut), replace: []string{"istio.io/dataplane-mode: ambient, ", ""},
			want: PolicyNotChecked, text: "ambient mesh",
		},
		{
			name: "only the pods are enrolled", objects: p(onCart+denyPut) + podYAML("cart", "istio.io/dataplane-mode: ambient"),
			replace: []string{"istio.io/dataplane-mode: ambient, ", ""}, want: PolicyAttached,
		},
		{
			name: "waypoint rejects the namespace", want: PolicyNotEnforced, text: "allowedRoutes",
			objects: gatewayYAML("shared, namespace: infra", "istio-waypoint") + web("shared, istio.io/use-waypoint-namespace: infra") + onWeb,
		},
		{name: "waypoint not in the input", objects: web("shared, istio.io/use-waypoint-namespace: infra") + onWeb, want: PolicyNotChecked, text: "infra/shared"},
		{name: "HTTP rule at ztunnel", objects: p(cartsPods + denyPut), want: PolicyNotEnforced, text: "ztunnel cannot inspect HTTP"},
		{name: "selector without pods", objects: p(reportsPods+denyPort) + cartPod, want: PolicyNotEnforced, text: "matches no pods"},
		{name: "workload that is not in the input", objects: p(reportsPods+denyPort) + cartPod, want: PolicyNotEnforced, text: "use --for"},
		{name: "CronJob between its runs", objects: p(reportsPods+denyPort) + cartPod + "---\n" + cronJobJSON("report", "", ""), want: PolicyElsewhere},
		{
			name: "selector for the waypoint's pods", want: PolicyNotEnforced,
			objects: p("selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: waypoint}}"+denyPut) + cartPod,
		},
		{name: "ingress Gateway beside the waypoint", objects: p(onGateway+denyPut) + cartPod + ingress, want: PolicyAttached},
		{
			name: "pods outside the mesh beside an ingress Gateway", want: PolicyNotEnforced, text: "Service shop/cart are not in the ambient mesh",
			objects: p(onGateway+denyPut) + podYAML("cart", "istio.io/dataplane-mode: none") + ingress,
		},
		{name: "hint to use a waypoint", objects: second + p(onWaypoint("second")+denyPut), want: PolicyNotEnforced, text: findingid.EnrollmentCaution},
		{name: "pod outside the mesh", objects: p(cartsPods+denyPort) + podYAML("cart", "istio.io/dataplane-mode: none"), want: PolicyNotEnforced, text: "outside the mesh"},
		{name: "namespace-wide policy outside the mesh", objects: p(denyPort[2:]) + cartPod, replace: []string{ambient, ""}, want: PolicyNotEnforced},
		{name: "empty selector", objects: p("selector: {}"+denyPort) + cartPod, want: PolicyNotChecked, text: "empty selector"},
		{name: "hidden client has a waypoint", objects: p(cartsPods+denyWeb) + cartPod + webWaypoint, want: PolicyNotEnforced, text: "ns/web"},
		{
			name: "exception for a namespace with another waypoint", objects: denyPods("notNamespaces: [shop, web]") + cartPod + webWaypoint,
			want: PolicyNotEnforced, text: "can still connect",
		},
		{
			name: "needless exception for the waypoint", objects: denyPods("namespaces: [web], "+exceptWaypoint) + cartPod,
			want: PolicyNotEnforced, text: "can still connect",
		},
		{name: "exception for the waypoint on one network", objects: denyPods("ipBlocks: [10.0.0.0/8], "+exceptWaypoint) + cartPod, want: PolicyElsewhere},
		{name: "pods deny another waypoint", objects: second + denyPods("principals: [cluster.local/ns/shop/sa/second]") + cartPod, want: PolicyElsewhere},
		{name: "pods deny plaintext", objects: denyPods(`notPrincipals: ["*"]`) + cartPod, want: PolicyElsewhere},
		{
			name: "policy for some pods of a Service", want: PolicyNotEnforced, text: "can still connect",
			objects: p("selector: {matchLabels: {version: v2}}"+denyWeb) + cartPod + strings.Replace(podYAML("cart", "version: v2"), "name: cart", "name: next", 1),
		},
		{
			name: "waypoint hides the client of a pod", objects: p("selector: {matchLabels: {app: job}}"+denyWeb) + podYAML("job", ""),
			replace: []string{"name: waypoint, namespace: shop", "name: waypoint, namespace: shop, labels: {istio.io/waypoint-for: all}"},
			want:    PolicyNotEnforced, text: "targets Gateway shop/waypoint",
		},
		{
			name: "waypoint defeats a mesh-wide policy", objects: rulePolicy("p, namespace: istio-system", denyWeb[2:]) + cartPod,
			want: PolicyElsewhere, text: "warning: For traffic through Gateway shop/waypoint",
		},
		{
			name: "mesh-wide policy with a copy at the waypoint", want: absent,
			objects: rulePolicy("p, namespace: istio-system", denyWeb[2:]) + rulePolicy("same", onCart+denyWeb) + cartPod,
		},
		{name: "mesh-wide policy on ports", objects: rulePolicy("p, namespace: istio-system", denyPort[2:]) + cartPod, want: absent},
		{name: "waypoint hides the client", objects: p(cartsPods+denyWeb) + cartPod, want: PolicyNotEnforced, text: "shop/waypoint"},
		{
			name: "waypoint denies the hidden client", objects: p(cartsPods+denyWeb) + rulePolicy("same", onCart+denyWeb) + cartPod,
			want: PolicyElsewhere,
		},
		{
			name: "pods deny the waypoint", objects: cartPod + p(cartsPods+", rules: [{from: [{source: {namespaces: [web]}}]}]"),
			want: PolicyNotEnforced, text: "shop/waypoint",
		},
		{name: "provider", objects: p(onCart+custom) + opaMesh, want: PolicyAttached},
		{name: "undefined provider", objects: p(onCart+custom) + strings.Replace(opaMesh, "opa,", "other,", 1), want: PolicyNotEnforced, text: "not defined"},
		{name: "invalid provider", objects: p(onCart+custom) + strings.Replace(opaMesh, "9000", "0", 1), want: PolicyNotEnforced, text: "invalid port"},
		{
			name: "HTTP provider on TCP", objects: tcp + p(onService("web")+custom) + strings.Replace(opaMesh, "Grpc", "Http", 1),
			want: PolicyNotEnforced, text: "uses HTTP",
		},
		{name: "source IP on a new Envoy", objects: sourceIP, userAgent: "envoy", want: PolicyAttached},
		{name: "source IP on an old Envoy", objects: sourceIP, release: "1.31.3", userAgent: "envoy", want: PolicyNotEnforced, text: "denies no clients"},
		{name: "source IP on an old gowaypoint", objects: sourceIP, release: "1.27", userAgent: gowaypointUserAgent, want: PolicyAttached},
		{name: "source IP on an unknown proxy", objects: sourceIP, release: "1.27", want: PolicyNotChecked, text: "which proxy"},
		{name: "JWT rule", objects: users + cartPod + authentication("login", onGateway+jwtRules), want: PolicyAttached},
		{name: "JWT rule without authentication", objects: users + cartPod, want: PolicyNotEnforced, text: "no RequestAuthentication"},
		{name: "JWT rule beside another Service's authentication", objects: users + cartPod + web("waypoint") + webLogin, want: PolicyNotEnforced},
		{name: "JWT rule of a Service", objects: users + cartPod + authentication("login", onCart+jwtRules), want: PolicyAttached},
		{name: "JWT rule of a Gateway", objects: p(onGateway+needsClaim) + web("waypoint") + webLogin, want: PolicyAttached},
		{name: "claim without authentication", objects: p(onGateway+needsClaim) + cartPod, want: PolicyNotEnforced, text: "no RequestAuthentication"},
		{name: "claim at a sidecar", objects: p(cartsPods+needsClaim) + web("waypoint") + webLogin + sidecarPod, replace: []string{"app: cart", "app: other"}, want: PolicyElsewhere},
		{name: "authentication", objects: authentication("p", onCart+jwtRules), want: PolicyAttached},
		{name: "authentication at ztunnel", objects: authentication("p", cartsPods+jwtRules), want: PolicyNotEnforced, text: "no token is verified"},
		{name: "hint to replace a selector", objects: authentication("p", cartsPods+jwtRules), want: PolicyNotEnforced, text: findingid.TargetRefsCaution},
		{name: "authentication without a waypoint", objects: web("none") + authentication("p", onService("web")+jwtRules), want: PolicyNotEnforced},

		{name: "outside --for", objects: web("none") + onWeb, services: []string{"Service/shop/cart"}, want: absent},
		{name: "selector outside --for", objects: web("none") + p(cartsPods+denyPut), services: []string{"Service/shop/web"}, want: absent},
		{name: "selector within --for", objects: p(cartsPods+denyPut) + cartPod, services: []string{"Service/shop/cart"}, want: PolicyNotEnforced},
		{name: "Gateway within --for", objects: p(onGateway + denyPut), services: []string{"Service/shop/cart"}, want: PolicyAttached},
		{name: "missing Gateway within --for", objects: p(onWaypoint("old")), services: []string{"Service/shop/cart"}, want: PolicyNotEnforced},
		{name: "Gateway outside --for", objects: second + web("second") + p(onWaypoint("second")), services: []string{"Service/shop/cart"}, want: absent},
		{name: "within --for", objects: web("none") + onWeb, services: []string{"Service/shop/web"}, want: PolicyNotEnforced},
		{
			name: "other target outside --for", objects: web("none") + p(strings.Replace(onCart, "}]", `}, {kind: Service, group: "", name: web}]`, 1)),
			services: []string{"Service/shop/cart"}, want: PolicyAttached,
		},
		{name: "other namespace", objects: "---\n{apiVersion: v1, kind: Namespace, metadata: {name: web}}\n" + rulePolicy("p, namespace: web", onCart), want: absent},
		{
			name:    "root namespace",
			objects: rulePolicy("p, namespace: istio-system", "targetRefs: [{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}]"),
			want:    PolicyAttached,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			text := strings.NewReplacer(test.replace...).Replace(ruleMesh) + test.objects
			report := reportFor(t, text, test.release, test.userAgent, test.services...)
			var got PolicyResult
			for _, r := range report.Policies {
				if strings.HasSuffix(r.Name, "/p") {
					got = r
				}
			}
			if got.Status != test.want || !strings.Contains(describePolicy(&got), test.text) {
				t.Errorf("got %+v, want the status %q and the text %q", got, test.want, test.text)
			}
			wantCode := 0
			if test.want == PolicyNotEnforced || test.want == PolicyNotChecked {
				wantCode = 2
			}
			if code := report.ExitCode(true); code != wantCode && test.services == nil {
				t.Errorf("the exit code with --strict is %d, want %d:\n%s", code, wantCode, textOf(t, report))
			}
		})
	}
}

// TestDumpCompletesPartialInput verifies that a policy is not called unenforced only
// because the files lack an object that the waypoint's dump implies.
func TestDumpCompletesPartialInput(t *testing.T) {
	documents := strings.SplitAfter(ruleMesh, "---\n")
	namespace, gateway, service := documents[0], documents[1], documents[2]
	const unlabeled = "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}\n---\n"
	pod := podYAML("cart", "istio.io/dataplane-mode: ambient")
	for _, test := range []struct {
		name, input, spec string
		want              PolicyStatus
	}{
		{"only the policy", "", onCart + denyPut, PolicyAttached},
		{"no Service", namespace + gateway, onCart + denyPut, PolicyAttached},
		{"no Gateway", namespace + service + pod, onCart + denyPut, PolicyAttached},
		{"no Gateway for its policy", namespace + service + pod, onGateway + denyPut, PolicyAttached},
		{"no Namespace", gateway + service, onCart + denyPut, PolicyAttached},
		{"unlabeled Namespace", unlabeled + gateway + service + podYAML("cart", ""), cartsPods + denyPort, PolicyNotChecked},
		{"unlabeled Namespace with an ingress gateway", unlabeled + gatewayYAML("edge", "istio"), onWaypoint("edge") + denyPut, PolicyElsewhere},
		{"no Namespace for a selector", gateway + service, cartsPods + denyPort, PolicyElsewhere},
		{"no Namespace for a pod", gateway + service + podYAML("cart", ""), cartsPods + denyPort, PolicyElsewhere},
	} {
		policy := rulePolicy("p", test.spec)
		set := readRuleSet(test.input + policy)
		o := RuleOptions{Options: Options{Gateway: "shop/waypoint"}}
		rules := testutil.Must(CheckRules(t.Context(), set, o, []DumpSource{replicaWith(listenersOf(ruleMesh+policy, ""), "envoy")}))
		if got := CheckPolicies(set, o, rules); len(got) != 1 || got[0].Status != test.want {
			t.Errorf("%s: got %+v, want the status %q", test.name, got, test.want)
		}
	}
}

// TestEveryPolicyIsReported generates meshes whose policies have a known fate. Each
// must be in the JSON report, and --strict must fail exactly if one is not enforced.
func TestEveryPolicyIsReported(t *testing.T) {
	seen := map[PolicyStatus]int{}
	for seed := range testutil.Scaled(60) {
		random := rand.New(rand.NewPCG(uint64(seed), 0))
		text := ruleMesh + podYAML("cart", "") + gatewayYAML("second", "istio-waypoint") + serviceYAML("other", "istio.io/use-waypoint: second", "")
		type target struct {
			spec string
			want PolicyStatus
		}
		targets := []target{
			{onCart, PolicyAttached},
			{onGateway, PolicyAttached},
			{onWaypoint("second"), PolicyElsewhere},
			{onWaypoint("old"), PolicyNotEnforced},
			{onService("deleted"), PolicyNotEnforced},
			{cartsPods, PolicyElsewhere},
		}
		labels := []target{
			{"", PolicyAttached},
			{"istio.io/use-waypoint: second", PolicyElsewhere},
			{"istio.io/use-waypoint: none", PolicyNotEnforced},
			{"istio.io/use-waypoint: typo", PolicyNotEnforced},
		}
		for i := range 3 {
			name, label := fmt.Sprint("s", i), labels[random.IntN(len(labels))]
			text += serviceYAML(name, label.spec, "") + podYAML(name, "")
			targets = append(targets, target{onService(name), label.want})
		}
		want := map[string]PolicyStatus{}
		for i := range 1 + random.IntN(4) {
			name, chosen := fmt.Sprint("p", i), targets[random.IntN(len(targets))]
			want["shop/"+name] = chosen.want
			if random.IntN(4) == 0 {
				want["shop/"+name] = PolicyDryRun
				name += `, annotations: {istio.io/dry-run: "true"}`
			}
			text += rulePolicy(name, chosen.spec+denyPort)
		}
		report := reportFor(t, text, "", "envoy")
		var printed Report
		testutil.NoError(t, json.Unmarshal(testutil.Must(json.Marshal(report)), &printed))
		if len(printed.Policies) != len(want) {
			t.Fatalf("seed %d: got %+v, want %v", seed, printed.Policies, want)
		}
		for _, p := range printed.Policies {
			seen[p.Status]++
			if p.Status != want[p.Name] {
				t.Errorf("seed %d: got %+v, want %s", seed, p, cmp.Or(want[p.Name], "no such policy"))
			}
		}
		hasGap := slices.Contains(slices.Collect(maps.Values(want)), PolicyNotEnforced)
		if report.ExitCode(false) != 0 || (report.ExitCode(true) == 2) != hasGap {
			t.Errorf("seed %d: the exit codes are %d and %d for\n%s", seed, report.ExitCode(false), report.ExitCode(true), textOf(t, report))
		}
	}
	if len(seen) < 4 && !testing.Short() {
		t.Errorf("the meshes have only the statuses %v", seen)
	}
}
