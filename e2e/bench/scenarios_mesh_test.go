package bench

import (
	"math"
	"reflect"
	"slices"
	"testing"
	"time"
)

// TestMeshWorkload verifies that the requests are reproducible and match the
// definition in the report.
func TestMeshWorkload(t *testing.T) {
	const perTunnel = 25
	kinds, sizes, ids := map[string]int{}, map[int]int{}, map[string]bool{}
	for tunnel := range meshTunnels {
		next, again := meshCalls(tunnel), meshCalls(tunnel)
		for range perTunnel {
			call := next()
			if other := again(); !reflect.DeepEqual(call, other) {
				t.Fatalf("tunnel %d generated %+v and %+v, want equal requests", tunnel, call, other)
			}
			kind := call.Method
			if _, service := meshTunnel(tunnel); meshUsesGRPC(service) {
				kind = "gRPC"
			}
			kinds[kind]++
			sizes[call.WantBodySize]++
			ids[call.WantEcho] = true
		}
	}
	const total = perTunnel * meshTunnels
	check := func(name any, count int, want float64) {
		if got := 100 * float64(count) / total; math.Abs(got-want) > 1.5 {
			t.Errorf("%v: %.1f%% of the requests, want %v%%", name, got, want)
		}
	}
	for kind, want := range map[string]float64{"GET": 60, "POST": 20, "gRPC": 20} {
		check(kind, kinds[kind], want)
	}
	for size, want := range map[int]float64{200: 40, 1 << 10: 30, 4 << 10: 20, 16 << 10: 8, 64 << 10: 2} {
		check(size, sizes[size], want)
	}
	if len(ids) != total {
		t.Errorf("got %d distinct request IDs, want %d", len(ids), total)
	}
}

func TestEventTimes(t *testing.T) {
	const s = time.Second
	for window, want := range map[time.Duration][]time.Duration{2 * s: {s}, 10 * s: {5 * s}, 20 * s: {5 * s, 15 * s}} {
		if got := eventTimes(window, 10*s, 0.5); !slices.Equal(got, want) {
			t.Errorf("eventTimes(%v, 10s, 0.5) = %v, want %v", window, got, want)
		}
	}
}
