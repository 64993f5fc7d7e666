package conformance

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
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

func TestTapCorrectsResults(t *testing.T) {
	request := func(id, policy string) Result {
		r := Result{Request: requestFrom("web"), Outcome: OutcomeAsExpected}
		r.ID = id
		r.MatchingAuthzPolicyName = policy
		return r
	}
	reset := func(port uint16, expectAllowed bool) Result {
		r := Result{Request: requestFrom("web"), Outcome: OutcomeUnknown, connReset: true}
		r.Query.IsTCPConnection = true
		r.Query.Port = port
		r.ExpectAllowed = expectAllowed
		return r
	}
	odd := request("odd", "shop/read")
	odd.mayReject = true
	unknown := request("unknown", "shop/read")
	unknown.Outcome = OutcomeUnknown
	tests := []struct {
		result   Result
		reported tap.Request
		want     Outcome
	}{
		{request("any", ""), tap.Request{Policy: "shop/other"}, OutcomeAsExpected},
		{odd, tap.Request{}, OutcomeAsExpected},
		{unknown, tap.Request{Verdict: "denied"}, OutcomeUnknown},
		{request("right", "shop/read"), tap.Request{Policy: "shop/read"}, OutcomeAsExpected},
		{request("wrong", "shop/read"), tap.Request{Policy: "shop/other"}, OutcomeMismatch},
		{reset(1, false), tap.Request{Verdict: "denied"}, OutcomeAsExpected},
		{reset(2, true), tap.Request{Verdict: "denied"}, OutcomeMismatch},
		{reset(3, false), tap.Request{Verdict: "allowed"}, OutcomeUnknown},
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "not JSON\n{\"missed\": 1}\n")
		for _, test := range tests {
			event, r := test.reported, &test.result
			event.Client = r.Query.Identity()
			event.Service = "cart.shop.svc.example.org"
			event.Port = r.Query.Port
			if !r.Query.IsTCPConnection {
				event.Method = r.Query.Method
				event.ID = r.httpRequest().Header.Get("X-Request-Id")
			}
			_ = json.NewEncoder(w).Encode(event)
		}
	}))
	defer server.Close()
	d, err := WatchDecisions(t.Context(), server.Listener.Addr().String())
	testutil.NoError(t, err)
	var results []Result
	for _, test := range tests {
		results = append(results, test.result)
	}
	last := &results[len(results)-1].Request
	testutil.WaitFor(t, "the last event", func() bool { return d.lookup(last) != nil })
	d.UpdateResults(results)
	for i, test := range tests {
		if got := results[i].Outcome; got != test.want {
			t.Errorf("request %d: got %q, want %q", i, got, test.want)
		}
	}
	if d.lookup(last) != nil {
		t.Error("a repeat would get the event of the first run")
	}
}

func TestWaypointWithoutTap(t *testing.T) {
	envoy := httptest.NewServer(http.NotFoundHandler())
	defer envoy.Close()
	d, err := WatchDecisions(t.Context(), envoy.Listener.Addr().String())
	if d != nil || err != nil {
		t.Fatalf("got %v and %v, want neither a log nor an error", d, err)
	}
	results := []Result{{Request: Request{MatchingAuthzPolicyName: "shop/read"}, Outcome: OutcomeAsExpected}}
	d.UpdateResults(results)
	if got := results[0].Outcome; got != OutcomeAsExpected {
		t.Errorf("without a log, the outcome became %q", got)
	}
	if _, err := WatchDecisions(t.Context(), testutil.ClosedAddress(t)); err == nil {
		t.Error("got no error for an admin port that is closed")
	}
}
