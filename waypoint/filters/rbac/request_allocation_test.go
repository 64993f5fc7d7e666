//go:build !race

package rbac_test

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// TestRequestDoesNotAllocate verifies that allowing a request does not
// allocate. The file is excluded from race builds, because the race detector
// makes sync.Pool drop items on purpose.
func TestRequestDoesNotAllocate(t *testing.T) {
	for name, rules := range map[string]string{
		"get only": singlePolicyJSON("ALLOW", "ns[default]-policy[allow-get]-rule[0]",
			methodPermissionJSON("GET"), matchAnyJSON),
		"who": singlePolicyJSON("ALLOW", "p", `{"destination_port":80}`,
			`{"filter_state":{"key":"io.istio.peer_principal","string_match":{"exact":"`+Principal+`"}}}`),
	} {
		f := buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+rules+`}`)
		x := New("GET", "/")
		n := testing.AllocsPerRun(1000, func() {
			if f.Request(x) != filter.Continue {
				t.Fatalf("%v: Request() did not return Continue", name)
			}
			x.Metadata.Reset()
		})
		if n != 0 {
			t.Errorf("%s: got %v allocations, want 0", name, n)
		}
	}
}

func BenchmarkGetOnly(b *testing.B) {
	f := buildHTTPFilter(b, metrics.NewStats(),
		`{"rules":`+singlePolicyJSON("ALLOW", "p", methodPermissionJSON("GET"), matchAnyJSON)+`}`)
	x := New("GET", "/")
	b.ReportAllocs()
	for b.Loop() {
		f.Request(x)
		x.Metadata.Reset()
	}
}
