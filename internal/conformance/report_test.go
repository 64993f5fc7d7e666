package conformance

import (
	"encoding/xml"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func textOf(t *testing.T, r *Report) string {
	var out strings.Builder
	testutil.NoError(t, r.WriteText(&out))
	return out.String()
}

func TestLongReportFoldsRules(t *testing.T) {
	var rules []RuleResult
	for i := range 300 {
		rules = append(rules, RuleResult{Service: fmt.Sprintf("s%03d", i), Status: RulesProved, Rules: []string{"rule"}})
	}
	for i := 100; i < 150; i++ {
		rules[i].Status = RulesNotChecked
	}
	rules[299].Status = RulesDiffer
	text := textOf(t, NewReport(Findings{Plan: &TestRequestPlan{}, Rules: rules}))
	const want = "s111 rule not checked s299 rule differs and 237 more that were proved or exercised (see -o json) and 38 more that were not checked"
	if !strings.Contains(strings.Join(strings.Fields(text), " "), want) {
		t.Errorf("the report is\n%s\nwant the rows %q", text, want)
	}
}

func TestTrafficColumnsNeedRequests(t *testing.T) {
	for _, results := range [][]Result{nil, {{Outcome: OutcomeAsExpected}}} {
		rules := []RuleResult{{Service: "Service/shop/cart", Status: RulesProved, Rules: []string{"rule"}}}
		text := textOf(t, NewReport(Findings{Plan: &TestRequestPlan{}, Results: results, Rules: rules}))
		if got, want := strings.Contains(text, "TRAFFIC"), results != nil; got != want {
			t.Errorf("with %d requests, the report has the traffic columns: %t, want %t\n%s", len(results), got, want, text)
		}
	}
}

func TestPodAddressesHaveRow(t *testing.T) {
	rules := []RuleResult{{Service: "Gateway/shop/waypoint", Status: RulesProved}}
	text := textOf(t, NewReport(Findings{Plan: &TestRequestPlan{}, Rules: rules}))
	if !strings.Contains(text, noPodPolicy) {
		t.Errorf("the report is\n%s\nwant the row %q", text, noPodPolicy)
	}
}

func TestVerdictOfPolicies(t *testing.T) {
	for status, want := range map[PolicyStatus]struct {
		result string
		strict int
	}{
		PolicyAttached:    {"passed", 0},
		PolicyElsewhere:   {"passed", 0},
		PolicyDryRun:      {"passed; 1 policy is in dry-run mode", 0},
		PolicyNotEnforced: {"partial; 1 policy is not enforced", 2},
		PolicyNotChecked:  {"partial; not everything was checked", 2},
	} {
		r := NewReport(Findings{
			Plan:     &TestRequestPlan{},
			Rules:    []RuleResult{{Service: "Service/shop/cart", Status: RulesProved, Notes: []string{"a note"}}},
			Policies: []PolicyResult{{Kind: kindPolicy, Name: "shop/read", Status: status, Reason: "the cause"}},
		})
		text := textOf(t, r)
		for _, part := range []string{"shop/read: the cause\n", "cart: a note\n", "Result: " + want.result + "\n"} {
			if !strings.Contains(text, part) {
				t.Errorf("%s: the report is\n%s\nwant it to contain %q", status, text, part)
			}
		}
		if r.ExitCode(false) != 0 || r.ExitCode(true) != want.strict {
			t.Errorf("%s: the exit codes are %d and %d, want 0 and %d", status, r.ExitCode(false), r.ExitCode(true), want.strict)
		}
		var junit strings.Builder
		testutil.NoError(t, r.WriteJUnit(&junit, false))
		if got := strings.Contains(junit.String(), "<skipped"); got != (want.strict != 0) {
			t.Errorf("%s: JUnit has a skipped test: %t, want %t", status, got, !got)
		}
		expectJUnitMatchesExitCode(t, string(status), r)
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
		"traffic only":    {RulesNotChecked, []Result{allowed, denied}, "partial; not everything", exercised, 0, 2, 1},
		"closest rule":    {RulesNotChecked, []Result{denied}, "partial; not everything", RulesNotChecked, 0, 2, 2},
		"no denial":       {RulesNotChecked, []Result{allowed}, "partial", RulesNotChecked, 0, 2, 2},
		"nothing":         {RulesNotChecked, nil, "incomplete; neither", RulesNotChecked, 2, 2, 2},
		"one unknown":     {RulesProved, []Result{allowed, unknown}, "partial; not everything", RulesNotChecked, 0, 2, 1},
		"all unknown":     {RulesProved, []Result{unknown}, "incomplete", RulesNotChecked, 2, 2, 1},
		"only redirects":  {RulesProved, []Result{redirected}, "passed\n", RulesNotChecked, 0, 0, 0},
		"no response":     {RulesProved, []Result{allowed, failed}, "incomplete", RulesNotChecked, 2, 2, 0},
		"wrong rules":     {RulesDiffer, []Result{allowed, denied}, "failed", exercised, 1, 1, 0},
		"wrong decisions": {RulesProved, []Result{allowed, wrong, failed}, "failed", RulesDiffer, 1, 1, 0},
	} {
		rules := []RuleResult{{Service: service, Port: 80, Status: c.rules, Rules: []string{rule}}}
		r := NewReport(Findings{
			Plan:          &TestRequestPlan{},
			Results:       c.results,
			Rules:         rules,
			SendsRequests: c.results != nil,
		})
		var text, junit strings.Builder
		testutil.NoError(t, r.WriteText(&text))
		testutil.NoError(t, r.WriteJUnit(&junit, false))
		got := fmt.Sprint(r.Coverage[0].Traffic, r.ExitCode(false), r.ExitCode(true), strings.Count(junit.String(), "<skipped"))
		if want := fmt.Sprint(c.traffic, c.code, c.strict, c.skipped); got != want {
			t.Errorf("%s: traffic, exit codes and skipped tests = %s, want %s", name, got, want)
		}
		if !strings.Contains(text.String(), "Result: "+c.lastLine) {
			t.Errorf("%s: the report is\n%s\nwant the result %q", name, &text, c.lastLine)
		}
		expectJUnitMatchesExitCode(t, name, r)
	}
}

// expectJUnitMatchesExitCode verifies that a CI system that reads only the JUnit file
// fails whenever the command does.
func expectJUnitMatchesExitCode(t *testing.T, name string, r *Report) {
	t.Helper()
	for _, strict := range []bool{false, true} {
		var out strings.Builder
		testutil.NoError(t, r.WriteJUnit(&out, strict))
		var suite junitSuite
		testutil.NoError(t, xml.Unmarshal([]byte(out.String()), &suite))
		code := r.ExitCode(strict)
		if fails := suite.Failures+suite.Errors > 0; fails != (code != 0) || (strict && suite.Skipped > 0) {
			t.Errorf("%s: with strict=%t, the exit code is %d, but the JUnit report is\n%s", name, strict, code, &out)
		}
	}
}

func TestReportDoubtsObedienceOnlyWithoutDecisions(t *testing.T) {
	for name, c := range map[string]struct {
		results []Result
		want    bool
	}{
		"no request":       {want: true},
		"unknown decision": {results: []Result{{Outcome: OutcomeUnknown}}, want: true},
		"right decision":   {results: []Result{{Outcome: OutcomeAsExpected}}},
	} {
		r := NewReport(Findings{Plan: &TestRequestPlan{}, Results: c.results, Rules: []RuleResult{{Status: RulesProved}}})
		var text strings.Builder
		testutil.NoError(t, r.WriteText(&text))
		for _, out := range []string{text.String(), r.Scope} {
			if got := strings.Contains(out, "does not show that the proxy obeys"); got != c.want {
				t.Errorf("%s: the report has the caveat: %v, want %v:\n%s", name, got, c.want, out)
			}
		}
	}
}

func resultOf(rule string, allowed bool, outcome Outcome) Result {
	r := Result{Request: Request{Service: "Service/shop/cart", Policy: rule, ExpectAllowed: allowed}, Outcome: outcome}
	r.MatchingAuthzPolicyName = policyOfRule(rule)
	return r
}

func featureResult(allowed bool) Result {
	r := Result{Request: Request{Feature: "paths", ExpectAllowed: allowed}, Outcome: OutcomeAsExpected}
	r.Protocol = protocolHTTP2
	return r
}

func TestCoverageRows(t *testing.T) {
	const agrees = OutcomeAsExpected
	const matrixService = "Service/shop/conformance-allow-paths"
	unmatched := func(rule string, outcome Outcome) Result {
		r := resultOf(rule, false, outcome)
		r.MatchingAuthzPolicyName = ""
		return r
	}
	provedFeature := []RuleResult{{Service: matrixService, Status: RulesProved, Rules: []string{"rule"}}}
	plan := &TestRequestPlan{WaypointGatewayName: "shop/waypoint"}
	for _, test := range []struct {
		name    string
		results []Result
		rules   []RuleResult
		omitted []OmittedRequests
		want    string // the name, LOADED, TRAFFIC, ALLOWED and DENIED of each row
		strict  int
	}{
		{
			name:    "DENY rule",
			results: []Result{resultOf("deny", false, agrees), resultOf("", true, agrees), resultOf("", true, agrees)},
			want:    "deny,,exercised,2,1;",
		},
		{
			name:    "DENY rule without an allowed request",
			results: []Result{resultOf("deny", false, agrees), resultOf("", true, OutcomeUnknown)},
			want:    "deny,,not checked,0,1;",
			strict:  2,
		},
		{
			name:    "ALLOW rule beside a DENY rule",
			results: []Result{resultOf("allow", true, agrees), resultOf("deny", false, agrees)},
			want:    "allow,,not checked,1,0;deny,,exercised,1,1;",
			strict:  2,
		},
		{
			name:    "ALLOW rule that a request missed",
			results: []Result{resultOf("allow", true, agrees), unmatched("", agrees), unmatched("other", agrees)},
			want:    "allow,,exercised,1,2;other,,not checked,0,0;",
			strict:  2,
		},
		{
			name:    "wrong decision beside right ones",
			results: []Result{resultOf("allow", true, agrees), unmatched("", agrees), unmatched("allow", OutcomeMismatch)},
			want:    "allow,,differs,1,1;",
			strict:  1,
		},
		{
			name: "rule on two ports",
			rules: []RuleResult{
				{Service: "s", Port: 1, Status: RulesNotChecked, Rules: []string{"a"}},
				{Service: "s", Port: 2, Status: RulesProved, Rules: []string{"a", "b"}, OtherRules: []string{"c"}},
			},
			want:   "a,not checked,not checked,0,0;b,proved,not checked,0,0;c,not checked,not checked,0,0;",
			strict: 2,
		},
		{name: "port without rules", rules: []RuleResult{{Service: "s", Status: RulesProved}}},
		{
			name:   "port without rules beside one that was not checked",
			rules:  []RuleResult{{Service: "s", Status: RulesProved}, {Service: "t", Status: RulesNotChecked}},
			strict: 2,
		},
		{name: "feature without requests", rules: provedFeature, want: "paths,proved,not checked,0,0;"},
		{
			name:    "feature",
			rules:   provedFeature,
			results: []Result{featureResult(true), featureResult(false)},
			want:    "paths,proved,exercised,1,1;protocol: HTTP/2,,exercised,1,1;",
		},
		{
			name:    "feature without a denial",
			rules:   provedFeature,
			results: []Result{featureResult(true)},
			want:    "paths,proved,not checked,1,0;protocol: HTTP/2,,not checked,1,0;",
			strict:  2,
		},
		{
			name:    "omitted feature",
			results: []Result{featureResult(true), featureResult(false)},
			omitted: []OmittedRequests{{Service: "Service/shop/conformance-allow-hosts"}, {Service: "Service/shop/conformance-other"}},
			want:    "hosts,,not checked,0,0;paths,,exercised,1,1;protocol: HTTP/2,,exercised,1,1;",
			strict:  2,
		},
	} {
		plan.OmittedRequests = test.omitted
		r := NewReport(Findings{Plan: plan, Results: test.results, Rules: test.rules})
		got := ""
		for _, row := range r.Coverage {
			got += fmt.Sprintf("%s,%s,%s,%d,%d;", row.Name, row.Rules, row.Traffic, row.Allowed, row.Denied)
		}
		if got != test.want || r.ExitCode(true) != test.strict {
			t.Errorf("%s: got %q and the exit code %d, want %q and %d", test.name, got, r.ExitCode(true), test.want, test.strict)
		}
	}
}

// reportOfEverything returns a report with one finding of each kind.
func reportOfEverything() *Report {
	var results []Result
	outcomes := []Outcome{OutcomeAsExpected, OutcomeMismatch, OutcomeFailed, OutcomeUnknown, OutcomeNotTried}
	for _, outcome := range outcomes {
		r := resultOf("shop/read rules[0]", true, outcome)
		r.ID = string(outcome)
		r.Explanation = "cause of " + string(outcome)
		results = append(results, r)
	}
	return NewReport(Findings{
		Plan:    &TestRequestPlan{OmittedRequests: []OmittedRequests{{Service: "omitted", Reason: "a reason", Count: 2}}},
		Results: results,
		Rules: []RuleResult{
			{Service: "a", Status: RulesProved, OtherRules: []string{"dry"}},
			{Service: "b", Status: RulesNotChecked, Reason: "a doubt"},
			{Service: "c", Status: RulesDiffer, Reason: "stale", Request: "GET", Replicas: []string{"w-0"}, Hint: "status"},
		},
		Policies: []PolicyResult{
			{Kind: kindPolicy, Name: "shop/read", Status: PolicyAttached},
			{Kind: kindAuthentication, Name: "shop/login", Status: PolicyNotEnforced, Reason: "no waypoint"},
		},
		SendErr: errors.New("no token"),
	})
}

func TestTextNamesEachFinding(t *testing.T) {
	text := strings.Join(strings.Fields(textOf(t, reportOfEverything())), " ")
	for _, want := range []string{
		"c: stale request: GET", "replicas: w-0 next: status", "--only differs", "--only failed",
		"Policies not enforced: RequestAuthentication shop/login: no waypoint",
		"Rules not checked: a: its dry-run", "b: a doubt",
		"Not sent: omitted: 2 requests, because a reason Service/shop/cart: 1 request, because cause of not tried",
		"Decision unknown: Service/shop/cart: 1 request, because cause of unknown",
		"1 proved, 1 different, 1 not checked 5 requests: 1 decided as configured, 1 decided differently, 1 failed",
		"could not be sent: no token Result: failed; 1 policy is not enforced",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the report is %q, want it to contain %q", text, want)
		}
	}
	for _, unwanted := range []string{"--only agrees", "--only unknown", "Policies not checked", "Outside the proof", "varied"} {
		if strings.Contains(text, unwanted) {
			t.Errorf("the report is %q, want it not to contain %q", text, unwanted)
		}
	}
}

func TestJUnitHasEachFinding(t *testing.T) {
	var out strings.Builder
	testutil.NoError(t, reportOfEverything().WriteJUnit(&out, false))
	var suite junitSuite
	testutil.NoError(t, xml.Unmarshal([]byte(out.String()), &suite))
	got := ""
	for _, c := range suite.Cases {
		switch {
		case c.Failure != nil:
			got += "F"
		case c.Error != nil:
			got += "E"
		case c.Skipped != nil:
			got += "S"
		default:
			got += "."
		}
	}
	// The cases are the requests, the ports, the sending, the policies and the rules.
	const want = ".FESS" + ".SF" + "E" + ".S" + "FS"
	if got != want {
		t.Errorf("the cases are %s, want %s:\n%s", got, want, &out)
	}
	totals := fmt.Sprint(suite.Tests, suite.Failures, suite.Errors, suite.Skipped)
	if want := fmt.Sprint(len(want), strings.Count(want, "F"), strings.Count(want, "E"), strings.Count(want, "S")); totals != want {
		t.Errorf("the totals are %s, want %s", totals, want)
	}
}

func TestUnsentRequestsLeaveCheckIncomplete(t *testing.T) {
	f := Findings{Plan: &TestRequestPlan{}, Rules: []RuleResult{{Status: RulesProved}}, SendErr: errors.New("no token")}
	if got := NewReport(f).ExitCode(false); got != 2 {
		t.Errorf("the exit code is %d, want 2", got)
	}
}

func TestTableListsPlan(t *testing.T) {
	p := mustPlan(t, Options{Paths: []string{"/healthz"}})
	var out strings.Builder
	testutil.NoError(t, p.WriteTable(&out))
	wanted := []string{"Not sent:", fmt.Sprintf("\n%d requests would be sent", len(p.Requests))}
	for _, r := range p.Requests {
		wanted = append(wanted, r.ID, r.Description)
	}
	for _, want := range wanted {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the table is\n%s\nwant it to contain %q", &out, want)
		}
	}
}
