package conformance

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestLongReportKeepsRulesThatWereNotVerified(t *testing.T) {
	var rules []RuleResult
	for i := range 300 {
		rules = append(rules, RuleResult{Service: fmt.Sprint("s", i), Status: RulesProved, Rules: []string{"rule"}})
	}
	rules[7].Status = RulesDiffer
	rules[8].Status = RulesNotChecked
	var out strings.Builder
	testutil.NoError(t, NewReport(&TestRequestPlan{}, nil, rules, false).WriteText(&out))
	const want = "s7 rule differs not checked 0 0 s8 rule not checked not checked 0 0 and 286 more"
	if !strings.Contains(strings.Join(strings.Fields(out.String()), " "), want) {
		t.Errorf("the report is\n%s\nwant the rows %q", &out, want)
	}
}

func TestVerdict(t *testing.T) {
	const service, rule = "Service/shop/cart", "shop/read rules[0]"
	denied := Result{Request: Request{Service: service, Policy: rule}, Outcome: OutcomeAsExpected}
	allowed, unknown, wrong, failed := denied, denied, denied, denied
	allowed.ExpectAllowed = true
	allowed.MatchingAuthzPolicyName = "shop/read"
	unknown.Outcome = OutcomeUnknown
	wrong.Outcome = OutcomeMismatch
	failed.Outcome = OutcomeFailed
	redirected := Result{Request: allowed.Request, Outcome: OutcomeUnknown, HTTPStatus: 302}
	for name, c := range map[string]struct {
		rules                 RuleStatus
		results               []Result
		lastLine              string
		traffic               RuleStatus
		code, strict, skipped int
	}{
		"proof only":      {RulesProved, nil, "passed\n", RulesNotChecked, 0, 0, 0},
		"both":            {RulesProved, []Result{allowed, denied}, "passed\n", exercised, 0, 0, 0},
		"traffic only":    {RulesNotChecked, []Result{allowed, denied}, "passed, but", exercised, 0, 2, 1},
		"closest rule":    {RulesNotChecked, []Result{denied}, "passed, but", RulesNotChecked, 0, 2, 2},
		"no denial":       {RulesNotChecked, []Result{allowed}, "partial", RulesNotChecked, 0, 2, 2},
		"nothing":         {RulesNotChecked, nil, "partial", RulesNotChecked, 2, 2, 2},
		"one unknown":     {RulesProved, []Result{allowed, unknown}, "passed, but", RulesNotChecked, 0, 2, 1},
		"all unknown":     {RulesProved, []Result{unknown}, "incomplete", RulesNotChecked, 2, 2, 1},
		"only redirects":  {RulesProved, []Result{redirected}, "passed, but", RulesNotChecked, 0, 2, 1},
		"no response":     {RulesProved, []Result{allowed, failed}, "incomplete", RulesNotChecked, 2, 2, 0},
		"wrong rules":     {RulesDiffer, []Result{allowed, denied}, "failed", exercised, 1, 1, 0},
		"wrong decisions": {RulesProved, []Result{allowed, wrong, failed}, "failed", RulesDiffer, 1, 1, 0},
	} {
		rules := []RuleResult{{Service: service, Port: 80, Status: c.rules, Rules: []string{rule}}}
		r := NewReport(&TestRequestPlan{}, c.results, rules, c.results != nil)
		var text, junit strings.Builder
		testutil.NoError(t, r.WriteText(&text))
		testutil.NoError(t, r.WriteJUnit(&junit))
		got := fmt.Sprint(r.Coverage[0].Traffic, r.ExitCode(false), r.ExitCode(true), strings.Count(junit.String(), "<skipped"))
		if want := fmt.Sprint(c.traffic, c.code, c.strict, c.skipped); got != want {
			t.Errorf("%s: traffic, exit codes and skipped tests = %s, want %s", name, got, want)
		}
		if !strings.Contains(text.String(), "Result: "+c.lastLine) {
			t.Errorf("%s: the report is\n%s\nwant the result %q", name, &text, c.lastLine)
		}
	}
}
