package authz

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestDenialExplanationNamesClosestPolicy verifies that Why explains a denial
// by the policy that was closest to matching, regardless of its position in the
// set.
func TestDenialExplanationNamesClosestPolicy(t *testing.T) {
	is := func(name string) Clause { return &Header{Name: name, Pattern: Exact("yes")} }
	policy := func(name string, clauses ...Clause) Policy {
		return Policy{Name: name, Permissions: []Clause{And(clauses)}, Principals: []Clause{Always{}}}
	}
	s := mustCompileSet(Allow, policy("a", is("x-a"), is("x-b"), is("x-c")), policy("b", is("x-a")),
		policy("c", is("x-a"), is("x-b")), policy("d", is("x-d")))
	r := &Request{HTTP: true, Method: "GET", Path: "/", Headers: fakeHeaders{}}
	w := s.Why(r, 1000)
	if w.Policy.Policy != "b" {
		t.Errorf(`no match: policy = %q, want "b"`, w.Policy.Policy)
	}
	if w.Looked != 4 {
		t.Errorf("no match: Looked = %d, want 4", w.Looked)
	}
	if w.Policies != 4 {
		t.Errorf("no match: Policies = %d, want 4", w.Policies)
	}
	if len(w.Policy.Reasons) != 1 {
		t.Errorf("no match: reasons = %v, want one", w.Policy.Reasons)
	}
	w = s.Why(r, 4)
	if w.Policy.Policy != "a" {
		t.Errorf(`budget of 4: policy = %q, want "a"`, w.Policy.Policy)
	}
	if w.Looked != 1 {
		t.Errorf("budget of 4: Looked = %d, want 1", w.Looked)
	}
	if w.Spent > 4 {
		t.Errorf("budget of 4: Spent = %d, want at most 4", w.Spent)
	}
	r.Headers = fakeHeaders{"x-d": {"yes"}}
	w = s.Why(r, 1000)
	if w.Policy.Policy != "d" {
		t.Errorf(`with x-d: policy = %q, want "d"`, w.Policy.Policy)
	}
	if !w.Policy.Matched {
		t.Error("with x-d: Policy.Matched = false, want true")
	}
	if !w.Decision.Allowed {
		t.Error("with x-d: Decision.Allowed = false, want true")
	}
}

func TestExplanationStartsWithDecision(t *testing.T) {
	get := Policy{
		Name:        "get",
		Permissions: []Clause{&Header{Name: ":method", Pattern: Exact("GET")}},
		Principals:  []Clause{Always{}},
	}
	allow, deny := mustCompileSet(Allow, get), mustCompileSet(Deny, get)
	for _, c := range []struct {
		chain     Chain
		get, post string
	}{
		{nil, "ALLOW: no ALLOW or DENY policy applies", "ALLOW: no ALLOW or DENY policy applies"},
		{Chain{{Shadow: deny}}, "ALLOW: no ALLOW or DENY policy applies", "ALLOW: no ALLOW or DENY policy applies"},
		{Chain{{Enforced: allow}}, "ALLOW: policy get matches", "DENY: the only ALLOW rule does not match"},
		{Chain{{Enforced: deny}}, "DENY: policy get matches", "ALLOW: no DENY policy matches, and there is no ALLOW policy"},
		{
			Chain{{Shadow: deny, Provider: "opa"}, {Enforced: allow}},
			"DENY: CUSTOM policy get matches, and its provider has not allowed the request", "DENY: the only ALLOW rule does not match",
		},
	} {
		for method, want := range map[string]string{"GET": c.get, "POST": c.post} {
			first, _, _ := strings.Cut(c.chain.Explain(&Request{HTTP: true, Method: method, Path: "/"}).String(), "\n")
			if first != want {
				t.Errorf("%s: first line of the explanation = %q, want %q", method, first, want)
			}
			formatted := c.chain.Decide(&Request{HTTP: true, Method: method, Path: "/"}).String()
			mentionsProvider := strings.Contains(formatted, "extension provider")
			if mentionsProvider != strings.Contains(want, "provider") ||
				strings.HasPrefix(formatted, "allowed") != strings.HasPrefix(want, "ALLOW") {
				t.Errorf("%s: explanation = %q, want it to agree with %q", method, formatted, want)
			}
		}
	}
}

// TestReasonFormatting verifies the text that explains why a policy did not
// match. If the policy expects the string "true" and the claim is a boolean,
// the text must show "true (a boolean)". If an Or clause has only one operand,
// its reasons must appear as a plain list, not as a choice.
func TestReasonFormatting(t *testing.T) {
	claim := func(v ValueTest) Clause { return &MetadataIs{Filter: "f", Path: []string{"k"}, Value: v} }
	text := func(s string) ValueTest { return &ValueString{Exact(s)} }
	header := func(name string) Clause { return &Header{Name: name, Pattern: Exact("1")} }
	for _, c := range []struct {
		clause Clause
		value  any
		want   string
	}{
		{claim(text("true")), true, `true (a boolean)`},
		{claim(ValueBool(false)), true, `true`},
		{claim(text("b")), "a", `"a"`},
		{
			Or{And{header("x-a"), header("x-b")}}, "",
			`header x-a is none, expected "1"; header x-b is none, expected "1"`,
		},
		{
			Or{And{header("x-a"), header("x-b")}, header("x-c")}, "",
			`one of (header x-c is none, expected "1") or (header x-a is none, expected "1", header x-b is none, expected "1")`,
		},
	} {
		s, err := structpb.NewStruct(map[string]any{"k": c.value})
		testutil.NoError(t, err)
		x := mustCompileSet(Allow, Policy{"p", []Clause{c.clause}, []Clause{Always{}}}).Explain(&Request{
			HTTP:     true,
			Path:     "/",
			Headers:  fakeHeaders{},
			Metadata: fixedMetadata{s},
		})
		var got []string
		for _, r := range x.Policies[0].Reasons {
			if r.AnyOf == nil && c.value != "" {
				got = append(got, r.Got)
			} else {
				got = append(got, r.String())
			}
		}
		if formatted := strings.Join(got, "; "); formatted != c.want {
			t.Errorf("%+v of %v: %s, want %s", c.clause, c.value, formatted, c.want)
		}
	}
}

// TestShortExplanationLimitsClausesExamined verifies that PolicySet.Why
// examines no more clauses than its maxClauses argument allows. Nested clauses
// count toward the limit. A policy that would exceed the limit must not be
// examined at all.
func TestShortExplanationLimitsClausesExamined(t *testing.T) {
	many := newOrOfHeaderClauses(minIndexedOperands)
	for name, c := range map[string]struct {
		clause  Clause
		clauses int // including the principal clause
	}{
		"one":                 {newHeaderEqualsOneClause("a"), 2},
		"And":                 {And{newHeaderEqualsOneClause("a"), newHeaderEqualsOneClause("b")}, 3},
		"Or":                  {Or{newHeaderEqualsOneClause("a"), newHeaderEqualsOneClause("b")}, 3},
		"an Or with an index": {many, minIndexedOperands + 1},
		"Not":                 {&Not{And{newHeaderEqualsOneClause("a"), newHeaderEqualsOneClause("b")}}, 3},
	} {
		s := mustCompileSet(Allow, policyWithClauses("p", c.clause))
		for _, r := range []*Request{requestWithHeaders(), requestWithHeaders("a", "b", "0")} {
			d := s.Decide(r)
			full := s.Explain(r).Policies[0]
			w := s.Why(r, c.clauses)
			if w.Decision != d {
				t.Errorf("%s, exact budget: Decision = %v, want %v", name, w.Decision, d)
			}
			if w.Spent != c.clauses {
				t.Errorf("%s, exact budget: Spent = %d, want %d", name, w.Spent, c.clauses)
			}
			if w.Looked != 1 {
				t.Errorf("%s, exact budget: Looked = %d, want 1", name, w.Looked)
			}
			if w.Policies != 1 {
				t.Errorf("%s, exact budget: Policies = %d, want 1", name, w.Policies)
			}
			if !reflect.DeepEqual(w.Policy, full) {
				t.Errorf("%s, exact budget: Policy = %+v, want %+v", name, w.Policy, full)
			}
			want := Why{Decision: d, Policies: 1}
			if d.Allowed { // the deciding policy is still named
				want.Policy = PolicyExplanation{Policy: "p", Matched: true}
				want.Looked = 1
			}
			for _, clauses := range []int{0, c.clauses - 1} {
				if w := s.Why(r, clauses); !reflect.DeepEqual(w, want) {
					t.Errorf("%s: Why() with a budget of %d clauses = %+v, want %+v", name, clauses, w, want)
				}
			}
		}
	}
	s := mustCompileSet(Allow, policyWithClauses("a", newHeaderEqualsOneClause("a")), policyWithClauses("b", many),
		policyWithClauses("c", newHeaderEqualsOneClause("c")))
	if w := s.Why(requestWithHeaders(), 6); w.Looked != 1 || w.Spent != 2 {
		t.Errorf("Why() = %+v, want it to stop after the oversized policy, with Looked 1 and Spent 2", w)
	}
	if w := s.Why(requestWithHeaders(), minIndexedOperands+2); w.Looked != 1 {
		t.Errorf("Why() = %+v, want the budget shared between policies, with Looked 1", w)
	}
	w := (*PolicySet)(nil).Why(requestWithHeaders(), 1)
	if !reflect.DeepEqual(w, Why{Decision: Decision{Allowed: true}}) {
		t.Errorf("Why() on a nil set = %+v, want allowed", w)
	}
}

// TestShortExplanationTruncatesExpectedValueList verifies that PolicySet.Why
// shortens five or more expected values to the form `"0" or "1" or "2" or 2
// more`. Four values must be printed in full, and PolicySet.Explain must never
// shorten the list.
func TestShortExplanationTruncatesExpectedValueList(t *testing.T) {
	for n, want := range map[int]string{
		2: `"0" or "1"`,
		4: `"0" or "1" or "2" or "3"`,
		5: `"0" or "1" or "2" or 2 more`,
	} {
		var methods Or
		for i := range n {
			methods = append(methods, &Header{Name: ":method", Pattern: Exact(fmt.Sprint(i))})
		}
		s := mustCompileSet(Allow, policyWithClauses("p", methods))
		if got := s.Why(requestWithHeaders(), 100).Policy.Reasons[0].Wanted; got != want {
			t.Errorf("Why: %s, want %s", got, want)
		}
		if got := s.Explain(requestWithHeaders()).Policies[0].Reasons[0].Wanted; strings.Count(got, `"`) != 2*n {
			t.Errorf("Explain: %s, want all %d", got, n)
		}
	}
}
