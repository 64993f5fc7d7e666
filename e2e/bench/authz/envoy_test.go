//go:build envoy

package authzbench

import (
	"context"
	"testing"
	"time"
)

// TestEnvoyReturnsExpectedDecisions verifies that a real Envoy returns the
// expected decisions and that its cost can be measured.
func TestEnvoyReturnsExpectedDecisions(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	sizes := []int{1, 300}
	e, err := StartEnvoy(ctx, sizes)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := e.Stop(); err != nil {
			t.Error(err)
		}
	}()
	for _, n := range sizes {
		for r, want := range RequestsWithExpectedDecisions(n) {
			if got, err := e.Decide(n, r); err != nil || got != want {
				t.Errorf("%d policies, %+v: allowed %v, %v; want %v", n, r, got, err, want)
			}
		}
	}
	cost, err := e.Measure(ctx, BaselineWithoutRBACFilter, 300*time.Millisecond)
	if err != nil {
		t.Fatal(err)
	}
	if cost.RequestCount == 0 {
		t.Error("RequestCount = 0, want at least 1")
	}
	if cost.CPUTime == 0 {
		t.Error("CPUTime = 0, want a positive time")
	}
}
