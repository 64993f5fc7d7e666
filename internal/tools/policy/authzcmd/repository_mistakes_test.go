package authzcmd

import (
	"strings"
	"testing"
)

func TestEveryVariantIsEvaluated(t *testing.T) {
	allow := func(methods string) string {
		return policyYAML("a", cartSelector+", rules: [{to: [{operation: {methods: ["+methods+"]}}]}]")
	}
	for _, names := range [][]string{
		{"istio/one.yaml", "istio/two.yaml", "k8s/three.yaml"},
		{"a/one.yaml", "b/x/two.yaml", "b/y/three.yaml"},
		{"a/p.yaml", "b/p.yaml", "p.yaml"},
	} {
		methods := []string{"GET", "PUT", "HEAD"}
		files := oneFile("m.yaml", sidecarMesh())
		for i, name := range names {
			files[name] = allow(methods[i])
		}
		open := mergeFiles(files, oneFile("open.yaml", policyYAML("open", "rules: [{}]")))
		for i, name := range names {
			runCommandCases(t, []commandCase{
				{"diff " + name, commit(files, oneFile(name, allow(methods[i]+", DELETE"))), "diff a b", exitDenied,
					"DENIED -> ALLOWED"},
				{"no effect " + name, commit(open, oneFile(name, allow("DELETE"))), "diff a b", exitOK, "!identical"},
				{"check " + name, files, "check . --for Service/shop/cart --source shop/x --method " + methods[i],
					exitError, "(" + name + ":"},
			})
		}
	}
}

func TestUnchangedServiceConflict(t *testing.T) {
	other := strings.Replace(serviceYAML("cart", ""), "port: 80", "port: 81", 1)
	app := func(image string) string {
		return strings.Replace(deploymentYAML("shop/web", "web"), "{name: a}", "{name: a, image: "+image+"}", 1)
	}
	for proxy, all := range map[string]string{
		"waypoint": waypointMesh() + policyYAML("get", cartTargetRef+onlyGet),
		"sidecar":  sidecarMesh() + policyYAML("get", cartSelector+onlyGet),
	} {
		files := map[string]string{"deploy/svc.yaml": other, "k8s/all.yaml": all, "web.yaml": app("v1")}
		edit := func(name, text string) map[string]string { return commit(files, oneFile(name, text)) }
		runCommandCases(t, []commandCase{
			{proxy + " documentation", edit("README.md", "Hello"), "diff a b", exitOK, "no changes"},
			{proxy + " one target", edit("README.md", "Hello"), "diff a b --for Service/shop/cart", exitOK, "no changes"},
			{proxy + " image", edit("web.yaml", app("v2")), "diff a b", exitOK, "no changes"},
			{proxy + " ConfigMap", edit("c.yaml", "{apiVersion: v1, kind: ConfigMap, metadata: {name: c}}"),
				"diff a b", exitOK, "no changes"},
			{proxy + " definition", edit("deploy/svc.yaml", strings.Replace(other, "port: 81", "port: 82", 1)),
				"diff a b", exitError, "pass --exclude deploy/svc.yaml"},
			{proxy + " policy", edit("k8s/all.yaml", strings.Replace(all, "GET", "PUT", 1)),
				"diff a b --for Service/shop/cart", exitError, "!no changes"},
			{proxy + " step", files, "check . --for Service/shop/cart --source shop/x --exclude deploy/svc.yaml",
				exitOK, "policy shop/get"},
		})
	}
}

func TestResultWithoutTheWholePicture(t *testing.T) {
	route := istioYAML("VirtualService", "cart",
		"hosts: [cart], http: [{match: [{uri: {prefix: /cart}}], route: [{destination: {host: cart}}]}]")
	const onPort = ", rules: [{to: [{operation: {ports: ['5000']}}]}]"
	namespace := shopNamespaceYAML(sidecarInjectionLabel)
	runCommandCases(t, []commandCase{
		{"no route", filesFromManifests(sidecarMesh(), route, policyYAML("p", cartSelector)),
			"check m.yaml --for Service/shop/cart --source shop/x --path /admin", exitOK,
			"no policy sees the request: no rule of VirtualService shop/cart matches"},
		{"unknown port", filesFromManifests(namespace, policyYAML("p", onPort[2:])), checkCart, exitError,
			"depends on the port"},
		{"known port", filesFromManifests(namespace, policyYAML("p", onPort[2:])), checkCart + " --port 5000", exitOK,
			"ALLOW"},
		{"port of no use", filesFromManifests(namespace, policyYAML("p", onPort[2:]),
			policyYAML("d", denyAllSpec[2:])), checkCart, exitDenied, "DENY"},
		{"only policies", filesFromManifests(policyYAML("p", cartTargetRef+onPort)), checkCart, exitError, "depends on the port"},
	})
}

func TestChartValuesAreNotEnvoyConfiguration(t *testing.T) {
	files := map[string]string{
		"m.yaml":           sidecarMesh() + policyYAML("get", cartSelector+onlyGet),
		"Chart.yaml":       "apiVersion: v2\nname: c\nversion: 1.0.0\n",
		"templates/d.yaml": deploymentTemplate,
		"values.yaml":      "resources: {}\napp: {account: a}",
	}
	runCommandCases(t, []commandCase{
		{"edit", commit(files, oneFile("values.yaml", "resources: {}\napp: {account: b}")), "diff a b", exitError,
			"values.yaml changed"},
	})
}

func TestLintIgnoresServiceOfWaypoint(t *testing.T) {
	const own = "---\n{apiVersion: v1, kind: Service, metadata: {name: waypoint, namespace: shop, labels: " +
		"{gateway.istio.io/managed: istio.io-mesh-controller}}, spec: {ports: [{port: 15021, appProtocol: tcp}]}}\n"
	runCommandCases(t, []commandCase{
		{"export", filesFromManifests(waypointMesh(), own, policyYAML("get", waypointTargetRef+onlyGet)), "lint m.yaml",
			exitOK, "!15021"},
	})
}
