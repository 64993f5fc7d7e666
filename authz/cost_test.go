package authz

import (
	"fmt"
	"testing"
)

// The tests in this file verify that a request can make a decision about as
// slow as evaluating all policies, but not orders of magnitude slower.

// attributeLookupCounter implements Headers and FilterState, and counts the
// calls to each.
type attributeLookupCounter struct {
	fakeHeaders
	fakeFilterState
	headerReads, filterStateReads int
}

func (c *attributeLookupCounter) Header(name string, i int) (string, bool) {
	c.headerReads++
	return c.fakeHeaders.Header(name, i)
}

func (c *attributeLookupCounter) FilterState(key string) (string, bool) {
	c.filterStateReads++
	return c.fakeFilterState.FilterState(key)
}

func numberedHeaderLines(prefix string, n int) []string {
	var all []string
	for i := range n {
		all = append(all, fmt.Sprintf("%s%03d", prefix, i))
	}
	return all
}

// TestRepeatedHeaderIsReadOnce verifies that a header with a hundred lines is
// read once per request, not once for each policy that tests it.
func TestRepeatedHeaderIsReadOnce(t *testing.T) {
	const policies, lines = 1_000, 100
	var all []Policy
	for i := range policies {
		pattern := Contains(fmt.Sprint("z", i)) // cannot be indexed
		all = append(all, Policy{
			fmt.Sprint("p", i), []Clause{&Header{Name: "x-a", Pattern: pattern}}, []Clause{Always{}},
		})
	}
	for _, action := range []Action{Allow, Deny} {
		r := &attributeLookupCounter{fakeHeaders: fakeHeaders{"x-a": numberedHeaderLines("a", lines)}}
		mustCompileSet(action, all...).Decide(&Request{HTTP: true, Headers: r})
		if limit := 2*policies + 2*lines; r.headerReads > limit {
			t.Errorf("%v: lines are read %d times, want %d at most", action, r.headerReads, limit)
		}
	}
}

// TestRepeatedHeaderDoesNotMultiplyEvaluations verifies that policies are not
// evaluated once per header line when all lines lead to the same policies.
func TestRepeatedHeaderDoesNotMultiplyEvaluations(t *testing.T) {
	const policies, lines = 1_000, 100
	var values Or
	for _, line := range numberedHeaderLines("a", lines) {
		values = append(values, &Header{Name: "x-a", Pattern: Exact(line)})
	}
	for name, clause := range map[string]Clause{
		"one key": &Header{Name: "x-a", Pattern: Prefix("a")}, "a key for each line": values,
	} {
		var all []Policy
		for i := range policies {
			tried := &FilterStateIs{Key: "k", Pattern: Contains(fmt.Sprintf("z%03d", i))}
			all = append(all, Policy{fmt.Sprint("p", i), []Clause{And{tried, clause}}, []Clause{Always{}}})
		}
		for _, policy := range []Policy{{}, all[policies/2]} { // no policy matches, or one does
			r := &attributeLookupCounter{
				fakeHeaders:     fakeHeaders{"x-a": numberedHeaderLines("a", lines)},
				fakeFilterState: fakeFilterState{"k": "none"},
			}
			if policy.Name != "" {
				r.fakeFilterState["k"] = fmt.Sprintf("z%03d", policies/2)
			}
			d := mustCompileSet(Deny, all...).Decide(&Request{HTTP: true, Headers: r, FilterState: r})
			if d.Policy != policy.Name {
				t.Errorf("%s: decided by %q, want %q", name, d.Policy, policy.Name)
			}
			if limit := 3 * policies; r.filterStateReads > limit {
				t.Errorf("%s: %d policies caused %d reads, want at most %v", name, policies, r.filterStateReads, limit)
			}
		}
	}
}

// TestRepeatedHeadersDoNotCauseExponentialSearch verifies that a request with
// 12 headers of 10 values each is evaluated quickly. No policy matches the
// request's path. If the policy index did not limit its work, it would try all
// 10^12 combinations of header values to find that out.
func TestRepeatedHeadersDoNotCauseExponentialSearch(t *testing.T) {
	const headers, lines = 12, 10
	request := &Request{HTTP: true, Path: "/none", Headers: fakeHeaders{}}
	var shared And
	for i := range headers {
		name := fmt.Sprint("x-", i)
		request.Headers.(fakeHeaders)[name] = numberedHeaderLines("a", lines)
		var values Or
		for _, line := range numberedHeaderLines("a", lines) {
			values = append(values, &Header{Name: name, Pattern: Exact(line)})
		}
		shared = append(shared, values)
	}
	var all []Policy
	for i := range 100 {
		// The index looks up exact values first, so it tests the path last in
		// every combination.
		clauses := And{shared, &Path{Suffix("/q")}, &Path{Contains(fmt.Sprint(i))}}
		all = append(all, Policy{fmt.Sprint("p", i), []Clause{clauses}, []Clause{Always{}}})
	}
	s := mustCompileSet(Deny, all...)
	if d := s.Decide(request); !d.Allowed {
		t.Errorf("Decide() = %+v, want allowed", d)
	}
	request.Path = "/55/q"
	if d := s.Decide(request); d.Policy != "p5" {
		t.Errorf("Decide() = %+v, want policy p5", d)
	}
}

// BenchmarkExplainManyPrincipals measures Explain for a policy with many
// principals. The time and the output size should grow linearly with their
// number.
func BenchmarkExplainManyPrincipals(b *testing.B) {
	for _, n := range []int{1_000, 10_000, 100_000} {
		var principals []Clause
		for i := range n {
			principals = append(principals, &FilterStateIs{
				PeerPrincipal, Exact(fmt.Sprint("spiffe://cluster.local/ns/shop/sa/", i)),
			})
		}
		s := mustCompileSet(Allow, Policy{"p", []Clause{Always{}}, principals})
		r := &Request{FilterState: fakeFilterState{PeerPrincipal: "spiffe://cluster.local/ns/shop/sa/x"}}
		b.Run(fmt.Sprint("principals-", n), func(b *testing.B) {
			for b.Loop() {
				s.Explain(r)
			}
		})
	}
}

func BenchmarkRepeatedHeaders(b *testing.B) {
	var all []Policy
	for i := range 10_000 {
		clauses := And{
			&Header{Name: "x-a", Pattern: Prefix("a")}, &Header{Name: "x-b", Pattern: Contains(fmt.Sprint("z", i))},
		}
		all = append(all, Policy{fmt.Sprintf("p%04d", i), []Clause{clauses}, []Clause{Always{}}})
	}
	s := mustCompileSet(Deny, all...)
	for _, lines := range []int{1, 10, 50} {
		r := &Request{
			HTTP: true,
			Headers: fakeHeaders{
				"x-a": numberedHeaderLines("a", lines), "x-b": numberedHeaderLines("b", lines),
			},
		}
		b.Run(fmt.Sprint("lines-", lines), func(b *testing.B) {
			for b.Loop() {
				s.Decide(r)
			}
		})
	}
}
