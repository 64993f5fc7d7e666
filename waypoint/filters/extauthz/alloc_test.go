//go:build !race

package extauthz

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// TestUnmatchedRequestsDoNotAllocate verifies that a request that no CUSTOM
// policy matches causes no allocation. All requests pass through the filter,
// and most do not match.
func TestUnmatchedRequestsDoNotAllocate(t *testing.T) {
	f := newTestEnv(t).grpcFilter("grpc",
		`,"filter_enabled_metadata":{"filter":"envoy.filters.http.rbac","path":[{"key":"istio_ext_authz_shadow_effective_policy_id"}],"value":{"string_match":{"prefix":"istio-ext-authz"}}}`)
	x := New("GET", "/")
	if n := testing.AllocsPerRun(1000, func() {
		if f.Request(x) != filter.Continue {
			t.Fatal("Request() did not return Continue")
		}
	}); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}
