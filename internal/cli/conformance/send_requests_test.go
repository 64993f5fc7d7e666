package conformance

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestDifferingRequestIsRepeated(t *testing.T) {
	const agrees, differs = OutcomeAsExpected, OutcomeMismatch
	for _, c := range []struct {
		tries  []Outcome
		want   Outcome
		varied bool
	}{
		{[]Outcome{agrees}, agrees, false},
		{[]Outcome{differs, differs}, differs, false},
		{[]Outcome{differs, OutcomeFailed}, differs, false},
		{[]Outcome{differs, agrees, agrees, agrees}, agrees, true},
		{[]Outcome{differs, agrees, agrees, differs}, differs, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			plan := &TestRequestPlan{Requests: []Request{{}}}
			sent := 0
			results, err := RunAndRepeat(t.Context(), plan, func(*TestRequestPlan) ([]Result, error) {
				sent++
				return []Result{{Outcome: c.tries[sent-1]}}, nil
			})
			testutil.NoError(t, err)
			var text strings.Builder
			testutil.NoError(t, NewReport(Findings{Plan: plan, Results: results, SendsRequests: true}).WriteText(&text))
			if sent != len(c.tries) || results[0].Outcome != c.want || strings.Contains(text.String(), "varied") != c.varied {
				t.Errorf("%v: got %s after %d tries, want %s and varied = %t:\n%s", c.tries, results[0].Outcome, sent, c.want, c.varied, &text)
			}
		})
	}
}
