package authzcmd

import (
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// These tests cover the requests that gowaypoint decides differently than Envoy.

const (
	gowaypointImage = "registry.example/gowaypoint/waypoint:0.1.0"
	envoyImage      = "docker.io/istio/proxyv2:1.28.0"
	dependsOnProxy  = "depends on the waypoint's proxy"
	deniesExactly   = ", action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]"
)

// waypointWithImage returns a Gateway whose annotation names image, unless that is empty.
func waypointWithImage(image string) string {
	gateway := gatewayYAML("waypoint", "istio-waypoint", "")
	if image == "" {
		return gateway
	}
	return strings.Replace(gateway, "metadata: {", "metadata: {annotations: {sidecar.istio.io/proxyImage: '"+image+"'}, ", 1)
}

func meshWithWaypoint(objects ...string) string {
	return shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "") + cartDeploymentYAML("") + strings.Join(objects, "")
}

func waypointPodYAML(name, annotations, container string) string {
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {name: %s, namespace: shop, annotations: {%s}, "+
		"labels: {gateway.networking.k8s.io/gateway-name: waypoint}}, spec: {containers: [{name: istio-proxy, %s}]}}\n", name, annotations, container)
}

func imagePatchYAML(labels, image string) string {
	return "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: options, namespace: shop, labels: {" + labels + "}}, " +
		`data: {deployment: 'spec: {template: {spec: {containers: [{name: istio-proxy, image: "` + image + `"}]}}}'}}` + "\n"
}

// A predictedRequest is a request to the Service cart.
type predictedRequest struct{ client, path, forwardedFor string }

// The results that [predictedRequest.cases] expects, besides a text about a doubt.
const (
	isAllowed            = "allowed"
	isDenied             = "denied"
	isAllowedOnlyByEnvoy = "allowed by Envoy"
)

// cases returns a case for each command that predicts r in mesh.
func (r predictedRequest) cases(name, mesh, want string) []commandCase {
	flags := " m.yaml --for shop/cart --source " + r.client + " --source-ip 10.0.0.7 --path " + r.path
	fields, remote := "", "10.0.0.7:4000"
	if r.forwardedFor != "" {
		flags += " --header x-forwarded-for:" + r.forwardedFor
		fields = ", headers: {x-forwarded-for: " + r.forwardedFor + "}"
		remote = r.forwardedFor + ":0"
	}
	expect := "allow"
	checkCode, testCode, replayCode := exitOK, exitOK, exitOK
	checkSays, testSays, replaySays := "ALLOW", "!WARN", "!gowaypoint"
	switch want {
	case isAllowed:
	case isAllowedOnlyByEnvoy:
		checkSays, testSays, replaySays = "gowaypoint denies this request, but Envoy does not", "WARN", "ALLOWED -> DENIED"
		flags += " -o json"
	case isDenied:
		expect = "deny"
		checkCode, replayCode = exitDenied, exitDenied
		checkSays, replaySays = "DENY", "1 denied"
	default:
		checkCode, testCode, replayCode = exitError, exitDenied, exitDenied
		checkSays, testSays, replaySays = want, want, want
		flags += " -o json" // It includes the notes.
	}
	files := map[string]string{
		"m.yaml": mesh,
		"cases.yaml": fmt.Sprintf("cases: [{name: c, for: Service/shop/cart, from: %s, sourceIp: 10.0.0.7, to: 'GET %s', expect: %s%s}]",
			r.client, r.path, expect, fields),
		"access.log": fmt.Sprintf(`{"method":"GET","path":%q,"response_code":200,"principal":"spiffe://cluster.local/ns/%s",`+
			`"downstream_direct_remote_address":"10.0.0.7:4000","downstream_remote_address":%q,`+
			`"upstream_cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local"}`, r.path, strings.Replace(r.client, "/", "/sa/", 1), remote),
	}
	return []commandCase{
		{"check " + name, files, "check" + flags, checkCode, checkSays},
		{"explain " + name, files, "explain" + flags, checkCode, checkSays},
		{"test " + name, files, "test -f m.yaml cases.yaml", testCode, testSays},
		{"replay " + name, files, "replay -f m.yaml access.log", replayCode, replaySays},
	}
}

func TestCommandsPredictTheProxyThatRuns(t *testing.T) {
	const classLabel = "gateway.istio.io/defaults-for-class: istio-waypoint"
	policy := policyYAML("p", cartTargetRef+deniesExactly)
	plain := waypointWithImage("")
	withParameters := strings.Replace(plain, "spec: {", "spec: {infrastructure: {parametersRef: {kind: ConfigMap, name: options}}, ", 1)
	pod := func(name, image string) string { return waypointPodYAML(name, "", "image: '"+image+"'") }
	evicted := strings.Replace(pod("old", envoyImage), "spec: {", "status: {phase: Failed}, spec: {", 1)
	defaults := func(name, image string) string {
		return strings.Replace(imagePatchYAML(classLabel, image), "name: options, namespace: shop", "name: "+name+", namespace: istio-system", 1)
	}
	var all []commandCase
	for _, c := range []struct{ name, mesh, want string }{
		{"annotation", meshWithWaypoint(waypointWithImage(gowaypointImage)), isDenied},
		{"default for the class", meshWithWaypoint(plain, defaults("a", gowaypointImage)), isDenied},
		{"parameters", meshWithWaypoint(withParameters, imagePatchYAML("", gowaypointImage)), isDenied},
		{"pods", meshWithWaypoint(plain, pod("a", gowaypointImage)), isDenied},
		{"evicted pod", meshWithWaypoint(plain, pod("a", gowaypointImage), evicted), isDenied},
		{"annotation that is newer than the pods", meshWithWaypoint(waypointWithImage(gowaypointImage), pod("a", envoyImage)), isDenied},

		{"no custom image", meshWithWaypoint(plain), isAllowedOnlyByEnvoy},
		{"only a Gateway", plain, isAllowedOnlyByEnvoy},
		{"annotation for Envoy", meshWithWaypoint(waypointWithImage(envoyImage)), isAllowedOnlyByEnvoy},
		{"annotation without a slash", meshWithWaypoint(waypointWithImage("gowaypoint:1")), isAllowedOnlyByEnvoy},
		{"OpenShift's image", meshWithWaypoint(plain, pod("a", "registry.example/ossm/istio-proxyv2-rhel9@sha256:00")), isAllowedOnlyByEnvoy},
		{"default in another namespace", meshWithWaypoint(plain, imagePatchYAML(classLabel, gowaypointImage)), isAllowedOnlyByEnvoy},
		{"parameters without an image", meshWithWaypoint(withParameters, imagePatchYAML("", "")), isAllowedOnlyByEnvoy},
		{"patch for another Gateway", meshWithWaypoint(plain, imagePatchYAML("", gowaypointImage)), isAllowedOnlyByEnvoy},

		{"only policies", "", dependsOnProxy},
		{"unknown image", meshWithWaypoint(waypointWithImage("registry.example/proxy:1")), "its name must contain gowaypoint"},
		{"missing parameters", meshWithWaypoint(withParameters), "add ConfigMap shop/options"},
		{"two defaults", meshWithWaypoint(plain, defaults("a", gowaypointImage), defaults("b", envoyImage)), "merge ConfigMap istio-system/a and"},
		{"pods of both kinds", meshWithWaypoint(plain, pod("a", gowaypointImage), pod("b", envoyImage)), dependsOnProxy},
	} {
		all = append(all, predictedRequest{"web/front", "/admin/", ""}.cases(c.name, c.mesh+policy, c.want)...)
		all = append(all, predictedRequest{"web/front", "/cart", ""}.cases("ordinary path with "+c.name, c.mesh+policy, isAllowed)...)
	}
	const check = "check --for shop/cart --source web/front --path /Admin"
	cluster := func(image string) string { return fakeKubectl(t, meshWithWaypoint(plain, pod("a", image)), policy) }
	runCommandCases(t, append(all,
		commandCase{"cluster with gowaypoint", nil, check + cluster(gowaypointImage), exitDenied, `a backend may read the path as "/admin"`},
		commandCase{"cluster with Envoy", nil, check + cluster(envoyImage), exitOK, "ALLOW"},
		commandCase{"switch in a file", filesFromManifests(waypointWithImage(gowaypointImage)), check + " -f m.yaml" + cluster(envoyImage), exitDenied, "DENY"},
		commandCase{"default in a file", filesFromManifests(defaults("a", gowaypointImage)), check + " -f m.yaml" + cluster(envoyImage), exitDenied, "DENY"},
		commandCase{"sidecar", filesFromManifests(sidecarMesh(), policyYAML("p", cartSelector+deniesExactly)), check + " -f m.yaml", exitOK, "ALLOW"},
	))
}

// TestSettingsFromSeveralSources covers inputs whose sources disagree, or leave a part open.
func TestSettingsFromSeveralSources(t *testing.T) {
	const (
		front = "cluster.local/ns/web/sa/front"
		other = "cluster.local/ns/web/sa/other"
	)
	office := allowRulesYAML("p", cartTargetRef, "{from: [{source: {remoteIpBlocks: [198.51.100.0/24]}}]}")
	ours := waypointWithImage(gowaypointImage)
	listing := func(caller string) string {
		return "env: [{name: GOWAYPOINT_TRUSTED_GATEWAYS, value: " + caller + "}]"
	}
	pod := func(fields string) string {
		return waypointPodYAML("a", "sidecar.istio.io/proxyImage: '"+gowaypointImage+"'", "image: '"+gowaypointImage+"', "+fields)
	}
	patched := func(fields string) string {
		gateway := strings.Replace(ours, "spec: {", "spec: {infrastructure: {parametersRef: {kind: ConfigMap, name: options}}, ", 1)
		return gateway + strings.Replace(imagePatchYAML("", ""), `image: ""`, fields, 1)
	}
	proxyConfig := func(name, selector, caller string) string {
		return objectYAML("networking.istio.io/v1beta1", "ProxyConfig", name, "",
			selector+"environmentVariables: {GOWAYPOINT_TRUSTED_GATEWAYS: "+caller+"}")
	}
	competing := proxyConfig("a", "", front) + proxyConfig("b", "", other)
	specific := proxyConfig("c", "selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: waypoint}}, ", front)

	var all []commandCase
	for _, c := range []struct{ name, objects, want string }{
		{"competing ProxyConfigs", ours + competing, "merge ProxyConfig shop/a and shop/b"},
		{"competing ProxyConfigs for Envoy", waypointWithImage("") + competing, isAllowedOnlyByEnvoy},
		{"overridden ProxyConfigs", ours + competing + specific, isAllowed},
		{"pod that shows the choice", ours + competing + pod(listing(front)), isAllowed},
		{"envFrom", patched("envFrom: [{secretRef: {name: s}}]"), "give GOWAYPOINT_TRUSTED_GATEWAYS a value"},
		{"envFrom beside the list", patched("envFrom: [{secretRef: {name: s}}], " + listing(front)), isAllowed},
		{"ProxyConfig that is newer than the pod", ours + proxyConfig("a", "", front) + pod("env: []"), isAllowed},
		{"pod with a list from elsewhere", ours + proxyConfig("a", "", front) + pod(listing(other)), isDenied},
		{"patch that is newer than the pod", patched(listing(front)) + pod(listing(other)), isAllowed},
	} {
		request := predictedRequest{"web/front", "/", "198.51.100.7"}
		all = append(all, request.cases(c.name, meshWithWaypoint(c.objects, office), c.want)...)
	}
	runCommandCases(t, all)
}

// TestOverriddenAnnotationInCluster verifies that --cluster reads the ConfigMap that overrides
// an image. The pods cannot show that if istiod does not copy the annotation to them.
func TestOverriddenAnnotationInCluster(t *testing.T) {
	gateway := strings.Replace(waypointWithImage(envoyImage), "spec: {",
		"spec: {infrastructure: {annotations: {a: b}, parametersRef: {kind: ConfigMap, name: options}}, ", 1)
	pod := waypointPodYAML("a", "a: b", "image: '"+gowaypointImage+"'")
	patch := testutil.Must(yaml.YAMLToJSON([]byte(imagePatchYAML("", gowaypointImage))))
	cluster := fakeKubectl(t, meshWithWaypoint(gateway, pod), policyYAML("p", cartTargetRef+deniesExactly))
	cluster = editKubectl(t, cluster, "*configmap*)", `*name=options*) printf %s '{"items": [`+string(patch)+"]}' ;;\n*configmap*)")
	runCommandCases(t, []commandCase{
		{"check", nil, "check --for shop/cart --source web/front --path /Admin" + cluster, exitDenied, "a backend may read"},
	})
}

func TestDumpShowsTheProxy(t *testing.T) {
	dump := func(userAgent string) map[string]string {
		return map[string]string{"dump.json": `{"configs": [
{"@type": "type.googleapis.com/envoy.admin.v3.BootstrapConfigDump", "bootstrap": {"node": {"user_agent_name": "` + userAgent + `"}}},
{"@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump", "dynamic_listeners": [{"active_state": {"listener": {
  "name": "main_internal", "filter_chains": [{"name": "inbound-vip|80|http|cart.shop.svc.cluster.local", "filters": [{
    "name": "envoy.filters.network.http_connection_manager", "typed_config": {
      "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
      "route_config": {"virtual_hosts": [{"routes": [{"match": {"prefix": "/app"}, "route": {"prefix_rewrite": "/"}},
        {"match": {"prefix": "/v1"}, "route": {"regex_rewrite": {"pattern": {"regex": "^/v1/?(.*)"}, "substitution": "/\\1"}}}]}]},
      "http_filters": [{"name": "envoy.filters.http.rbac", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
        "rules": {"action": "DENY", "policies": {"ns[shop]-policy[p]-rule[0]": {
          "permissions": [{"url_path": {"path": {"exact": "/admin"}}}], "principals": [{"any": true}]}}}}}]}}]}]}}}]}]}`}
	}
	const check = "check dump.json --path /admin/"
	runCommandCases(t, []commandCase{
		{"gowaypoint", dump("gowaypoint"), check, exitDenied, "a backend may read"},
		{"Envoy", dump("envoy"), check + " -o json", exitOK, "gowaypoint denies this request"},
		{"rewrite that splits a segment", dump("gowaypoint"), "check dump.json --path /appadmin", exitDenied, "the route rewrites its prefix"},
		{"expression that splits a segment", dump("gowaypoint"), "check dump.json --path /v1admin", exitDenied, "the route rewrites its prefix"},
		{"rewrite of a whole segment", dump("gowaypoint"), "check dump.json --path /app/cart", exitOK, "ALLOW"},
		{"no name", dump(""), check, exitError, dependsOnProxy},
		{"no name and no difference", dump(""), "check dump.json --path /cart", exitOK, "ALLOW"},
	})
}

func TestCommandsFollowStricterGrants(t *testing.T) {
	allowsPaths := func(paths string) string {
		return allowRulesYAML("p", cartTargetRef, "{to: [{operation: {paths: ["+paths+"]}}]}")
	}
	rewrite := objectYAML("networking.istio.io/v1", "VirtualService", "cart", "",
		"hosts: [cart], http: [{match: [{uri: {prefix: /app}}], rewrite: {uri: /}, route: [{destination: {host: cart}}]}]")
	deniesAppAdmin := policyYAML("p", cartTargetRef+strings.Replace(deniesExactly, "/admin", "/app/admin", 1))
	deniesBehindRewrite := rewrite + deniesAppAdmin
	deniesBehindRegex := strings.Replace(deniesBehindRewrite, "{uri: /}", `{uriRegexRewrite: {match: '^/app/?(.*)$', rewrite: '/\1'}}`, 1)
	deniesBehindHTTPRoute := deniesAppAdmin + objectYAML("gateway.networking.k8s.io/v1", "HTTPRoute", "cart", "",
		`parentRefs: [{kind: Service, group: "", name: cart}], rules: [{matches: [{path: {value: /app}}], backendRefs: [{name: cart, port: 80}], `+
			`filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]}]`)
	office := allowRulesYAML("p", cartTargetRef, "{from: [{source: {remoteIpBlocks: [198.51.100.0/24]}}]}")
	noPods := denyRuleYAML("p", "{from: [{source: {remoteIpBlocks: [10.0.0.0/8]}}]}")
	ingress := gatewayYAML("edge", "istio", "")
	var all []commandCase
	for _, c := range []struct {
		name, objects string
		request       predictedRequest
		onGowaypoint  string
	}{
		{"suffix in a parameter", allowsPaths("'*.css'"), predictedRequest{"web/front", "/admin;.css", ""}, isDenied},
		{"escaped slash", allowsPaths("'/users/{*}'"), predictedRequest{"web/front", "/users/a%2Fb", ""}, isDenied},
		{"split segment", deniesBehindRewrite, predictedRequest{"web/front", "/appadmin", ""}, isDenied},
		{"segment that an expression splits", deniesBehindRegex, predictedRequest{"web/front", "/appadmin", ""}, isDenied},
		{"dots behind an HTTPRoute", deniesBehindHTTPRoute, predictedRequest{"web/front", "/app/..%2Fadmin", ""}, isDenied},
		{"whole segment", deniesBehindRewrite, predictedRequest{"web/front", "/app/cart", ""}, isAllowed},
		{"address from an application", office, predictedRequest{"shop/cart", "/", "198.51.100.7"}, isDenied},
		{"address from a gateway", office + ingress, predictedRequest{"shop/edge-istio", "/", "198.51.100.7"}, isAllowed},
		{"application in a denied range", noPods, predictedRequest{"shop/cart", "/", "198.51.100.7"}, isDenied},
		{"gateway in a denied range", noPods + ingress, predictedRequest{"shop/edge-istio", "/", "198.51.100.7"}, isAllowed},
		{"address from an unknown client", office, predictedRequest{"web/front", "/", "198.51.100.7"}, "depends on the client's role"},
	} {
		mesh := func(image string) string {
			labeled := shopNamespaceYAML(useWaypointLabels + ", istio.io/ingress-use-waypoint: 'true'")
			workload := strings.Replace(cartDeploymentYAML(""), "containers:", "serviceAccountName: cart, containers:", 1)
			return labeled + serviceYAML("cart", "") + workload + waypointWithImage(image) + c.objects
		}
		all = append(all, c.request.cases(c.name, mesh(gowaypointImage), c.onGowaypoint)...)
		if c.onGowaypoint == isDenied {
			all = append(all, c.request.cases(c.name+" on Envoy", mesh(""), isAllowedOnlyByEnvoy)...)
		}
	}
	trusting := func(list string) string {
		env := "image: '" + gowaypointImage + "', env: [{name: GOWAYPOINT_TRUSTED_GATEWAYS, value: '" + list + "'}]"
		return meshWithWaypoint(waypointWithImage(""), waypointPodYAML("a", "", env), office)
	}
	forwarded := predictedRequest{"web/front", "/", "198.51.100.7"}
	all = append(all, forwarded.cases("listed client", trusting("a/b, cluster.local/ns/web/*"), isAllowed)...)
	all = append(all, forwarded.cases("unlisted client", trusting("none"), isDenied)...)
	// Istio's default format has only the forwarded address, with the port 0.
	const line = `[2027-01-05T16:51:27.850Z] "GET / HTTP/1.1" 200 - via_upstream - "-" 0 0 1 1 "198.51.100.7" "curl" "id" "cart" ` +
		`"envoy://connect_originate/10.1.0.7:8080" inbound-vip|80|http|cart.shop.svc.cluster.local - 10.96.0.1:80 198.51.100.7:0 - default`
	defaultLog := map[string]string{"m.yaml": meshWithWaypoint(waypointWithImage(gowaypointImage), office), "access.log": line}
	runCommandCases(t, append(all, commandCase{"default log", defaultLog, "replay -f m.yaml access.log", exitDenied, "the client's role"}))
}

func TestDiffTriesNamedValuesOnGowaypoint(t *testing.T) {
	const opens = "DENIED -> ALLOWED"
	deny := func(operation string) string {
		return policyYAML("d", cartTargetRef+", action: DENY, rules: [{to: [{operation: {"+operation+"}}]}]")
	}
	allowPaths := func(paths string) string {
		return allowRulesYAML("a", cartTargetRef, "{to: [{operation: {paths: ["+paths+"]}}]}")
	}
	clients := allowRulesYAML("clients", cartTargetRef, frontRule)
	office := allowRulesYAML("office", cartTargetRef, "{from: [{source: {remoteIpBlocks: [198.51.100.0/24]}}]}")
	noPods := denyRuleYAML("d", "{from: [{source: {remoteIpBlocks: [10.0.0.0/8]}}]}")
	allButPods := allowRulesYAML("a", cartTargetRef, "{from: [{source: {notRemoteIpBlocks: [10.0.0.0/8]}}]}")
	ours, envoy := meshWithWaypoint(waypointWithImage(gowaypointImage)), meshWithWaypoint(waypointWithImage(""))
	var all []commandCase
	for _, c := range []struct{ name, before, after, want string }{
		{"exempted path", clients + deny("paths: [/api/]"), clients + deny("paths: [/api/], notPaths: [/api]"), opens},
		{"exemption for a method", deny("methods: [PUT], paths: [/a]"), deny("methods: [PUT], paths: [/a], notPaths: [/A]"), opens},
		{"exemption is removed", deny("paths: [/api/], notPaths: [/api]"), deny("paths: [/api/]"), "ALLOWED -> DENIED"},
		{"exempted prefix", deny("paths: ['/admin*']"), deny("paths: ['/admin*'], notPaths: ['/Admin*']"), opens},
		{"exempted host", deny("hosts: [a.example]"), deny("hosts: [a.example], notHosts: ['a.example:80']"), opens},
		{"granted escape", allowPaths("'/users/{*}'"), allowPaths("'/users/{*}', /users/a%2Fb"), opens},
		{"denial in another spelling", allowPaths("/health"), allowPaths("/health") + deny("paths: [/Health/]"), "ALLOWED -> DENIED"},
		{"private addresses are denied", office, office + noPods, plainProof},
		{"denial becomes an exception", noPods, allButPods, plainProof},
		{"harmless edit", deny("paths: [/a, /b]"), deny("paths: [/b, /a, /a]"), plainProof},
	} {
		code := exitDenied
		if c.want == plainProof {
			code = exitOK
		}
		all = append(all,
			commandCase{c.name, editedFiles(ours, c.before, c.after), diffOldAndNew, code, c.want},
			commandCase{c.name + " with only policies", editedFiles("", c.before, c.after), diffOldAndNew, code, c.want},
			commandCase{c.name + " on Envoy", editedFiles(envoy, c.before, c.after), diffOldAndNew, exitOK, plainProof})
	}
	runCommandCases(t, all)
}

// TestDenialOfCallingPod covers a DENY rule for the range of the calling pod. A gateway, and on
// Envoy any pod, evades remoteIpBlocks with a header, so ipBlocks is not redundant beside it.
func TestDenialOfCallingPod(t *testing.T) {
	const (
		forwarded = "{from: [{source: {remoteIpBlocks: [10.0.0.0/8]}}]}"
		direct    = "{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}"
		check     = "check m.yaml --for shop/cart --source web/front --remote-ip 198.51.100.7"
	)
	one := denyRuleYAML("p", forwarded)
	both := denyRuleYAML("p", forwarded+", "+direct)
	ours, envoy := meshWithWaypoint(waypointWithImage(gowaypointImage)), meshWithWaypoint(waypointWithImage(""))
	atSidecar := filesFromManifests(sidecarMesh(), policyYAML("p", cartSelector+", action: DENY, rules: ["+forwarded+"]"))
	withGatewayAt := func(address string) string {
		labeled := strings.Replace(ours, useWaypointLabels, useWaypointLabels+", istio.io/ingress-use-waypoint: 'true'", 1)
		return fakeKubectl(t, labeled, one, gatewayYAML("edge", "istio", ""),
			"---\n{apiVersion: v1, kind: Pod, metadata: {name: edge, namespace: shop, labels: {gateway.networking.k8s.io/gateway-name: edge}}, "+
				"spec: {serviceAccountName: edge-istio}, status: {podIP: "+address+"}}\n")
	}
	office := allowRulesYAML("office", cartTargetRef, "{from: [{source: {remoteIpBlocks: [198.51.100.0/24]}}]}")
	listing := func(gateways string) map[string]string {
		mesh := meshWithWaypoint(waypointWithSetting(gowaypointImage, proxysetting.TrustedGateways, gateways), office)
		return editedFiles(mesh, one, "")
	}
	throughNginx := one + allowRulesYAML("nginx", cartTargetRef, "{from: [{source: {principals: [cluster.local/ns/edge/sa/nginx]}}]}")
	const fromGateway = "check --for shop/cart --source shop/edge-istio --remote-ip 198.51.100.7"

	runCommandCases(t, []commandCase{
		{"sidecar", atSidecar, check + " --source-ip 10.0.0.7", exitOK, "ALLOW"},
		{"application", filesFromManifests(ours, one), check + " --source-ip 10.0.0.7 --not-gateway", exitDenied, "not a known gateway"},
		{"application on Envoy", filesFromManifests(envoy, one), check + " --source-ip 10.0.0.7 --not-gateway", exitOK, "ALLOW"},
		{"unknown proxy", filesFromManifests(one), check + " --source-ip 10.0.0.7 --not-gateway", exitError, dependsOnProxy},
		{"gateway's pod in the range", nil, fromGateway + withGatewayAt("10.0.0.7"), exitOK, "ALLOW"},
		{"gateway's pod outside the range", nil, fromGateway + withGatewayAt("172.16.0.7"), exitOK, "ALLOW"},
		{"diff", editedFiles(envoy, both, one), diffOldAndNew, exitDenied, "DENIED -> ALLOWED"},
		{"diff of an ordinary edit", editedFiles(ours, one, ""), diffOldAndNew, exitDenied, "!on gowaypoint"},
		{"diff with a listed gateway", listing("cluster.local/ns/edge/sa/nginx"), diffOldAndNew, exitOK, plainProof},
		{"diff without gateways", listing("none"), diffOldAndNew, exitOK, plainProof},
		{"diff of a switch with a new rule", editedFiles(office, envoy, ours+one), diffOldAndNew, exitOK, "!ALLOWED -> DENIED"},
		{"diff of a switch without the rule", editedFiles(office, envoy+one, ours), diffOldAndNew, exitOK, "!DENIED -> ALLOWED"},
		{"diff on gowaypoint", editedFiles(ours, both, one), diffOldAndNew, exitDenied, "DENIED -> ALLOWED"},
		{"lint on gowaypoint", filesFromManifests(ours, both), "lint m.yaml --disable forwarded-address", exitOK, "!redundant"},
		{"lint for an unlisted caller", filesFromManifests(ours, throughNginx), "lint m.yaml", exitDenied, "[untrusted-caller]"},
		{"lint", filesFromManifests(envoy, both), "lint m.yaml --disable forwarded-address,ip-at-waypoint", exitOK, "!redundant"},
	})
}

// TestFilesChangeSettingsOfRunningPods verifies that pods show a waypoint's settings, except
// for what the files will change.
func TestFilesChangeSettingsOfRunningPods(t *testing.T) {
	const (
		front = "cluster.local/ns/web/sa/front"
		check = "check --for shop/cart --source web/front --source-ip 10.0.0.7 --remote-ip 198.51.100.7"
	)
	office := allowRulesYAML("p", cartTargetRef, "{from: [{source: {remoteIpBlocks: [198.51.100.0/24]}}]}")
	proxyConfig := func(list string) string {
		return objectYAML("networking.istio.io/v1beta1", "ProxyConfig", "all", "", "environmentVariables: {GOWAYPOINT_TRUSTED_GATEWAYS: "+list+"}")
	}
	mesh := func(variable string) string {
		container := "image: '" + gowaypointImage + "', env: [{name: GOWAYPOINT_TRUSTED_GATEWAYS, " + variable + "}]"
		return meshWithWaypoint(waypointWithImage(""), waypointPodYAML("a", "", container), office)
	}
	cluster := fakeKubectl(t, mesh("value: "+front), proxyConfig(front))
	withoutProxyConfig := fakeKubectl(t, mesh("value: "+front))
	annotation := `metadata: {annotations: {proxy.istio.io/config: 'proxyMetadata: {GOWAYPOINT_TRUSTED_GATEWAYS: none}'}, `
	annotated := filesFromManifests(strings.Replace(waypointWithImage(""), "metadata: {", annotation, 1))
	runCommandCases(t, []commandCase{
		{"as it runs", nil, check + cluster, exitOK, "ALLOW"},
		{"unchanged", filesFromManifests(proxyConfig(front)), check + " -f m.yaml" + cluster, exitOK, "ALLOW"},
		{"changed", filesFromManifests(proxyConfig("none")), check + " -f m.yaml" + cluster, exitDenied, "DENY"},
		{"source that was not read", filesFromManifests(waypointWithImage("")), check + " -f m.yaml" + withoutProxyConfig, exitOK, "ALLOW"},
		{"annotation loses to the variable", annotated, check + " -f m.yaml" + cluster, exitOK, "ALLOW"},
		{"value in a Secret", filesFromManifests(mesh("valueFrom: {secretKeyRef: {name: a, key: b}}")), check + " -f m.yaml -o json", exitError, "valueFrom"},
	})
}
