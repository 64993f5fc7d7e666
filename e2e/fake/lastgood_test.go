package fake

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// badConfigManifests contains three configuration problems: an unsupported
// option that affects no decision for echo-v1, an invalid regular expression
// for echo-v2, and a missing secret for echo.
const badConfigManifests = `
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: via}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  configPatches:
  - applyTo: NETWORK_FILTER
    match: {context: SIDECAR_INBOUND, listener: {filterChain: {name: "inbound-vip|80|http|echo-v1.default.svc.cluster.local", filter: {name: envoy.filters.network.http_connection_manager}}}}
    patch:
      operation: MERGE
      value:
        typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager, via: new}
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: regex}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  configPatches:
  - applyTo: HTTP_ROUTE
    match: {context: SIDECAR_INBOUND, routeConfiguration: {name: "inbound-vip|80|http|echo-v2.default.svc.cluster.local"}}
    patch: {operation: MERGE, value: {match: {safe_regex: {regex: "/(("}}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: secret}
spec:
  host: echo.default.svc.cluster.local
  trafficPolicy: {tls: {mode: SIMPLE, sni: a.example, subjectAltNames: [a.example], caCertificates: /no/such/ca.pem}}
`

// TestBadConfigCausesNoOutage pushes an unsupported option, an invalid regular
// expression and a missing secret, each to one of three services, under a load
// of 500 requests per second. It verifies that no request fails and that a
// metric lists the unapplied resources until the bad configuration is removed.
func TestBadConfigCausesNoOutage(t *testing.T) {
	m := Start(t, Options{})
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	var requests, failed atomic.Int64
	for _, addr := range []string{"10.96.0.10:80", "10.96.0.11:80", "10.96.0.12:80"} {
		for range 5 {
			c := m.newKeepAliveClient("sleep", addr, false)
			wg.Go(func() {
				// 15 clients make 500 requests per second.
				tick := time.NewTicker(30 * time.Millisecond)
				defer tick.Stop()
				for ctx.Err() == nil {
					if status, err := c.get("/"); status != 200 {
						failed.Add(1)
						t.Errorf("GET / to %s = %d, %v, want 200", addr, status, err)
					}
					requests.Add(1)
					<-tick.C
				}
			})
		}
	}
	behind := func() (lines []string) {
		var b strings.Builder
		testutil.NoError(t, m.Waypoint.MetricsRegistry().WriteProxy(&b))
		for line := range strings.Lines(b.String()) {
			if strings.HasPrefix(line, "waypoint_config_behind_seconds{") {
				lines = append(lines, line)
			}
		}
		return lines
	}
	awaitRequests := func(n int64) {
		n += requests.Load()
		testutil.WaitFor(t, "more requests", func() bool { return requests.Load() >= n })
	}
	awaitRequests(150)
	m.Istiod.Apply(badConfigManifests)
	testutil.Eventually(t, "the metric to report the unapplied configuration", func() error {
		all := strings.Join(behind(), "")
		for _, service := range []string{"|echo.default", "|echo-v2.default"} {
			if !strings.Contains(all, service) || strings.Contains(all, `serves="nobody"`) {
				return fmt.Errorf("got the series %q, want %s to serve its last good configuration", all, service)
			}
		}
		return nil
	})
	awaitRequests(500)
	m.Istiod.Delete(badConfigManifests)
	testutil.Eventually(t, "the configuration errors to clear", func() error {
		if left := behind(); len(left) > 0 {
			return fmt.Errorf("got the series %q, want none", left)
		}
		return nil
	})
	awaitRequests(50)
	stop()
	wg.Wait()
	if failed.Load() > 0 {
		t.Errorf("%d of %d requests failed, want none", failed.Load(), requests.Load())
	}
}
