package authz

import (
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestDecisionsForEachAction verifies the decision of each action for a
// matching and a non-matching request, and that Decisions lists the same two
// decisions.
func TestDecisionsForEachAction(t *testing.T) {
	const name = "a b\tc"
	for _, c := range []struct {
		action            Action
		match, miss       Decision
		matchIs, missedIs string
	}{
		{
			Allow, Decision{Allowed: true, Policy: name}, Decision{Details: "rbac_access_denied_matched_policy[none]"},
			"allowed by " + name, "denied: no ALLOW policy matched",
		},
		{
			Deny, Decision{Action: Deny, Policy: name, Details: "rbac_access_denied_matched_policy[a_b_c]"},
			Decision{Allowed: true, Action: Deny},
			"denied by " + name, "allowed: no DENY policy matched",
		},
		{
			Log, Decision{Allowed: true, Action: Log, Policy: name}, Decision{Allowed: true, Action: Log},
			"allowed, and marked for logging by " + name, "allowed: no DENY policy matched",
		},
	} {
		s := mustCompileSet(c.action, policyWithClauses(name, newHeaderEqualsOneClause("a")))
		if d := s.Decide(requestWithHeaders("a")); d != c.match || d.String() != c.matchIs {
			t.Errorf("%v: Decide() of a match = %#v (%s), want %#v (%v)", c.action, d, d, c.match, c.matchIs)
		}
		if d := s.Decide(requestWithHeaders()); d != c.miss || d.String() != c.missedIs {
			t.Errorf("%v: Decide() of a miss = %#v (%s), want %#v (%v)", c.action, d, d, c.miss, c.missedIs)
		}
		all := slices.Collect(s.Decisions())
		if want := []Decision{c.match, c.miss}; !slices.Equal(all, want) {
			t.Errorf("%v: Decisions() = %v, want %v", c.action, all, want)
		}
		if got := s.Action(); got != c.action {
			t.Errorf("%v: Action() = %v, want %v", c.action, got, c.action)
		}
		if got := s.Len(); got != 1 {
			t.Errorf("%v: Len() = %d, want 1", c.action, got)
		}
		for d := range s.Decisions() {
			if d != c.match {
				t.Errorf("%v: first decision = %v, want %v", c.action, d, c.match)
			}
			break
		}
	}
	if all := slices.Collect((*PolicySet)(nil).Decisions()); all != nil {
		t.Errorf("Decisions() of a nil set = %v, want none", all)
	}
}

// TestPolicyEvaluationOrder verifies that Compile orders policies by the bytes
// of their names, and that CompileOrdered keeps the given order.
func TestPolicyEvaluationOrder(t *testing.T) {
	d := mustCompileSet(Allow, policyWithClauses("rule[2]", Always{}),
		policyWithClauses("rule[10]", Always{})).Decide(requestWithHeaders())
	if d.Policy != "rule[10]" {
		t.Errorf("Decide() = %v, want rule[10], which sorts first", d)
	}
	s, err := CompileOrdered([]Rule{
		{Deny, policyWithClauses("z", newHeaderEqualsOneClause("a"))},
		{Allow, policyWithClauses("z", newHeaderEqualsOneClause("b"))},
		{Deny, policyWithClauses("a", newHeaderEqualsOneClause("b"))},
	})
	testutil.NoError(t, err)
	for want, headers := range map[string]fakeHeaders{
		// a deny only needs a possible match.
		"denied by z":                     {"a": {"0", "1"}, "b": {"1"}},
		"allowed by z":                    {"b": {"1"}},
		"denied by a":                     {"b": {"0", "1"}},
		"denied: no ALLOW policy matched": {},
	} {
		if got := s.Decide(&Request{HTTP: true, Headers: headers}).String(); got != want {
			t.Errorf("Decide(%v) = %s, want %s", headers, got, want)
		}
	}
}

// TestChainReportsCustomAuditAndDryRunResults verifies that a Verdict reports
// the first matching CUSTOM provider, the AUDIT match and both dry-run results
// in addition to the decision.
func TestChainReportsCustomAuditAndDryRunResults(t *testing.T) {
	set := func(a Action, name string) *PolicySet {
		return mustCompileSet(a, policyWithClauses(name, newHeaderEqualsOneClause("a")))
	}
	chain := Chain{
		{Shadow: set(Deny, "opa"), Provider: "opa"}, {Shadow: set(Deny, "login"), Provider: "login"},
		{Enforced: set(Log, "audit")},
		{Shadow: set(Deny, "dry deny")}, {Shadow: set(Allow, "dry allow"), Enforced: set(Allow, "allow")},
		{Shadow: set(Log, "dry audit")},
	}.Current()
	names := func(v Verdict) (all [4]string) {
		for i, d := range []*Decision{v.Custom, v.Audit, v.DryRunDeny, v.DryRunAllow} {
			if d != nil {
				all[i] = d.String()
			}
		}
		return all
	}
	v := chain.Decide(requestWithHeaders("a"))
	if want := "denied, unless the extension provider of opa allows it"; v.String() != want || v.Stage != 0 {
		t.Errorf("every stage matches: verdict = %q in stage %d, want %q in stage 0", v, v.Stage, want)
	}
	v = v.IfProviderAllows()
	wantNames := [4]string{
		"denied by opa", "allowed, and marked for logging by audit", "denied by dry deny", "allowed by dry allow",
	}
	if got := names(v); got != wantNames {
		t.Errorf("every stage matches: decisions = %q, want %q", got, wantNames)
	}
	if v.Stage != 4 {
		t.Errorf("every stage matches: Stage = %d, want 4", v.Stage)
	}
	const wantVerdict = "allowed by allow, provided that the extension provider of opa allows it"
	if got := v.String(); got != wantVerdict {
		t.Errorf("every stage matches: verdict = %q, want %q", got, wantVerdict)
	}
	v = chain.Decide(requestWithHeaders())
	wantNames = [4]string{2: "allowed: no DENY policy matched", 3: "denied: no ALLOW policy matched"}
	if got := names(v); got != wantNames {
		t.Errorf("no stage matches: decisions = %q, want %q", got, wantNames)
	}
	if v.Stage != 4 {
		t.Errorf("no stage matches: Stage = %d, want 4", v.Stage)
	}
	if v.Allowed {
		t.Error("no stage matches: Allowed = true, want false")
	}
	if v = Chain(nil).Decide(requestWithHeaders()); v != (Verdict{Decision: Decision{Allowed: true}, Stage: -1}) {
		t.Errorf("Decide() of an empty chain = %#v, want allowed at stage -1", v)
	}
}

// These types implement Clause and ValueTest by embedding an existing
// implementation, as another package could. Tests use them as examples of types
// that the evaluator does not support.
type (
	unsupportedEmbeddingClause    struct{ Always }
	unsupportedEmbeddingValueTest struct{ ValueNull }
)

// TestInvalidClausesAreRejected verifies that Compile and CompileOrdered reject
// an invalid clause at any position in a policy.
func TestInvalidClausesAreRejected(t *testing.T) {
	const (
		text        = "AddressText: unknown address kind, or Port set for an address other than the destination"
		certificate = "certificate: Names is invalid, or Host is set without Names = DNSNames and Joined = false"
	)
	for _, c := range []struct {
		clause Clause
		want   string
	}{
		{unsupportedEmbeddingClause{}, "unknown clause authz.unsupportedEmbeddingClause"},
		{&Header{Name: "X-A", Test: HeaderInRange + 1}, `header "X-A": the name is empty or the match type is unknown`},
		{&IP{DestinationIP + 1, netip.MustParsePrefix("10.0.0.0/8")}, "invalid address range"},
		{&AddressText{Of: DestinationIP + 1}, text},
		{&AddressText{Of: SourceIP, Port: true}, text},
		{&Certificate{Names: Subject + 1}, certificate},
		{&Certificate{Names: URINames, Host: "a"}, certificate},
		{&Certificate{Names: DNSNames, Host: "a", Joined: true}, certificate},
		{claimClause(ValueAnyOf{ValueNull{}, nil}), "metadata: value test is nil"},
		{claimClause(unsupportedEmbeddingValueTest{}), "metadata: unknown test authz.unsupportedEmbeddingValueTest"},
	} {
		want := `policy "p": permissions: ` + c.want
		for _, clause := range []Clause{c.clause, And{Always{}, c.clause}, Or{Always{}, c.clause}, &Not{c.clause}} {
			if _, err := Compile(Allow, []Policy{policyWithClauses("p", clause)}); err == nil || err.Error() != want {
				t.Errorf("Compile: %v, want %s", err, want)
			}
			_, err := CompileOrdered([]Rule{{Allow, policyWithClauses("p", clause)}})
			if err == nil || err.Error() != want {
				t.Errorf("CompileOrdered: %v, want %s", err, want)
			}
		}
	}
	_, err := CompileOrdered([]Rule{{Log + 1, policyWithClauses("p")}})
	if err == nil || err.Error() != `policy "p": unknown action 3` {
		t.Errorf("an unknown action: %v", err)
	}
}

// TestUnknownClauseFailsClosed verifies that a clause of an unknown type never
// matches in an ALLOW policy and always matches in a DENY policy.
func TestUnknownClauseFailsClosed(t *testing.T) {
	e := newTestEvaluation(requestWithHeaders())
	for _, c := range []Clause{unsupportedEmbeddingClause{}, claimClause(unsupportedEmbeddingValueTest{})} {
		if wanted := e.describeLeafClause(c).Wanted; !strings.HasPrefix(wanted, "a known ") {
			t.Errorf(`expected value of %T = %q, want the prefix "a known "`, c, wanted)
		}
		if e.matchClause(c, certainMatch) || !e.matchClause(c, possibleMatch) {
			t.Errorf("%T: certain and possible match = %v, %v, want false, true",
				c, e.matchClause(c, certainMatch), e.matchClause(c, possibleMatch))
		}
	}
}

// TestSimplifyFlattensNestedClauses verifies that simplify removes redundant
// nesting.
func TestSimplifyFlattensNestedClauses(t *testing.T) {
	a, b, always := &Path{Exact("/a")}, &Path{Exact("/b")}, Always{}
	for _, c := range []struct{ written, want Clause }{
		{Or{And{Or{a}}}, a},
		{And{}, always},
		{And{always, always}, always},
		{And{always, a}, a},
		{And{a, always, b}, And{a, b}},
		{Or{}, Or{}},
		{Or{a, always}, always},
		{Or{a, And{b}}, Or{a, b}},
		{&Not{And{a}}, &Not{a}},
	} {
		if got, err := simplifyClause(c.written); err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("simplifyClause(%#v) = %#v, %v, want %#v", c.written, got, err, c.want)
		}
	}
}

// TestCompileDeepCopiesClauses verifies that a set also copies the values that
// its clauses point to.
func TestCompileDeepCopiesClauses(t *testing.T) {
	name, text := Exact("a"), &ValueString{Exact("a")}
	ranges, claim := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}, claimClause(ValueAnyOf{text})
	s := mustCompileSet(Allow,
		policyWithClauses("p", &Authenticated{&name}, &FilterStateIP{Key: "k", Ranges: ranges}, claim))
	name = Exact("b")
	text.Pattern = Exact("b")
	ranges[0] = netip.Prefix{}
	claim.Path[0] = "other"
	r := requestWithClaim("a")
	r.Peer = &Peer{Subject: "a"}
	r.FilterState = fakeFilterState{"k": "10.0.0.1"}
	if x := s.Explain(&r); !x.Decision.Allowed {
		t.Errorf("Explain() after modifying the source clauses = %v, want allowed", x)
	}
}
