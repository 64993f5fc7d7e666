//go:build !race

package extauthz

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// Where there is a CUSTOM policy, all requests come by, and most are none of its business.
func TestUnmatchedRequestsDoNotAllocate(t *testing.T) {
	f := newTestEnv(t).grpcFilter("grpc",
		`,"filter_enabled_metadata":{"filter":"envoy.filters.http.rbac","path":[{"key":"istio_ext_authz_shadow_effective_policy_id"}],"value":{"string_match":{"prefix":"istio-ext-authz"}}}`)
	x := New("GET", "/")
	if n := testing.AllocsPerRun(1000, func() {
		if f.Request(x) != filter.Continue {
			t.Fatal("denied")
		}
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
