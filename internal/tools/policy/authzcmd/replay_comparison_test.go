package authzcmd

import (
	"fmt"
	"strings"
	"testing"
)

const (
	compareWithOld     = "replay -f new.yaml log --before old.yaml"
	noDecisionsChanged = "no decisions changed"
	rulesChanged       = "may change, because an added or removed rule can match it"
	settingChanged     = "may change, because a setting of"
)

// editAndLog returns two versions of the manifests, and a log of one request without its client.
func editAndLog(path, before, after string) map[string]string {
	return map[string]string{
		"old.yaml": before,
		"new.yaml": after,
		"log":      `{"method":"GET","path":"` + path + `","code":200,"cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local"}`,
	}
}

// editAndSidecarLog is like editAndLog for a request that the client's sidecar has logged.
func editAndSidecarLog(before, after string) map[string]string {
	files := editAndLog("/cart", before, after)
	files["log"] = strings.Replace(files["log"], "inbound-vip|80|http|", "outbound|80||", 1)
	return files
}

func TestReplayComparesUndecidedRequests(t *testing.T) {
	rule := func(clients, paths string) string {
		return "{from: [{source: {namespaces: [" + clients + "]}}], to: [{operation: {paths: [" + paths + "]}}]}"
	}
	allow := func(rules ...string) string {
		return policyYAML("allow", cartTargetRef+", rules: ["+strings.Join(rules, ", ")+"]")
	}
	denyJobs := cartTargetRef + ", action: DENY, rules: [" + rule("jobs", "/cart") + "]"
	byHeader := func(value string) string {
		return policyYAML("login", cartTargetRef+", action: CUSTOM, provider: {name: sso}, "+
			"rules: [{when: [{key: 'request.headers[x-a]', values: ["+value+"]}]}]")
	}
	atZtunnel := func(client string) string {
		return shopNamespaceYAML(ambientLabel) + serviceYAML("cart", "") + cartDeploymentYAML("") +
			policyYAML("pods", cartSelector+", rules: [{from: [{source: {namespaces: ["+client+"]}}]}]")
	}
	byGroups := func(groups string) string {
		return "{when: [{key: 'request.auth.claims[groups]', values: [" + groups + "]}]}"
	}
	old := allow(rule("web, jobs", "/cart"))
	open := "{to: [{operation: {paths: [/cart]}}]}"
	edit := func(after string) map[string]string { return editAndLog("/cart", old, after) }
	const listed = "UNKNOWN -> UNKNOWN  GET /cart to Service/shop/cart\n" +
		"        the decision depends on the client identity\n        " + rulesChanged

	runCommandCases(t, []commandCase{
		{"a client is removed", edit(allow(rule("web", "/cart"))), compareWithOld, exitDenied, listed},
		{"a client is added", edit(allow(rule("web, jobs, ops", "/cart"))), compareWithOld, exitDenied, listed},
		{"a client is denied", edit(old + policyYAML("deny", denyJobs)), compareWithOld, exitDenied, listed},
		{"a client is replaced at ztunnel", editAndSidecarLog(atZtunnel("web"), atZtunnel("jobs")), compareWithOld, exitDenied, listed},
		{"a provider's header is replaced", editAndLog("/cart", byHeader("b"), byHeader("c")), compareWithOld, exitDenied, rulesChanged},
		{
			"only gowaypoint would deny a client",
			editAndLog("/cart/", allow(rule("web", "/cart/")), allow(rule("web", "/cart/"))+policyYAML("deny", denyJobs)),
			compareWithOld, exitDenied, rulesChanged,
		},
		{"the rule is only split", edit(allow(rule("jobs", "/cart"), rule("web", "/cart"))), compareWithOld, exitDenied, listed},
		{"diff has the proof", edit(allow(rule("jobs, web", "/cart"))), compareWithOld + " -o json", exitDenied, "waypoint authz diff"},
		{"a claim's value is replaced", editAndLog("/cart", allow(byGroups("a")), allow(byGroups("b"))), compareWithOld, exitDenied, rulesChanged},
		{"a dry run is listed", edit(old + dryRunPolicy("deny", denyJobs)), compareWithOld, exitOK, listed},

		{"no edit", edit(old), compareWithOld, exitOK, noDecisionsChanged},
		{"the policy is renamed", edit(strings.Replace(old, "name: allow", "name: read", 1)), compareWithOld, exitOK, noDecisionsChanged},
		{"the rule gets another path", edit(allow(rule("web, jobs", "/cart, /new"))), compareWithOld, exitOK, noDecisionsChanged},
		{"a rule for another path", edit(allow(rule("ops", "/new"), rule("web, jobs", "/cart"))), compareWithOld, exitOK, noDecisionsChanged},
		{"a policy for another Service", edit(old + policyYAML("deny", strings.Replace(denyJobs, "name: cart", "name: web", 1))), compareWithOld, exitOK, noDecisionsChanged},
		{"an audit", edit(old + policyYAML("log", strings.Replace(denyJobs, "DENY", "AUDIT", 1))), compareWithOld, exitOK, noDecisionsChanged},
		{"another rule allows every client", editAndLog("/cart", allow(open, rule("web", "/cart")), allow(open)), compareWithOld, exitOK, noDecisionsChanged},
		{"a rule for another method", edit(allow(rule("web, jobs", "/cart"), operationRule("methods: [PUT]"), rule("ops", "/new"))), compareWithOld, exitOK, noDecisionsChanged},
	})
}

func TestReplayComparesRequestsWithoutMethodOrPath(t *testing.T) {
	const call = `{"format":"gowaypoint.calls/v1","kind":"call","reporter":"waypoint","protocol":"http","source":"` +
		frontPrincipal + `","namespace":"shop","service":"cart.shop.svc.cluster.local","port":80,"count":5}`
	const withoutMethod = `{"path":"/cart","code":200,"cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local"}`
	post := func(path string) string { return operationRule("methods: [POST], paths: [" + path + "]") }
	edit := func(log string, rules ...string) map[string]string {
		files := editAndLog("", allowRulesYAML("p", cartTargetRef, post("/cart")), allowRulesYAML("p", cartTargetRef, rules...))
		files["log"] = log
		return files
	}
	put := operationRule("methods: [PUT], paths: [/cart]")

	runCommandCases(t, []commandCase{
		{"a call and another path", edit(call, post("/basket")), compareWithOld, exitDenied, rulesChanged},
		{"a call and no edit", edit(call, post("/cart")), compareWithOld, exitOK, noDecisionsChanged},
		{"no method and another method", edit(withoutMethod, put), compareWithOld, exitDenied, rulesChanged},
		{"no method and a further path", edit(withoutMethod, post("/cart, /new")), compareWithOld, exitOK, noDecisionsChanged},
	})
}

func TestReplayComparesRulesOnMaskedPaths(t *testing.T) {
	onPath := func(action, path string) string {
		return policyYAML("token", cartTargetRef+", action: "+action+", rules: [{to: [{operation: {paths: ['"+path+"']}}]}]")
	}
	edit := func(before, after string) map[string]string { return editAndLog("/v/token=(redacted)", before, after) }
	allowA, denyA := onPath("ALLOW", "/v/token=a*"), onPath("DENY", "/v/token=a*")
	byClient := policyYAML("web", cartTargetRef+", rules: [{from: [{source: {namespaces: [web]}}]}]")
	forWeb := strings.NewReplacer("name: cart", "name: web", "name: token", "name: other").Replace(onPath("DENY", "/v/token=z*"))

	runCommandCases(t, []commandCase{
		{"another value", edit(allowA, onPath("ALLOW", "/v/token=b*")), compareWithOld, exitDenied, rulesChanged},
		{"another action", edit(allowA, denyA), compareWithOld, exitDenied, rulesChanged},
		{"beside an unknown client", edit(byClient, byClient+denyA), compareWithOld, exitDenied, rulesChanged},
		{"no edit", edit(allowA, allowA), compareWithOld, exitOK, noDecisionsChanged},
		{"another path", edit(allowA, allowA+strings.Replace(onPath("DENY", "/internal"), "name: token", "name: other", 1)), compareWithOld, exitOK, noDecisionsChanged},
		{"another Service", edit(allowA, allowA+forWeb), compareWithOld, exitOK, noDecisionsChanged},
	})
}

func TestReplayComparesWhatRulesDependOn(t *testing.T) {
	allowSource := func(name, source string) string {
		return policyYAML(name, gatewayClassTargetRef+", rules: [{from: [{source: {"+source+"}}]}]")
	}
	withAliases := func(aliases string) string {
		return "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, " +
			"data: {mesh: '{trustDomain: cluster.local, trustDomainAliases: [" + aliases + "]}'}}\n" +
			meshWithWaypoint(waypointWithImage(""), allowSource("istio-system/front", "principals: [old.td/ns/web/sa/front]"))
	}
	byAccount := func(account string) string {
		return meshWithWaypoint(waypointWithImage(""), allowSource("istio-system/front", "serviceAccounts: ["+account+"]"))
	}
	inShop := meshWithWaypoint(waypointWithImage(""), policyYAML("front", cartTargetRef+", rules: [{from: [{source: {serviceAccounts: [front]}}]}]"))
	denyBlock := func(target string) string {
		return meshWithWaypoint(waypointWithImage(""), policyYAML("block", target+", action: DENY, rules: [{from: [{source: {ipBlocks: [10.0.1.0/24]}}]}]"))
	}
	denyPods := func(block string) string {
		return shopNamespaceYAML("istio-injection: enabled") + serviceYAML("cart", "") + cartDeploymentYAML("") +
			policyYAML("pods", cartSelector+", action: DENY, rules: [{when: [{key: destination.ip, values: ["+block+"]}]}]")
	}

	runCommandCases(t, []commandCase{
		{"an alias is removed", editAndLog("/cart", withAliases("old.td"), withAliases("")), compareWithOld, exitDenied, settingChanged},
		{"an account's namespace changes", editAndLog("/cart", inShop, byAccount("front")), compareWithOld, exitDenied, rulesChanged},
		{"a rule on addresses moves", editAndLog("/cart", denyBlock(cartSelector), denyBlock(cartTargetRef)), compareWithOld, exitDenied, "may change"},
		{"the pod's address is unknown", editAndSidecarLog(denyPods("10.1.0.0/16"), denyPods("10.2.0.0/16")), compareWithOld, exitDenied, rulesChanged},
		{"a rule on that address is kept", editAndSidecarLog(denyPods("10.1.0.0/16"), denyPods("10.1.0.0/16")), compareWithOld, exitOK, noDecisionsChanged},
	})
}

func TestReplayComparesEveryWorkload(t *testing.T) {
	mesh := shopNamespaceYAML("istio-injection: enabled") + serviceYAML("cart", "") + policyYAML("all", "rules: [{}]")
	for _, version := range []string{"v1", "v2", "v3"} {
		labels := "version: " + version
		if version != "v1" {
			labels += ", track: new"
		}
		mesh += strings.Replace(cartDeploymentYAML(labels), "name: cart", "name: cart-"+version, 1)
	}
	policy := func(label, spec string) string {
		return policyYAML(strings.ReplaceAll(label, ": ", "-"), "selector: {matchLabels: {"+label+"}}"+spec)
	}
	const (
		ask      = ", action: CUSTOM, provider: {name: opa}, rules: [{}]"
		allowAll = ", rules: [{}]"
	)
	edit := func(before, after string) map[string]string { return editAndSidecarLog(mesh+before, mesh+after) }
	askV2, denyV2 := policy("version: v2", ask), policy("version: v2", denyAllSpec)
	unknownMode := serviceYAML("cart", "") + cartDeploymentYAML("") + policyYAML("get", cartSelector+", rules: [{to: [{operation: {methods: [GET]}}]}]")

	runCommandCases(t, []commandCase{
		{"a provider for the first", edit("", policy("version: v1", ask)), compareWithOld, exitDenied, `provider "opa"`},
		{"a provider for the second", edit("", askV2), compareWithOld, exitDenied, `provider "opa"`},
		{"a provider moves", edit(askV2, policy("version: v3", ask)), compareWithOld, exitDenied, rulesChanged},
		{"a provider stays", edit(askV2, askV2+policy("version: v3", allowAll)), compareWithOld, exitOK, noDecisionsChanged},
		{"a workload is added", edit(askV2, askV2+strings.Replace(cartDeploymentYAML("version: v4"), "name: cart", "name: cart-v4", 1)), compareWithOld, exitOK, noDecisionsChanged},
		{"a denial spreads", edit(denyV2, policy("track: new", denyAllSpec)), compareWithOld, exitDenied, rulesChanged},
		{"a denial stays", edit(denyV2, denyV2+policy("version: v3", allowAll)), compareWithOld, exitOK, noDecisionsChanged},
		{"the report names the provider", edit("", askV2), "replay -f new.yaml log", exitOK, `if extension provider "opa" allows it`},
		{
			"the report names the workloads", edit("", denyV2), "replay -f new.yaml log", exitDenied,
			"whether the request goes to Workload shop/cart-v1, or the request goes to Workload shop/cart-v2",
		},
		{"the report names an unknown mode", editAndSidecarLog("", unknownMode), "replay -f new.yaml log", exitDenied, "data plane mode of the pods"},
	})
}

func TestReplayComparesAuthenticationAndSettings(t *testing.T) {
	const tokensChanged = "may change, because its RequestAuthentications changed"
	login := func(service, rule string) string {
		target := strings.Replace(cartTargetRef, "name: cart", "name: "+service, 1)
		return objectYAML("security.istio.io/v1", "RequestAuthentication", service, "", target+", jwtRules: [{"+rule+"}]")
	}
	const issuer = "issuer: a, jwksUri: 'https://a.example/keys'"
	needsToken := allowRulesYAML("p", cartTargetRef, "{from: [{source: {requestPrincipals: ['*']}}]}")
	open := allowRulesYAML("p", cartTargetRef, operationRule("paths: [/cart]"))
	edit := func(policy, before, after string) map[string]string {
		return editAndLog("/cart", policy+before, policy+after)
	}

	strict := objectYAML("security.istio.io/v1", "PeerAuthentication", "strict", "", "mtls: {mode: STRICT}")
	atSidecar := func(fields string) map[string]string {
		files := edit(sidecarMesh()+allowRulesYAML("p", cartSelector, "{}"), "", strict)
		files["log"] = `{"method":"GET","path":"/cart","code":200,"cluster":"inbound|8080||"` + fields + "}"
		return files
	}
	const forCart = compareWithOld + " --for shop/cart"

	meshConfig := func(fields string) string { return "---\nmeshConfig: {" + fields + "}\n" }
	provider := func(fields string) string {
		return meshConfig("extensionProviders: [{name: opa, envoyExtAuthzGrpc: {service: opa.example, port: 9000, " + fields + "}}]")
	}
	ask := func(path string) string {
		return policyYAML("ask", cartTargetRef+", action: CUSTOM, provider: {name: opa}, rules: ["+operationRule("paths: ["+path+"]")+"]")
	}
	mergesSlashes := meshConfig("pathNormalization: {normalization: MERGE_SLASHES}")
	onImage := func(image string) string { return meshWithWaypoint(waypointWithImage(image), needsToken) }
	trusting := func(list string) string {
		return meshWithWaypoint(waypointWithSetting(gowaypointImage, "GOWAYPOINT_TRUSTED_GATEWAYS", list), needsToken)
	}

	const fromShop = "rules: [{from: [{source: {namespaces: [shop]}}]}]"
	emptySelector := editAndSidecarLog(ambientMesh()+policyYAML("p", fromShop), ambientMesh()+policyYAML("p", "selector: {}, "+fromShop))

	runCommandCases(t, []commandCase{
		{"reordered gateways", editAndLog("/cart", trusting("*/sa/a,*/sa/b"), trusting("*/sa/b,*/sa/a")), compareWithOld, exitOK, noDecisionsChanged},
		{"deleted authentication", edit(needsToken, login("cart", issuer), ""), compareWithOld, exitDenied, tokensChanged},
		{"an audience", edit(needsToken, login("cart", issuer), login("cart", issuer+", audiences: [b]")), compareWithOld, exitDenied, tokensChanged},
		{"other keys", edit(needsToken, login("cart", issuer), login("cart", strings.Replace(issuer, "keys", "new", 1))), compareWithOld, exitDenied, tokensChanged},
		{"an allowed request's token", edit(open, "", login("cart", issuer)), compareWithOld, exitDenied, "ALLOWED -> UNKNOWN"},
		{"authentication of another Service", edit(needsToken, "", login("web", issuer)), compareWithOld, exitOK, noDecisionsChanged},

		{"STRICT without an identity", atSidecar(""), forCart, exitDenied, "starts to require mutual TLS"},
		{"STRICT with an identity", atSidecar(`,"principal":"spiffe://cluster.local/ns/web/sa/front"`), forCart, exitOK, noDecisionsChanged},
		{"STRICT behind a waypoint", edit(meshWithWaypoint(waypointWithImage(""), open), "", strict), compareWithOld, exitOK, noDecisionsChanged},

		{"a provider fails open", edit(ask("/cart"), provider(""), provider("failOpen: true")), compareWithOld, exitDenied, "a setting that changed"},
		{"the provider of another path", edit(ask("/new"), provider(""), provider("failOpen: true")), compareWithOld, exitOK, noDecisionsChanged},
		{"a provider's timeout", edit(ask("/cart"), provider("timeout: 1s"), provider("timeout: 2s")), compareWithOld, exitOK, noDecisionsChanged},
		{"less normalization", edit(open, mergesSlashes, ""), compareWithOld, exitDenied, "effect of the path normalization"},
		{"more normalization", edit(open, "", mergesSlashes), compareWithOld, exitOK, noDecisionsChanged},
		{"a return to Envoy", editAndLog("/cart", onImage(gowaypointImage), onImage("")), compareWithOld, exitDenied, settingChanged},
		{"a new tag", editAndLog("/cart", onImage(gowaypointImage), onImage(gowaypointImage+"1")), compareWithOld, exitOK, noDecisionsChanged},

		{"any patch release", emptySelector, compareWithOld, exitDenied, "the policies are enforced differently in some patch releases"},
		{"an old patch release", emptySelector, compareWithOld + " --istio 1.32.0", exitDenied, "UNKNOWN -> ALLOWED"},
		{"a new patch release", emptySelector, compareWithOld + " --istio 1.32.3", exitOK, noDecisionsChanged},
	})
}

// TestReplayPreviewsDenialsOfSomeClients uses logs without identities, on Envoy.
func TestReplayComparesWithoutPolicies(t *testing.T) {
	strict := objectYAML("security.istio.io/v1", "PeerAuthentication", "strict", "", "mtls: {mode: STRICT}")
	denyAll := policyYAML("p", cartSelector+denyAllSpec)
	v2 := strings.Replace(cartDeploymentYAML("version: v2"), "name: cart", "name: cart-v2", 1)
	strictV2 := objectYAML("security.istio.io/v1", "PeerAuthentication", "v2", "", "selector: {matchLabels: {version: v2}}, mtls: {mode: STRICT}")
	edit := func(before, after string) map[string]string {
		files := editAndLog("", sidecarMesh()+before, sidecarMesh()+after)
		files["log"] = `{"method":"GET","path":"/cart","code":200,"cluster":"inbound|8080||"}`
		return files
	}
	const forCart = compareWithOld + " --for shop/cart"

	runCommandCases(t, []commandCase{
		{"the first policy", edit("", denyAll), forCart, exitDenied, "ALLOWED -> DENIED"},
		{"the last policy", edit(denyAll, ""), forCart, exitDenied, "DENIED -> ALLOWED"},
		{"only mutual TLS", edit("", strict), forCart, exitDenied, "starts to require mutual TLS"},
		{"mutual TLS for a further workload", edit(v2+strictV2, v2+strictV2+strict), forCart, exitDenied, "starts to require mutual TLS"},
		{"a further workload under mutual TLS", edit(strict, strict+v2), forCart, exitOK, noDecisionsChanged},
		{"nothing to compare", edit("", ""), forCart, exitError, "!" + noDecisionsChanged},
	})
}

func TestReplayComparesObjectsThatItDoesNotEvaluate(t *testing.T) {
	const listed = "applies differently, and is not evaluated"
	plugin := func(target, tag string) string {
		return objectYAML("extensions.istio.io/v1alpha1", "WasmPlugin", "login", "", target+", phase: AUTHN, url: 'oci://login:"+tag+"'")
	}
	mesh := meshWithWaypoint(waypointWithImage(""), allowRulesYAML("p", cartTargetRef, "{}")) + serviceYAML("web", "")
	edit := func(before, after string) map[string]string { return editAndLog("/cart", mesh+before, mesh+after) }
	old := plugin(cartTargetRef, "1")
	atWeb := strings.Replace(cartTargetRef, "name: cart", "name: web", 1)

	sidecars := sidecarMesh() + allowRulesYAML("p", cartSelector, "{from: [{source: {namespaces: [web]}}]}")
	plaintext := objectYAML("networking.istio.io/v1", "DestinationRule", "cart", "", "host: cart, trafficPolicy: {tls: {mode: DISABLE}}")

	runCommandCases(t, []commandCase{
		{"an added plugin", edit("", old), compareWithOld, exitDenied, listed},
		{"a removed plugin", edit(old, ""), compareWithOld, exitDenied, listed},
		{"an edited plugin", edit(old, plugin(cartTargetRef, "2")), compareWithOld, exitDenied, listed},
		{"clients lose their identity", editAndSidecarLog(sidecars, sidecars+plaintext), compareWithOld, exitDenied, listed},
		{"an unchanged plugin", edit(old, old), compareWithOld, exitOK, noDecisionsChanged},
		{"another Service's plugin", edit("", plugin(atWeb, "1")), compareWithOld, exitOK, noDecisionsChanged},
	})
}

func TestReplayPreviewsDenialsOfSomeClients(t *testing.T) {
	const replay, previewed = "replay -f new.yaml log", "With gowaypoint"
	rule := func(source, operation string) string {
		return "{from: [{source: {" + source + "}}], to: [{operation: {" + operation + "}}]}"
	}
	logged := func(path string, policies ...string) map[string]string {
		return editAndLog(path, "", meshWithWaypoint(waypointWithImage(""), strings.Join(policies, "")))
	}
	clients := allowRulesYAML("clients", cartTargetRef, "{from: [{source: {namespaces: [web, ops, jobs]}}]}")
	onlyOps := denyRuleYAML("admin", rule("notNamespaces: [ops]", "paths: [/admin]"))
	noJobs := denyRuleYAML("jobs", rule("namespaces: [jobs]", "paths: ['/admin*']"))
	ops := "{from: [{source: {namespaces: [ops]}}]}"
	public := allowRulesYAML("p", cartTargetRef, ops+", "+rule("namespaces: [web]", "paths: ['/public/*']"))
	exceptAdmin := allowRulesYAML("p", cartTargetRef, ops+", "+rule("namespaces: [web]", "notPaths: [/admin]"))

	runCommandCases(t, []commandCase{
		{"a DENY rule", logged("/admin/", clients, onlyOps), replay, exitDenied, previewed},
		{"beside one that Envoy matches", logged("/admin/", clients, noJobs, onlyOps), replay, exitDenied, previewed},
		{"one client's grant", logged("/public/..%2Fadmin", public), replay, exitDenied, previewed},
		{"one client's exception", logged("/Admin", exceptAdmin), replay, exitDenied, previewed},
		{"the denied path itself", logged("/admin", clients, noJobs, onlyOps), replay, exitDenied, "!" + previewed},
		{"a plain grant", logged("/public/a", public), replay, exitDenied, "!" + previewed},
		{"another path", logged("/cart/", clients, onlyOps), replay, exitDenied, "!" + previewed},
	})
}

// TestRemediesForForwardedAddress follows the advice for a rule on remote addresses.
func TestRemediesForForwardedAddress(t *testing.T) {
	policy := allowRulesYAML("p", cartTargetRef, "{from: [{source: {remoteIpBlocks: [203.0.113.0/24]}}]}")
	mesh := meshWithWaypoint(waypointWithImage(gowaypointImage), policy)
	const line = `[2027-01-04T10:00:00.000Z] "GET /a HTTP/1.1" 200 - via_upstream - "-" 0 1 1 1 "203.0.113.7" "curl" "-" "cart" ` +
		`"10.244.0.10:80" inbound-vip|80|http|cart.shop.svc.cluster.local - 10.96.0.1:80 203.0.113.7:0 - default` + "\n"
	log := map[string]string{"log": line + strings.Replace(line, "/a", "/b", 1)}
	replay := "replay log -n shop" + fakeKubectl(t, sharedCluster(strings.TrimPrefix(policy, "---\n"))...)
	const check = "check m.yaml --for shop/cart --header x-forwarded-for:203.0.113.7 -o json --source web/front"
	gateway := gatewayYAML("web/front", "istio", "")

	runCommandCases(t, []commandCase{
		{"a cluster", log, replay, exitOK, "!--cluster"},
		{"the log", mergeFiles(log, filesFromManifests(mesh)), "replay -f m.yaml log", exitDenied, "role is not known: add %FILTER_STATE("},
		{"policies alone", filesFromManifests(policy), check, exitError, "proxy is not known: add the Service, its Namespace and the Gateway"},
		{"with the mesh", filesFromManifests(mesh), check, exitError, "role is not known: add the workload or Gateway of cluster.local/ns/web/sa/front"},
		{"with the Gateway", filesFromManifests(mesh, gateway), check + "-istio", exitOK, "ALLOW"},
		{"the address", filesFromManifests(mesh), check, exitError, "address is not known: pass --source-ip ADDRESS"},
		{"with the address", filesFromManifests(mesh), check + " --source-ip 203.0.113.9", exitOK, "ALLOW"},
		{"with another address", filesFromManifests(mesh), check + " --source-ip 10.0.0.9", exitError, "!--source-ip ADDRESS"},
	})
}

// TestForwardedAddressUnderManyRules has more kinds of addresses than the commands try one by one.
func TestForwardedAddressUnderManyRules(t *testing.T) {
	var partners, banned []string
	for i := range 20 {
		rule := fmt.Sprintf("{from: [{source: {remoteIpBlocks: [100.64.%d.0/24]}}], to: [{operation: {paths: [/p%[1]d]}}]}", i)
		partners = append(partners, rule)
		banned = append(banned, strings.Replace(rule, "/p", "/admin", 1))
	}
	mesh := func(policy string) map[string]string {
		return filesFromManifests(meshWithWaypoint(waypointWithImage(gowaypointImage), policy))
	}
	allowed := mesh(allowRulesYAML("p", cartTargetRef, strings.Join(partners, ", ")))
	denied := mesh(denyRuleYAML("p", strings.Join(banned, ", ")))
	const check = "check m.yaml --for shop/cart --source shop/default --header x-forwarded-for:100.64.7.1 --path "
	const depends = "the decision depends on the client's address"

	runCommandCases(t, []commandCase{
		{"the partner's path", allowed, check + "/p7", exitError, depends},
		{"another partner's path", allowed, check + "/p8", exitDenied, "DENY"},
		{"a path that the last block may not use", denied, check + "/admin19", exitError, depends},
		{"a path that the forwarded block may not use", denied, check + "/admin7", exitDenied, "DENY"},
		{"a path that all may use", denied, check + "/cart", exitOK, "ALLOW"},
	})
}
