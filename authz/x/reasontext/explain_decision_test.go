package reasontext_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

type fakeHeaders map[string]string

func (h fakeHeaders) Header(name string, i int) (string, bool) {
	v, ok := h[name]
	return v, ok && i == 0
}

func methodClause(m string) authz.Clause {
	return &authz.Header{Name: ":method", Pattern: authz.Exact(m)}
}
func pathClause(p authz.Pattern) authz.Clause {
	return &authz.Path{Pattern: p}
}
func newPolicy(name string, n int, clauses ...authz.Clause) authz.Policy {
	return authz.Policy{
		Name:        fmt.Sprintf("ns[shop]-policy[%s]-rule[%d]", name, n),
		Permissions: []authz.Clause{authz.And(clauses)},
		Principals:  []authz.Clause{authz.Always{}},
	}
}

// TestExplainDeniedRequests verifies the explanation that is logged for a
// denied request.
func TestExplainDeniedRequests(t *testing.T) {
	request := &authz.Request{
		HTTP:      true,
		Method:    "POST",
		Path:      "/admin/users?q=1",
		Authority: "shop",
		Headers:   fakeHeaders{"authorization": "Bearer abc", "x-team": "red\nblue"},
	}
	team := func(v string) authz.Clause { return &authz.Header{Name: "x-team", Pattern: authz.Exact(v)} }
	var many []authz.Clause
	for i := range 50 {
		many = append(many, methodClause(fmt.Sprint("M", i)))
	}
	for _, c := range []struct {
		name     string
		action   authz.Action
		policies []authz.Policy
		clauses  int
		want     string
	}{
		{"a deny", authz.Deny, []authz.Policy{newPolicy("no-admin", 0, pathClause(authz.Prefix("/admin")))}, 100,
			`DENY policy shop/no-admin rules[0] matched: path is "/admin/users", which matches "/admin*"`},
		{"two clauses", authz.Deny, []authz.Policy{
			newPolicy("p", 3, methodClause("POST"), pathClause(authz.Prefix("/admin"))),
		}, 100,
			`DENY policy shop/p rules[3] matched: method is "POST"; path is "/admin/users", which matches "/admin*"`},
		{"what is not", authz.Deny, []authz.Policy{newPolicy("p", 0, &authz.Not{Clause: methodClause("GET")})}, 100,
			`DENY policy shop/p rules[0] matched: method is "POST", which is not "GET"`},
		{
			"everything", authz.Deny, []authz.Policy{newPolicy("all", 0, authz.Always{})}, 100,
			`DENY policy shop/all rules[0] matches every request`,
		},
		{"no allow", authz.Allow, []authz.Policy{newPolicy("read", 0, methodClause("GET"))}, 100,
			`no ALLOW policy matched: closest rule is shop/read rules[0]: method is "POST", expected "GET"`},
		{"the nearest", authz.Allow, []authz.Policy{
			newPolicy("a", 0, methodClause("GET"), pathClause(authz.Exact("/x"))),
			newPolicy("b", 1, pathClause(authz.Prefix("/admin")), methodClause("PUT")),
		}, 100,
			`no ALLOW policy matched (2 rules): closest is shop/b rules[1]: method is "POST", expected "PUT"`},
		{"as far as there was time", authz.Allow, []authz.Policy{
			newPolicy("a", 0, methodClause("GET"), pathClause(authz.Exact("/x"))),
			newPolicy("b", 1, pathClause(authz.Prefix("/admin")), methodClause("PUT")),
		}, 3,
			`no ALLOW policy matched (2 rules): closest of the first 1 is shop/a rules[0]: method is "POST", expected "GET"; path is "/admin/users", expected "/x"`},
		{
			"no time", authz.Allow, []authz.Policy{newPolicy("a", 0, methodClause("GET"))}, 0,
			`no ALLOW policy matched (1 rule)`,
		},
		{"no time, a match", authz.Deny, []authz.Policy{newPolicy("a", 0, methodClause("POST"))}, 0,
			`DENY policy shop/a rules[0] matched (the rule is too large to explain in the log)`},
		{"nothing can match", authz.Allow, nil, 100, `no ALLOW policy matched: no policy has a rule that can match`},
		{"a policy without rules", authz.Allow,
			[]authz.Policy{newPolicy("allow-nothing", 0, &authz.Not{Clause: authz.Always{}})}, 100,
			`no ALLOW policy matched: shop/allow-nothing denies by default, and no other ALLOW policy applies; if one should, check the policies with "waypoint authz lint"`},
		{"a long list", authz.Allow, []authz.Policy{newPolicy("m", 0, authz.Or(many))}, 100,
			`no ALLOW policy matched: closest rule is shop/m rules[0]: method is "POST", expected "M0" or "M1" or "M2" or 47 more`},
		{"a secret", authz.Allow, []authz.Policy{
			newPolicy("s", 0, &authz.Header{Name: "authorization", Pattern: authz.Exact("Bearer s3cret")}),
		}, 100,
			`no ALLOW policy matched: closest rule is shop/s rules[0]: header authorization is different from the rule's value`},
		{"a secret that is not there", authz.Allow, []authz.Policy{
			newPolicy("s", 0, &authz.Header{Name: "x-api-key", Pattern: authz.Exact("s3cret")}),
		}, 100,
			`no ALLOW policy matched: closest rule is shop/s rules[0]: header x-api-key is missing`},
		{"a line break", authz.Allow, []authz.Policy{newPolicy("s", 0, methodClause("a\nb"))}, 100,
			`no ALLOW policy matched: closest rule is shop/s rules[0]: method is "POST", expected "a\nb"`},
		{"another's name", authz.Deny, []authz.Policy{
			{
				Name:        "mine",
				Permissions: []authz.Clause{methodClause("POST")},
				Principals:  []authz.Clause{authz.Always{}},
			},
		}, 100,
			`DENY policy mine matched: method is "POST"`},
		{"a choice", authz.Allow, []authz.Policy{
			newPolicy("c", 0, authz.Or{authz.And{methodClause("GET"), pathClause(authz.Exact("/x"))}, team("red")}),
		}, 100,
			`no ALLOW policy matched: closest rule is shop/c rules[0]: header x-team is different from the rule's value (the rule's other from and to entries did not match either)`},
	} {
		t.Run(c.name, func(t *testing.T) {
			set, err := authz.Compile(c.action, c.policies)
			testutil.NoError(t, err)
			w := set.Why(request, c.clauses)
			if got := reasontext.Explain(w); got != c.want {
				t.Errorf("Explain() = %s\nwant %s", got, c.want)
			}
			if w.Spent > c.clauses {
				t.Errorf("Why() examined %d clauses, want at most %d", w.Spent, c.clauses)
			}
			if d := set.Decide(request); d != w.Decision {
				t.Errorf("Decide() = %v, want the explained decision %v", d, w.Decision)
			}
		})
	}
}

// TestExplanationLengthIsLimited verifies that an explanation stays short
// enough for a log line, however large the policies and the request are.
func TestExplanationLengthIsLimited(t *testing.T) {
	var policies []authz.Policy
	for i := range 500 {
		var all []authz.Clause
		for j := range 20 {
			all = append(all, &authz.Header{Name: fmt.Sprint("x-", j), Pattern: authz.Exact(strings.Repeat("v", 500))})
		}
		policies = append(policies, newPolicy("p", i, all...))
	}
	set, err := authz.Compile(authz.Allow, policies)
	testutil.NoError(t, err)
	h := fakeHeaders{}
	for j := range 20 {
		h[fmt.Sprint("x-", j)] = strings.Repeat("ü", 4000)
	}
	w := set.Why(&authz.Request{HTTP: true, Method: "GET", Path: "/", Headers: h}, 1000)
	if s := reasontext.Explain(w); len(s) > 2000 || w.Looked != 1000/21 {
		t.Errorf("Explain() = %d bytes about %d policies, want at most 2000 bytes and %v policies: %s",
			len(s), w.Looked, 1000/21, s)
	}
}
