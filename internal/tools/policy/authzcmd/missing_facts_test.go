package authzcmd

import (
	"fmt"
	"strings"
	"testing"
)

func TestMissingHostOrAddress(t *testing.T) {
	with := func(rule string) map[string]string {
		return filesFromManifests(sidecarMesh(), policyYAML("p", cartSelector+", action: DENY, rules: [{"+rule+"}]"))
	}
	host := with("to: [{operation: {hosts: [cart], paths: [/admin]}}]")
	const fromBlock = "from: [{source: {ipBlocks: [10.1.0.0/16]}}]"
	address := with(fromBlock)
	cluster := func(ip string) string {
		return fakeKubectl(t, address["m.yaml"],
			strings.TrimSuffix(livePod("web", "front", "{name: istio-proxy}"), "}")+", status: {podIP: "+ip+"}}")
	}
	const check, fromPod = "check ." + checkAdmin, "check --for Service/shop/cart --source deploy/web"
	runCommandCases(t, []commandCase{
		{"host decides", host, check + " -o json", exitError, "pass --host HOST"},
		{"host is given", host, check + " --host cart", exitDenied, "shop/p"},
		{"host does not decide", host, check + " --path /other", exitOK, "ALLOW"},
		{"every host matches", with("to: [{operation: {hosts: ['*']}}]"), check, exitDenied, "shop/p"},
		{"address decides", address, check + " -o json", exitError, "pass --source-ip ADDRESS"},
		{"address is given", address, check + " --source-ip 10.2.0.1", exitOK, "ALLOW"},
		{"pod in the block", nil, fromPod + cluster("10.1.0.7"), exitDenied, "shop/p"},
		{"pod outside the block", nil, fromPod + cluster("10.2.0.7"), exitOK, "ALLOW"},
	})
}

func TestWaypointThatMayBeEnrolledElsewhere(t *testing.T) {
	base := serviceYAML("cart", "") + cartDeploymentYAML("") + policyYAML("p", cartTargetRef+denyAllSpec)
	ambient := shopNamespaceYAML(ambientLabel) + base
	waypoint := gatewayYAML("waypoint", "istio-waypoint", "")
	script := func(text string) map[string]string { return map[string]string{"m.yaml": ambient, "up.sh": text} }
	const check = "check ." + checkAdmin
	runCommandCases(t, []commandCase{
		{"no sign", filesFromManifests(ambient), check, exitOK, "ALLOW"},
		{"unused waypoint", filesFromManifests(ambient, waypoint), check, exitError, "DEPENDS"},
		{"settled by a flag", filesFromManifests(ambient, waypoint), check + " --waypoint shop/waypoint", exitDenied, "shop/p"},
		{"settled by the cluster", nil, "check" + checkAdmin + fakeKubectl(t, ambient, waypoint), exitOK, "ALLOW"},
		{"istioctl", script("istioctl waypoint apply -n shop --enroll-namespace\n"), check, exitError, "DEPENDS"},
		{"kubectl", script("kubectl label ns shop istio.io/use-waypoint=waypoint\n"), check, exitError, "DEPENDS"},
		{"istioctl for another namespace", script("istioctl waypoint apply -n egress --enroll-namespace\n"), check, exitOK, "ALLOW"},
		{"long flag for another namespace", script(`istioctl waypoint apply --enroll-namespace --namespace="egress"`), check, exitOK, "ALLOW"},
		{"kubectl for other namespaces", script("kubectl label ns a b istio.io/use-waypoint=waypoint\n"), check, exitOK, "ALLOW"},
		{"Service in another namespace", script("kubectl -n a label svc cart istio.io/use-waypoint=waypoint\n"), check, exitOK, "ALLOW"},
		{"variable", script("istioctl waypoint apply -n $NS --enroll-namespace\n"), check, exitError, "DEPENDS"},
		{"name with a variable", script("kubectl label ns a sh$ENV istio.io/use-waypoint=waypoint\n"), check, exitError, "DEPENDS"},
		{"current namespace", script("kubectl get pods -n a && istioctl waypoint apply --enroll-namespace\n"), check, exitError, "DEPENDS"},
		{"comment", script("# kubectl label ns shop istio.io/use-waypoint=waypoint\n"), check, exitOK, "ALLOW"},
		{"unknown class", filesFromManifests(shopNamespaceYAML(useWaypointLabels), base, gatewayYAML("waypoint", "other", "")),
			check, exitError, "DEPENDS"},
	})
}

func TestClusterDiffPredictsRemovedFields(t *testing.T) {
	const asDeny = cartSelector + ", action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]"
	managed := func(object, manager, operation, fields string) string {
		return strings.Replace(object, "metadata: {", "metadata: {managedFields: [{manager: "+manager+", operation: "+
			operation+", fieldsV1: {"+fields+"}}], ", 1)
	}
	pods := serviceYAML("cart", "") + "---\n" + livePod("cart", "default", "{name: app}") + "\n---\n" +
		livePod("web", "front", "{name: app}") + "\n"
	withPolicy := func(manager, operation string) string {
		return fakeKubectl(t, sidecarMesh(), managed(policyYAML("p", asDeny), manager, operation, "'f:spec': {}"))
	}
	withLabel := func(manager, operation string) string {
		return fakeKubectl(t, pods, policyYAML("p", cartSelector+denyAllSpec), managed(shopNamespaceYAML(ambientLabel),
			manager, operation, "'f:metadata': {'f:labels': {'f:istio.io/dataplane-mode': {}}}"))
	}
	noAction := filesFromManifests(policyYAML("p", strings.Replace(asDeny, "action: DENY, ", "", 1)))
	noLabel := filesFromManifests(shopNamespaceYAML(""))
	const diff, opened = "diff m.yaml", "DENIED -> ALLOWED"
	enrolled := fakeKubectl(t, shopNamespaceYAML(ambientLabel), pods)
	runCommandCases(t, []commandCase{
		{"action under Helm", noAction, diff + withPolicy("helm", "Update"), exitDenied, opened},
		{"action under server-side apply", noAction, diff + withPolicy("kubectl", "Apply"), exitDenied, opened},
		{"same policy", filesFromManifests(policyYAML("p", asDeny)), diff + withPolicy("helm", "Update"), exitOK, "no changes"},
		{"label under Helm", noLabel, diff + withLabel("helm", "Update"), exitDenied, opened},
		{"label from kubectl label", noLabel, diff + withLabel("kubectl-label", "Update"), exitOK, "no changes"},
		{"workloads that lose access", filesFromManifests(policyYAML("p", cartSelector+denyAllSpec)), diff + enrolled,
			exitDenied, "shop/web"},
	})
}

func TestLintClusterInOneNamespace(t *testing.T) {
	cluster := fakeKubectl(t, sidecarMesh(), policyYAML("fine", cartSelector+onlyFront),
		policyYAML("web/lost", cartTargetRef+onlyFront))
	runCommandCases(t, []commandCase{
		{"all", nil, "lint" + cluster, exitDenied, "web/lost"},
		{"one", nil, "lint -n shop" + cluster, exitOK, "!web/lost"},
	})
}

func TestWaypointPodHasNoSidecar(t *testing.T) {
	pod := strings.Replace(livePod("waypoint", "waypoint", "{name: istio-proxy}"), "labels: {",
		"labels: {gateway.istio.io/managed: istio.io-mesh-controller, gateway.networking.k8s.io/gateway-name: waypoint, ", 1)
	cluster := fakeKubectl(t, waypointMesh(), pod)
	runCommandCases(t, []commandCase{
		{"diff", filesFromManifests(policyYAML("p", "action: DENY, rules: [{}]")), "diff m.yaml" + cluster, exitDenied,
			"!shop/waypoint"},
	})
}

func TestGatewayClientHasNoInventedIdentity(t *testing.T) {
	const target = "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: edge}]"
	open := func(blocks string) string {
		return sidecarMesh() + gatewayYAML("edge", "istio", "") +
			policyYAML("p", target+", rules: [{from: [{source: {remoteIpBlocks: ["+blocks+"]}}]}]")
	}
	files := map[string]string{"a.yaml": open("10.0.0.0/8"), "b.yaml": open("10.0.0.0/8, 203.0.113.7")}
	runCommandCases(t, []commandCase{
		{"diff", files, "diff a.yaml b.yaml", exitDenied, "a client without an identity for 203.0.113.7"},
	})
}

func TestPreflightHasNoClaims(t *testing.T) {
	files := filesFromManifests(sidecarMesh(), requestAuthnYAML(cartSelector),
		policyYAML("p", cartSelector+", rules: [{from: [{source: {requestPrincipals: ['*']}}]}]"))
	const check = "check ." + checkAdmin + ` --method OPTIONS --jwt {"iss":"a","sub":"b"}`
	runCommandCases(t, []commandCase{
		{"other OPTIONS request", files, check, exitOK, "ALLOW"},
		{"preflight", files, check + " --header origin:x --header access-control-request-method:GET", exitDenied, "DENY"},
	})
}

// TestCheckAndTestAgreeOnMissingFacts verifies that neither command gives a verdict for a
// request that lacks what decides it, and that both do once it is supplied.
func TestCheckAndTestAgreeOnMissingFacts(t *testing.T) {
	allow := func(rule string) string { return policyYAML("p", cartTargetRef+", rules: [{"+rule+"}]") }
	const onPort = "to: [{operation: {ports: ['81']}}]"
	namespace := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "")
	service := func(ports string) string {
		return namespace + objectYAML("v1", "Service", "cart", "", "selector: {app: cart}, ports: ["+ports+"]")
	}
	twoPorts := service("{name: http, port: 80}, {name: http-admin, port: 81}")
	var cases []commandCase
	add := func(name, mesh, field, flag string, wantCheck, wantTest int, checkSays, testSays string) {
		files := map[string]string{
			"m.yaml":     mesh,
			"cases.yaml": "cases: [{name: c, for: Service/shop/cart, from: web/front, to: GET /, expect: allow, " + field + "}]",
		}
		cases = append(cases,
			commandCase{"check " + name, files, "check m.yaml --for shop/cart --source web/front " + flag, wantCheck, checkSays},
			commandCase{"test " + name, files, "test -f m.yaml cases.yaml", wantTest, testSays})
	}
	for _, c := range []struct{ name, mesh, field, flag, value string }{
		{"host", waypointMesh() + allow("to: [{operation: {hosts: [cart]}}]"), "host", "--host", "cart"},
		{"address", waypointMesh() + allow("from: [{source: {ipBlocks: [10.0.0.0/8]}}]"), "sourceIp", "--source-ip", "10.0.0.1"},
		{
			"destination", waypointMesh() + allow("when: [{key: destination.ip, values: [10.0.0.1]}]"),
			"destinationIp", "--destination-ip", "10.0.0.1",
		},
		{"one of two ports", twoPorts + allow(onPort), "port", "--port", "81"},
		{"port without the Service", allow(onPort), "port", "--port", "81"},
	} {
		add(c.name, c.mesh, "", "-o json", exitError, exitDenied, "pass "+c.flag, "set "+c.field+" in the case")
		add(c.name+" is given", c.mesh, c.field+": "+c.value, c.flag+" "+c.value, exitOK, exitOK, "ALLOW", "1 passed")
	}
	add("any host", waypointMesh()+allow("to: [{operation: {hosts: ['*']}}]"), "", "", exitOK, exitOK, "ALLOW", "1 passed")
	add("every port", twoPorts+allow("to: [{operation: {ports: ['80', '81']}}]"), "", "", exitOK, exitOK, "ALLOW", "1 passed")

	named := service("{name: http, port: 80, targetPort: web}") + policyYAML("pods", cartSelector+", rules: [{"+onPort+"}]")
	declared := objectYAML("v1", "Pod", "cart", "app: cart", "containers: [{name: app, ports: [{name: web, containerPort: 81}]}]")
	add("named target port", named, "", "", exitError, exitDenied, "named targetPort", "named targetPort")
	add("declared target port", named+declared, "", "", exitOK, exitOK, "ALLOW", "1 passed")
	runCommandCases(t, cases)
}

// TestPodsDenyWaypointThatCommandEnrolls covers input that lacks the label of a waypoint,
// and whose pods admit only the client.
func TestPodsDenyWaypointThatCommandEnrolls(t *testing.T) {
	mesh := shopNamespaceYAML(ambientLabel) + serviceYAML("cart", "") + cartDeploymentYAML("") +
		policyYAML("pods", cartSelector+onlyFront)
	waypoint := gatewayYAML("waypoint", "istio-waypoint", "")
	files := func(more, script string) map[string]string {
		return map[string]string{
			"mesh/m.yaml": mesh + more,
			"mesh/up.sh":  script + "\n",
			"cases.yaml":  "cases: [{name: c, for: Service/shop/cart, from: web/front, to: GET /, expect: allow}]",
		}
	}
	const (
		enroll = "istioctl waypoint apply -n shop --enroll-namespace"
		check  = "check mesh --for shop/cart --source web/front"
		lint   = "lint mesh"
	)
	runCommandCases(t, []commandCase{
		{"check", files("", enroll), check, exitError, "DEPENDS"},
		{"check without a hint", files("", ""), check, exitOK, "ALLOW"},
		{"test", files("", enroll), "test -f mesh cases.yaml", exitDenied, "--waypoint"},
		{"lint with a script", files(waypoint, enroll), lint, exitDenied, lockoutFinding},
		{"lint with a policy for the Service", files(waypoint+policyYAML("p", cartTargetRef+onlyFront), ""), lint, exitDenied, "a command sets it"},
		{"lint with an unused waypoint", files(waypoint, ""), lint, exitOK, noLockout},
		{"lint with a script for another Service", files(waypoint, "kubectl label -n shop svc mail istio.io/use-waypoint=waypoint"), lint, exitOK, noLockout},
	})
}

func TestHTTPRouteBesideVirtualService(t *testing.T) {
	closed := objectYAML("v1", "Service", "preview", "", "selector: {app: preview}, ports: [{name: http, port: 80}]") +
		objectYAML("v1", "Pod", "preview", "app: preview", "") + policyYAML("closed", "selector: {matchLabels: {app: preview}}")
	virtualService := istioYAML("VirtualService", "cart", "hosts: [cart], http: [{route: [{destination: {host: preview}}]}]")
	route := httpRouteYAML("open", "kind: Service, group: '', name: cart",
		"{matches: [{path: {value: /open}}], backendRefs: [{name: cart, port: 80}]}")
	files := filesFromManifests(waypointMesh(), closed, virtualService, route)
	const check = "check m.yaml --for shop/cart --source web/front --path "
	runCommandCases(t, []commandCase{
		{"the HTTPRoute comes first", files, check + "/open", exitOK, "ALLOW"},
		{"the VirtualService gets the rest", files, check + "/other", exitDenied, "Workload shop/preview"},
		{"older Istio", files, check + "/open --istio 1.29", exitError, "on the Istio version"},
	})
}

func TestRuleOnPodAddress(t *testing.T) {
	const inBlock = "when: [{key: destination.ip, values: [10.1.0.0/16]}]"
	allow := policyYAML("p", cartSelector+", rules: [{"+inBlock+"}]")
	deny := policyYAML("p", cartSelector+", action: DENY, rules: [{"+inBlock+"}]")
	ambient := shopNamespaceYAML(ambientLabel) + serviceYAML("cart", "")
	pod := func(name, ip string) string {
		return fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {name: %s, namespace: shop, labels: {app: cart, id: %[1]s}}, "+
			"spec: {containers: [{name: app}]}, status: {podIP: '%s'}}\n", name, ip)
	}
	dualStack := strings.Replace(pod("a", "10.1.0.7"), "podIP:", "podIPs: [{ip: 10.1.0.7}, {ip: 'fd00::7'}], podIP:", 1)
	bothFamilies := strings.Replace(ambient, "selector:", "ipFamilyPolicy: RequireDualStack, selector:", 1)
	denyBoth := strings.Replace(deny, "10.1.0.0/16", "10.1.0.0/16, 'fd00::/64'", 1)
	only := func(name, ip string) string {
		return policyYAML(name, "selector: {matchLabels: {id: "+name+"}}, rules: [{when: [{key: destination.ip, values: ["+ip+"]}]}]")
	}
	namedPort := shopNamespaceYAML(ambientLabel) +
		objectYAML("v1", "Service", "cart", "", "selector: {app: cart}, ports: [{name: http, port: 80, targetPort: web}]")
	denyPort := policyYAML("port", cartSelector+", action: DENY, rules: [{to: [{operation: {ports: ['81']}}]}]")
	const service, workload, missing = "Service/shop/cart", "Deployment/shop/cart", "depends on the pod's address"
	var cases []commandCase
	for _, c := range []struct{ name, mesh, target, address, want string }{
		{"ALLOW at ztunnel", ambient + cartDeploymentYAML("") + allow, service, "", missing},
		{"DENY at ztunnel", ambient + cartDeploymentYAML("") + deny, service, "", missing},
		{"sidecar", sidecarMesh() + allow, service, "", missing},
		{"behind a waypoint", waypointMesh() + allow, service, "", missing},
		{"the Service's address", waypointMesh() + allow, service, "10.1.0.7", missing},
		{"another rule decides", sidecarMesh() + deny + policyYAML("none", cartSelector+denyAllSpec), service, "", "deny"},
		{"pod in the block", ambient + pod("a", "10.1.0.7") + allow, service, "", "allow"},
		{"pod outside the block", ambient + pod("a", "10.2.0.7") + allow, service, "", "deny"},
		{"denied pod", ambient + pod("a", "10.1.0.7") + deny, service, "", "deny"},
		{"pods that agree", ambient + pod("a", "10.1.0.7") + pod("b", "10.1.0.8") + allow, service, "", "allow"},
		{"pods that differ", ambient + pod("a", "10.1.0.7") + pod("b", "10.2.0.7") + allow, service, "", missing},
		{"one address of two denied", bothFamilies + dualStack + deny, service, "", missing},
		{"the address of the Service's family denied", ambient + dualStack + deny, service, "", "deny"},
		{"both addresses denied", bothFamilies + dualStack + denyBoth, service, "", "deny"},
		{"one pod without an address", ambient + pod("a", "10.1.0.7") + pod("b", "") + allow, service, "", missing},
		{
			"a policy for each pod",
			ambient + pod("a", "10.1.0.7") + pod("b", "10.2.0.7") + only("a", "10.1.0.7") + only("b", "10.2.0.7"), service, "", "allow",
		},
		{"unknown port", namedPort + pod("a", "10.1.0.7") + allow + denyPort, service, "", "named targetPort"},
		{"dialed pod", sidecarMesh() + allow, workload, "10.1.0.7", "allow"},
		{"other dialed pod", sidecarMesh() + allow, workload, "10.2.0.7", "deny"},
	} {
		check := "check m.yaml --source web/front --port 80 --for " + c.target
		fields := "for: " + c.target
		if c.address != "" {
			check += " --destination-ip " + c.address
			fields += ", destinationIp: " + c.address
		}
		expect, checkCode, checkSays, testCode, testSays := "deny", exitError, c.want, exitDenied, c.want
		switch c.want {
		case "allow":
			expect, checkCode, checkSays, testCode, testSays = "allow", exitOK, "ALLOW", exitOK, "1 passed"
		case "deny":
			checkCode, checkSays, testCode, testSays = exitDenied, "DENY", exitOK, "1 passed"
		}
		files := map[string]string{
			"m.yaml":     c.mesh,
			"cases.yaml": "cases: [{name: c, from: web/front, to: GET /, port: 80, expect: " + expect + ", " + fields + "}]",
		}
		cases = append(cases,
			commandCase{"check " + c.name, files, check, checkCode, checkSays},
			commandCase{"test " + c.name, files, "test -f m.yaml cases.yaml", testCode, testSays})
	}
	cluster := fakeKubectl(t, ambient, allow, pod("a", "10.1.0.7"))
	cases = append(cases, commandCase{"cluster", nil, "check --source web/front --for " + service + cluster, exitOK, "ALLOW"})
	runCommandCases(t, cases)
}

func TestDiffShowsChangeAtPodAddress(t *testing.T) {
	allow := func(target, block string) string {
		return waypointMesh() + policyYAML("p", target+", rules: [{when: [{key: destination.ip, values: ["+block+"]}]}]")
	}
	edit := func(before, after string) map[string]string {
		return map[string]string{"a.yaml": before, "b.yaml": after}
	}
	atPods := allow(cartSelector, "10.1.0.0/16")
	const diff, atPod = "diff a.yaml b.yaml", "at the pod 10."
	runCommandCases(t, []commandCase{
		{"edited block", edit(atPods, allow(cartSelector, "10.0.0.0/8")), diff, exitDenied, atPod},
		{"removed denial", edit(atPods+policyYAML("none", cartSelector+denyAllSpec), atPods), diff, exitDenied, atPod},
		{"no edit", edit(atPods, atPods), diff, exitOK, "no changes"},
		{"at a waypoint", edit(allow(cartTargetRef, "10.1.0.0/16"), allow(cartTargetRef, "10.0.0.0/8")), diff, exitDenied, "!" + atPod},
	})
}
