package authzcmd

import (
	"strings"
	"testing"
)

func TestDiffPortProtocol(t *testing.T) {
	const diff = "diff a.yaml b.yaml"
	for proxy, http := range map[string]string{
		"waypoint": waypointMesh() + policyYAML("get", cartTargetRef+onlyGet),
		"sidecar":  sidecarMesh() + policyYAML("get", cartSelector+onlyGet),
	} {
		for _, port := range []string{"name: tcp,", "name: http, appProtocol: tcp,"} {
			tcp := strings.Replace(http, "name: http,", port, 1)
			runCommandCases(t, []commandCase{
				{proxy + " to " + port, diffSides(http, tcp), diff, exitDenied, "ALLOWED -> DENIED"},
				{proxy + " from " + port, diffSides(tcp, http), diff, exitDenied, "DENIED -> ALLOWED"},
				{proxy + " also " + port, diffSides(http, http+tcp), diff, exitError, "conflicting definitions"},
			})
		}
	}
}

func TestDiffRedeclaredPort(t *testing.T) {
	const diff = "diff a.yaml b.yaml"
	http := waypointMesh() + policyYAML("all", cartTargetRef+", rules: [{}]")
	named := func(name string) string { return strings.Replace(http, "name: http,", "name: "+name+",", 1) }
	runCommandCases(t, []commandCase{
		{"TCP to HTTP", diffSides(named("tcp"), http), diff, exitError, "changes between TCP and HTTP"},
		{"HTTP to TCP", diffSides(http, named("tcp")), diff, exitError, "changes between TCP and HTTP"},
		{"undeclared to HTTP", diffSides(named("web"), http), diff, 0, ""},
		{"HTTP to gRPC", diffSides(http, named("grpc")), diff, 0, ""},
	})
}

// TestDatabasePort has a DENY rule for a path, which closes a port to all but HTTP.
func TestDatabasePort(t *testing.T) {
	const (
		onGateway = "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]"
		denyAdmin = ", action: DENY, rules: [{to: [{operation: {paths: ['/admin*']}}]}]"
		check     = "check . --for Service/shop/db --source web/front"
	)
	for port, want := range map[string]struct{ isClosed, isSniffed bool }{
		"name: postgres, port: 5432":          {true, true},
		"port: 6379":                          {true, true},
		"name: PostgreSQL, port: 5433":        {true, true},
		"name: db, port: 3306":                {true, false},
		"name: redis, port: 7000":             {true, false},
		"name: http-admin, port: 5432":        {false, true},
		"name: postgres-exporter, port: 9187": {false, true},
		"port: 8080":                          {false, true},
	} {
		for _, target := range []string{onGateway, `targetRefs: [{kind: Service, group: "", name: db}]`} {
			files := filesFromManifests(waypointMesh(), policyYAML("admin", target+denyAdmin),
				objectYAML("v1", "Service", "db", "", "selector: {app: cart}, ports: [{"+port+"}]"))
			usual, http, finding := exitOK, exitOK, "!l7-on-tcp-port"
			if want.isClosed {
				usual = exitDenied
				finding = "l7-on-tcp-port"
			}
			if !want.isSniffed {
				http = exitDenied
			}
			runCommandCases(t, []commandCase{
				{port + ", its usual client", files, check, usual, ""},
				{port + ", HTTP", files, check + " --path /", http, ""},
				{port + ", lint", files, "lint . --disable path-bypass", usual, finding},
			})
		}
	}
}

func TestCheckProtocolWithoutProxy(t *testing.T) {
	files := filesFromManifests(shopNamespaceYAML("istio.io/dataplane-mode: none, istio-injection: disabled"),
		serviceYAML("cart", ""), cartDeploymentYAML(""), policyYAML("get", cartSelector+onlyGet))
	runCommandCases(t, []commandCase{
		{"TCP", files, "check . --for Service/shop/cart --tcp", 0, "(TCP)"},
		{"HTTP", files, "check . --for Service/shop/cart", 0, "(HTTP)"},
	})
}

func TestCheckTCPFromSidecarOnHTTPPort(t *testing.T) {
	const client = `---
{apiVersion: v1, kind: Namespace, metadata: {name: web, labels: {istio-injection: enabled}}}
`
	const check = "check . --for Service/shop/cart --source web/batch --port 80 --tcp"
	files := func(port string) map[string]string {
		return filesFromManifests(shopNamespaceYAML("istio.io/dataplane-mode: ambient"), client, cartDeploymentYAML(""),
			strings.Replace(serviceYAML("cart", ""), "name: http,", "name: "+port+",", 1),
			policyYAML("web", cartSelector+", rules: [{from: [{source: {namespaces: [web]}}]}]"))
	}
	runCommandCases(t, []commandCase{
		{"HTTP", files("http"), check, exitDenied, "DENY"},
		{"TCP", files("tcp"), check, 0, "ALLOW"},
		{"undeclared", files("db"), check, 0, "ALLOW"},
	})
}

func diffSides(before, after string) map[string]string {
	return map[string]string{"a.yaml": before, "b.yaml": after}
}
