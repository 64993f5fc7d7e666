package conformance

import (
	"net/netip"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const rewriteOfApp = `
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: cart, namespace: shop}
spec:
  hosts: [cart]
  http:
  - match: [{uri: {prefix: /app/}}, {uri: {prefix: /app}}]
    rewrite: {uri: /}
    route: [{destination: {host: cart}}]
`

const bothSettings = `
---
apiVersion: networking.istio.io/v1beta1
kind: ProxyConfig
metadata: {name: settings, namespace: shop}
spec:
  environmentVariables:
    GOWAYPOINT_KEEP_ESCAPED_SLASHES: shop/cart
    GOWAYPOINT_TRUSTED_GATEWAYS: cluster.local/ns/web/sa/web
`

// TestSaferDenialIsAccepted covers requests that Envoy allows and gowaypoint may deny.
func TestSaferDenialIsAccepted(t *testing.T) {
	const (
		grants = `rules: [{to: [{operation: {paths: ["*.css", "/users/{*}"]}}]}]`
		office = `rules: [{from: [{source: {remoteIpBlocks: [203.0.113.0/24]}}]}]`
		pods   = `rules: [{from: [{source: {remoteIpBlocks: [203.0.113.0/24, 127.0.0.0/8]}}]}]`
		noPods = `action: DENY, rules: [{from: [{source: {remoteIpBlocks: [127.0.0.0/8]}}]}]`
		noApp  = `action: DENY, rules: [{to: [{operation: {paths: [/app/*]}}]}]`
	)
	for _, c := range []struct {
		policy, others, path string
		want                 Outcome
	}{
		{grants, "", "/admin;.css", OutcomeAsExpected},
		{grants, "", "/users/7%2Ftokens", OutcomeAsExpected},
		{grants, "", "/users/7", OutcomeMismatch},
		{office, "", "/", OutcomeAsExpected},
		{pods, "", "/", OutcomeMismatch},
		{grants, bothSettings, "/users/7%2Ftokens", OutcomeMismatch},
		{grants, bothSettings, "/admin;.css", OutcomeAsExpected},
		{office, bothSettings, "/", OutcomeMismatch},
		{noPods, "", "/", OutcomeAsExpected},
		{noPods, bothSettings, "/", OutcomeMismatch},
		{noApp, rewriteOfApp, "/appx", OutcomeAsExpected},
		{noApp, rewriteOfApp, "/app", OutcomeMismatch},
		{noApp, "", "/appx", OutcomeMismatch},
	} {
		file := manifest.SourceFile{Name: "mesh.yaml", Data: []byte(withPolicy(c.policy) + c.others)}
		set := testutil.Must(manifest.Read([]manifest.SourceFile{file}, manifest.Options{}))
		target := testutil.Must(set.ResolveTarget(manifest.TargetOptions{TargetName: "Service/shop/cart"}))
		planner := &serviceRequestPlanner{
			manifests:     set,
			opts:          &Options{},
			service:       target.Object,
			waypoint:      set.WaypointRuntimeFor(target.Gateway, target.Object),
			normalization: pathnorm.Base,
			policies:      set.PoliciesFor(&target.Target),
		}
		testutil.NoError(t, planner.compile(target.Target))
		planned, skipReason := planner.computeExpectedDecision(Request{Query: query.Query{
			ClientIdentity: "cluster.local/ns/web/sa/web",
			Method:         "GET",
			Host:           "cart",
			Path:           c.path,
			Port:           80,
			SourceIP:       netip.MustParseAddr("127.0.0.1"),
			Headers:        []query.Header{{Name: "x-forwarded-for", Value: "203.0.113.7"}},
		}})
		result := Result{Request: planned.Request}
		result.recordDecision(false, "denied")
		if skipReason != "" || !planned.ExpectAllowed || result.Outcome != c.want {
			t.Errorf("%s under %s: skipped for %q, expected to be allowed = %t, outcome of a denial = %v; want none, true and %v",
				c.path, c.policy, skipReason, planned.ExpectAllowed, result.Outcome, c.want)
		}
	}
}
