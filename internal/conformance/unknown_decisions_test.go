package conformance

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestUnknownDecisionsOfCorrectWaypointPass(t *testing.T) {
	const rule = "shop/read rules[0]"
	allowed, denied := resultOf(rule, true, OutcomeAsExpected), resultOf(rule, false, OutcomeAsExpected)
	unknown := func(expectAllowed bool, status int) Result {
		r := resultOf(rule, expectAllowed, OutcomeUnknown)
		r.HTTPStatus = status
		r.isRateLimited = status == 429
		return r
	}
	reset := func(lacksPods bool) Result {
		r := resultOf(rule, true, OutcomeUnknown)
		r.connReset = true
		r.lacksPods = lacksPods
		return r
	}
	deniedElsewhere := denied
	deniedElsewhere.Service = "Service/shop/orders"
	deniedElsewhere.Policy, deniedElsewhere.MatchingAuthzPolicyName = "", ""
	for name, c := range map[string]struct {
		results         []Result
		limitsRateFirst bool
		want            string
	}{
		"no route":                         {results: []Result{unknown(true, 404), denied}, want: verdictPassed},
		"only redirects":                   {results: []Result{unknown(true, 302)}, want: verdictPassed},
		"only a maintenance page":          {results: []Result{unknown(true, 503)}, want: verdictPassed},
		"a route's 403 beside a denial":    {results: []Result{unknown(true, 403), denied}, want: verdictPassed},
		"403 that may be a denial":         {results: []Result{unknown(true, 403), allowed}, want: verdictPartial},
		"500 beside another's denial":      {results: []Result{unknown(true, 500), deniedElsewhere}, want: verdictPartial},
		"denied request reaches a route":   {results: []Result{unknown(false, 404), denied}, want: verdictPartial},
		"allowed request is limited":       {results: []Result{unknown(true, 429), denied}, want: verdictPassed},
		"denied request reaches the limit": {results: []Result{unknown(false, 429), denied}, want: verdictPartial},
		"limit runs first":                 {results: []Result{unknown(false, 429), denied}, limitsRateFirst: true, want: verdictPassed},
		"limit hides everything":           {results: []Result{unknown(false, 429)}, limitsRateFirst: true, want: verdictIncomplete},
		"redirect behind an early limit":   {results: []Result{unknown(false, 302), denied}, limitsRateFirst: true, want: verdictPartial},
		"reset without pods":               {results: []Result{reset(true), denied}, want: verdictPassed},
		"reset with pods":                  {results: []Result{reset(false), denied}, want: verdictPartial},
	} {
		rules := []RuleResult{{Service: allowed.Service, Status: RulesProved, Rules: []string{rule}, limitsRateFirst: c.limitsRateFirst}}
		r := NewReport(Findings{Plan: &TestRequestPlan{}, Results: c.results, Rules: rules, SendsRequests: true})
		if r.Verdict != c.want {
			t.Errorf("%s: the result is %s, want %s:\n%s", name, r.Verdict, c.want, textOf(t, r))
		}
		expectJUnitMatchesExitCode(t, name, r)
	}
}

// TestMatrixPassesOnOlderReleases verifies that only the features that a release has
// count toward the result.
func TestMatrixPassesOnOlderReleases(t *testing.T) {
	for _, c := range []struct{ installed, running, want string }{
		{"1.24", "1.24", verdictPassed},
		{"1.27.3", "1.27.3", verdictPassed},
		{"1.31.6", "1.31.6", verdictPassed},
		{"1.24", "1.31.6", verdictPartial},
	} {
		installed := testutil.Must(istio.ParseVersion(c.installed))
		running := testutil.Must(istio.ParseVersion(c.running))
		options := Options{ProbeServices: []string{"Service/shop/conformance-*"}, Version: running}
		_, plan := planFor(t, installedMatrix(installed), options)
		var results []Result
		for _, request := range plan.Requests {
			results = append(results, Result{Request: request, Outcome: OutcomeAsExpected})
		}
		r := NewReport(Findings{Plan: plan, Results: results, SendsRequests: true})
		text := textOf(t, r)
		if r.Verdict != c.want || !strings.Contains(text, string(unavailable)) {
			t.Errorf("%+v: the result is %s, want it with a feature that %s:\n%s", c, r.Verdict, unavailable, text)
		}
		expectJUnitMatchesExitCode(t, c.running, r)
	}
}
