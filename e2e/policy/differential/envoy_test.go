//go:build envoy

package differential

import (
	"context"
	"flag"
	"testing"
	"time"
)

var (
	comparisonCountFlag = flag.Int("pairs", 20_000, "number of policy and request pairs to compare")
	seedFlag            = flag.Uint64("seed", 1, "seed of the generated pairs")
)

func TestHTTPDecisionsMatchEnvoy(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Hour)
	defer cancel()
	e := sharedEnvoy(t)
	r, err := CompareHTTP(ctx, e, *seedFlag, *comparisonCountFlag)
	if err != nil {
		t.Errorf("CompareHTTP() failed: %v\nEnvoy log:\n%s", err, e.Log())
	}
	t.Log(r)
	for _, we := range r.Failures {
		if err := we.Shrink(ctx, e); err != nil {
			t.Error(err)
		}
		t.Errorf("%s\n%s\non %v: %q\n%s", we.PolicySet.GeneratedBy, we.Description, we.ConnSettings,
			we.Request.AppendHTTP1(nil, ""),
			we.FormatFixture(e.Port(we.ConnSettings.Listener)))
	}
	if r.FailureCount > len(r.Failures) {
		t.Errorf("%d pairs differ, want none; showing at most one per set and %d in total", r.FailureCount,
			maxReportedFailures)
	}
}

// TestTCPDecisionsMatchEnvoy verifies that package authz and Envoy make the
// same decisions for TCP connections. It runs only a twentieth of the
// comparisons that the -pairs flag specifies, because each one needs a new
// connection.
func TestTCPDecisionsMatchEnvoy(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	r, err := CompareTCP(ctx, *seedFlag, *comparisonCountFlag/20)
	if err != nil {
		t.Error(err)
	}
	t.Log(r)
	for _, we := range r.Failures {
		if err := we.ShrinkTCP(ctx); err != nil {
			t.Error(err)
		}
		t.Errorf("%s\n%s\non %v\n%s", we.PolicySet.GeneratedBy, we.Description, we.ConnSettings, we.FormatFixture(0))
	}
}
