package authzcmd

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const leastPrivilegeMesh = `apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: cart, namespace: shop, labels: {app: cart}, annotations: {prometheus.io/port: "9090"}}
---
apiVersion: v1
kind: Pod
metadata: {name: worker, namespace: shop, labels: {app: worker}}
---
`

// callLine returns a line of a calls file with the given further fields.
func callLine(reporter, client, fields string) string {
	if client != "" {
		client = "cluster.local/ns/web/sa/" + client
	}
	return fmt.Sprintf(`{"format":"gowaypoint.calls/v1","kind":"call","reporter":%q,"protocol":"http",`+
		`"source":%q,"namespace":"shop","count":50,%s}`+"\n", reporter, client, fields)
}

const toCart = `"service":"cart.shop.svc.cluster.local"`

func TestSuggestKeepsExistingRestrictions(t *testing.T) {
	for _, rule := range []string{
		`{to: [{operation: {methods: [GET]}}]}`,
		`{from: [{source: {namespaces: [web]}}], to: [{operation: {methods: [GET]}}]}`,
		`{from: [{source: {principals: [cluster.local/ns/web/sa/front, cluster.local/ns/web/sa/old]}}],
    to: [{operation: {methods: [GET]}}]}`,
	} {
		mesh := tempFile(t, "mesh.yaml", leastPrivilegeMesh)
		existing := tempFile(t, "existing.yaml", `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: cart-as-seen, namespace: shop}
spec: {targetRefs: [{kind: Service, group: "", name: cart}], rules: [`+rule+`]}`)
		calls := tempFile(t, "calls.jsonl", callLine("waypoint", "front", toCart))
		out := expectAuthzOutput(t, 0, "# Replaces shop/cart-as-seen ", "suggest", "-f", mesh, "-f", existing, calls)
		if !strings.Contains(out, "name: cart-as-seen-2\n") {
			t.Errorf("the output reuses the name of the enforced policy, want cart-as-seen-2:\n%s", out)
		}
		policies := tempFile(t, "policies.yaml", out)
		for call, code := range map[string]int{"front GET": 0, "front DELETE": 1, "old GET": 1} {
			client, method, _ := strings.Cut(call, " ")
			expectAuthzOutput(t, code, "", "check", "-f", mesh, "-f", policies, "--for", "Service/shop/cart",
				"--source", "cluster.local/ns/web/sa/"+client, "--method", method)
		}
	}
}

func TestSuggestCoversRoutesWorkloadsAndScrapers(t *testing.T) {
	mesh := tempFile(t, "mesh.yaml", leastPrivilegeMesh+`apiVersion: v1
kind: Service
metadata: {name: next, namespace: shop, labels: {istio.io/use-waypoint: none}}
spec: {selector: {app: next}, ports: [{name: http, port: 80}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: cart, namespace: shop}
spec:
  parentRefs: [{kind: Service, group: "", name: cart}]
  rules:
  - {matches: [{path: {value: /next}}], backendRefs: [{name: next, port: 80}]}
  - {matches: [{path: {value: /old}}], filters: [{type: RequestRedirect, requestRedirect: {hostname: a}}]}
  - {backendRefs: [{name: cart, port: 80}]}`)
	calls := tempFile(t, "calls.jsonl", callLine("waypoint", "routed", `"service":"next.shop.svc.cluster.local"`)+
		callLine("waypoint", "redirected", `"waypoint":"shop/waypoint"`)+
		callLine("destination", "batch", `"workload":"worker"`)+
		callLine("destination", "", `"workload":"cart","sourceWorkload":"monitoring/prometheus"`))
	policies := tempFile(t, "policies.yaml", expectAuthzOutput(t, 0, "", "suggest", "-f", mesh, calls))
	for _, tt := range []struct {
		client, target, port string
		code                 int
	}{
		{"routed", "Service/shop/cart", "80", 0},
		{"redirected", "Service/shop/cart", "80", 0},
		{"stranger", "Service/shop/cart", "80", 1},
		{"batch", "Pod/shop/worker", "8080", 0},
		{"stranger", "Pod/shop/worker", "8080", 1},
		{"stranger", "Pod/shop/cart", "9090", 0},
		{"stranger", "Pod/shop/cart", "8080", 1},
	} {
		expectAuthzOutput(t, tt.code, "", "check", "-f", mesh, "-f", policies, "--for", tt.target, "--port", tt.port,
			"--source", "cluster.local/ns/web/sa/"+tt.client)
	}
}

func TestIncompleteCallsFileIsAnError(t *testing.T) {
	call := callLine("waypoint", "front", toCart)
	mesh := tempFile(t, "mesh.yaml", waypointMeshYAML+allowOnlyWaypointYAML)
	for text, want := range map[string]string{
		call + call[:70]: "is damaged or truncated",
		`{"format":"gowaypoint.calls/v1","kind":"window","warnings":["a store is down"]}` + "\n" + call: "a store is down",
	} {
		calls := tempFile(t, "calls.jsonl", text)
		expectAuthzOutput(t, 2, want, "suggest", calls)
		expectAuthzOutput(t, 2, want, "replay", "-f", mesh, "-o", "json", calls)
	}
}

// TestReadyPredictsTheProxy adds a grant for a path that Envoy allows already. gowaypoint
// takes it for a spelling of the exception.
func TestReadyPredictsTheProxy(t *testing.T) {
	const opens = "enforcing would allow what is denied today"
	prometheus, _ := emptyPrometheus(t)
	on := func(image string) map[string]string {
		return filesFromManifests(meshWithWaypoint(waypointWithImage(image),
			allowRulesYAML("today", cartTargetRef, operationRule("notPaths: [/admin]")),
			asDryRun(allowRulesYAML("next", cartTargetRef, operationRule("paths: [/Admin]")))))
	}
	for image, isWider := range map[string]bool{gowaypointImage: true, "": false} {
		t.Chdir(t.TempDir())
		testutil.WriteFile(t, "m.yaml", on(image)["m.yaml"])
		out, _ := runForStdout(t, strings.Fields("ready m.yaml"+prometheus)...)
		if strings.Contains(out, opens) != isWider {
			t.Errorf("with the image %q, ready reports a widening: %t, want %t:\n%s", image, !isWider, isWider, out)
		}
	}
}
