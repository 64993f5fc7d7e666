package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

func policyYAMLWithPodSelector(principal string) string {
	return fmt.Sprintf(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: l4}
spec:
  selector: {matchLabels: {app: helloworld}}
  rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/%s]}}]}]
`, principal)
}

// TestZtunnelEnforcesSelectorPolicies verifies that a selector policy sees the
// waypoint's identity, and that a change also applies to open tunnels.
func TestZtunnelEnforcesSelectorPolicies(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}),
		map[string]string{"policy.yaml": policyYAMLWithPodSelector("waypoint")})
	for range 10 { // opens tunnels to both pods
		if status, body := sendRequest(t, d, "GET", "/hello", nil); status != 200 {
			t.Fatalf("response with the waypoint allowed = %d %s, want 200", status, body)
		}
	}
	if warnings := d.mesh.Load().Warnings; len(warnings) > 0 {
		t.Errorf("unexpected warnings: %q", warnings)
	}

	own := []manifests.File{{Name: "policy.yaml", Data: []byte(policyYAMLWithPodSelector("curl"))}}
	files, _ := manifests.AddDefaultManifests(own, mustDefaultManifests(t), manifests.Waypoint{})
	testutil.NoError(t, d.applyManifests(t.Context(), files))
	for range 10 {
		if status, body := sendRequest(t, d, "GET", "/hello", nil); status != 503 {
			t.Fatalf("response with only the client allowed = %d %s, want 503", status, body)
		}
	}
	warnings := strings.Join(d.mesh.Load().Warnings, "\n")
	if !strings.Contains(warnings, "must allow the principal cluster.local/ns/default/sa/waypoint") {
		t.Errorf("warnings = %q, want one about allowing the waypoint's principal", warnings)
	}
}

func TestDemoSendsRequestsAsAnyServiceAccount(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"policy.yaml": `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: web}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  rules: [{from: [{source: {principals: ["cluster.local/ns/web/*"]}}]}]
`})
	for account, want := range map[string]int{
		"web/front": 200, "web/other": 200, "shop/front": 403, "front": 403, "web/../x": 400, "Web/x": 400,
	} {
		if got, body := sendRequest(t, d, "GET", "/hello", map[string]string{"x-demo-as": account}); got != want {
			t.Errorf("as %s: %d %s, want %d", account, got, body, want)
		}
	}
}

func TestRouteRetriesAndTimeout(t *testing.T) {
	for kind, manifest := range map[string]string{
		"VirtualService": `
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: hello}
spec:
  hosts: [helloworld]
  http:
  - {match: [{uri: {exact: /hang}}], timeout: 50ms, route: [{destination: {host: helloworld}}]}
  - {retries: {attempts: 3, retryOn: "502", perTryTimeout: 1m}, route: [{destination: {host: helloworld}}]}
`,
		"HTTPRoute": `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: hello}
spec:
  parentRefs: [{group: "", kind: Service, name: helloworld}]
  rules:
  - {matches: [{path: {value: /hang}}], timeouts: {request: 50ms}, backendRefs: [{name: helloworld, port: 5000}]}
  - {retry: {attempts: 3, codes: [502], backoff: 1ms}, backendRefs: [{name: helloworld, port: 5000}]}
`,
	} {
		t.Run(kind, func(t *testing.T) {
			var attempts atomic.Int32
			backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/hang" {
					<-r.Context().Done()
					return
				}
				attempts.Add(1)
				w.WriteHeader(http.StatusBadGateway)
			}))
			t.Cleanup(backend.Close)
			o := testOptions(&bytes.Buffer{})
			o.Backends = map[string]string{"helloworld": backend.Listener.Addr().String()}
			d, _ := startWithManifests(t, o, map[string]string{"route.yaml": manifest})
			if status, _ := sendRequest(t, d, "GET", "/", nil); status != 502 || attempts.Load() != 4 {
				t.Errorf("status %d after %d attempts, want 502 after 4", status, attempts.Load())
			}
			if status, _ := sendRequest(t, d, "GET", "/hang", nil); status != 504 {
				t.Errorf("status %d, want 504", status)
			}
		})
	}
}

func TestDestinationRuleTrafficPolicy(t *testing.T) {
	const rule = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: hello}
spec:
  host: helloworld
  trafficPolicy:
    tls: {mode: ISTIO_MUTUAL}
    connectionPool: {tcp: {maxConnections: 10, connectTimeout: 30s}, http: {maxRequestsPerConnection: 1}}
    outlierDetection: {consecutive5xxErrors: 3, interval: 500ms, baseEjectionTime: 3m}
    loadBalancer: %s
`
	// changes counts how often consecutive requests reach different pods.
	for balancer, want := range map[string]int{
		"{simple: ROUND_ROBIN}": 19, "{consistentHash: {httpHeaderName: x-user}}": 0,
	} {
		d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}),
			map[string]string{"rule.yaml": fmt.Sprintf(rule, balancer)})
		changes, previous := -1, ""
		for range 20 {
			if _, body := sendRequest(t, d, "GET", "/hello", map[string]string{"x-user": "a"}); body != previous {
				changes++
				previous = body
			}
		}
		if warnings := d.mesh.Load().Warnings; changes != want || len(warnings) > 0 {
			t.Errorf("%s: the pod changed %d times, want %d; warnings: %q", balancer, changes, want, warnings)
		}
	}
}

func TestLuaTrafficExtensionRuns(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"lua.yaml": `
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: teapot}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  lua: {inlineCode: 'function envoy_on_request(h) h:respond({[":status"] = "418"}, "tea") end'}
`})
	if status, body := sendRequest(t, d, "GET", "/hello", nil); status != 418 {
		t.Errorf("response = %d %s, want 418", status, body)
	}
}

func TestGeneratedTrafficHasDenialsAndFailures(t *testing.T) {
	o := testOptions(&bytes.Buffer{})
	o.GenerateTraffic = true
	d, _ := startWithManifests(t, o, nil)
	if warnings := d.mesh.Load().Warnings; len(warnings) > 0 {
		t.Errorf("unexpected warnings: %q", warnings)
	}
	defer d.startTraffic(context.Background())()
	testutil.Eventually(t, "a denial and a failure", func() error {
		var allowed, denied uint64
		for labels, n := range d.waypointServer.MetricsRegistry().Decisions.All {
			if labels.Result() == "denied" {
				denied += n
			} else {
				allowed += n
			}
		}
		failed, _ := json.Marshal(d.waypointServer.FailureLog().FailureGroups())
		if allowed == 0 || denied == 0 || !bytes.Contains(failed, []byte("payments-canary")) {
			return fmt.Errorf("%d allowed, %d denied, failures: %s", allowed, denied, failed)
		}
		return nil
	})
}
