package conformance

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// TestResultsWaitForTapEventThatArrivesAfterResponse covers a /tap event that
// names a request's deciding policy but arrives after the response.
// UpdateResults must wait for the event and return as soon as it arrives. It
// must stop waiting after tapReportTimeout.
func TestResultsWaitForTapEventThatArrivesAfterResponse(t *testing.T) {
	for _, c := range []struct {
		after time.Duration
		want  Outcome
	}{{time.Millisecond, OutcomeMismatch}, {2 * time.Second, OutcomeMismatch}, {time.Minute, OutcomeAsExpected}} {
		synctest.Test(t, func(t *testing.T) {
			d := &DecisionLog{requestsByKey: map[string]*tap.Request{}}
			defer time.AfterFunc(c.after, func() {
				d.mu.Lock()
				defer d.mu.Unlock()
				d.requestsByKey[requestIDPrefix+"a"] = &tap.Request{Policy: "shop/other"}
			}).Stop()
			results := []Result{
				{Request: Request{ID: "a", MatchingAuthzPolicyName: "shop/read"}, Outcome: OutcomeAsExpected},
				{Request: Request{ID: "b"}, Outcome: OutcomeAsExpected},
			}
			began := time.Now()
			d.UpdateResults(results)
			took := time.Since(began)
			if results[0].Outcome != c.want || took > min(c.after, tapReportTimeout)+10*time.Millisecond {
				t.Errorf("tap event after %v: outcome = %v after %v, want %v without further delay",
					c.after, results[0].Outcome, took, c.want)
			}
		})
	}
}
