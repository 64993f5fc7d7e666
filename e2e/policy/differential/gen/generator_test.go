package gen

import (
	"bytes"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const generatedSetCount = 400

// TestGeneratedPolicySetsCompile verifies that every randomly generated policy
// set compiles, and that the sets have at least one RBAC filter on average.
func TestGeneratedPolicySetsCompile(t *testing.T) {
	filters := 0
	for i := range uint64(generatedSetCount) {
		g := New(1, i)
		network := i%5 == 0
		p := g.RandomRBACPolicySet(network)
		if i%2 == 0 {
			var err error
			if p, err = g.RandomIstioPolicySet(network); err != nil {
				t.Fatalf("generating policy set %d: %v", i, err)
			}
		}
		if len(p.Filters) > pair.MaxRBACFilters || p.IsNetworkFilter != network {
			t.Errorf("set %d: %d filters, network %v, want at most %v filters and network %v",
				i, len(p.Filters), p.IsNetworkFilter, pair.MaxRBACFilters, network)
		}
		filters += len(p.Filters)
		if _, err := p.Compile(); err != nil {
			t.Errorf("compiling policy set %d: %v", i, err)
		}
	}
	if filters < generatedSetCount {
		t.Errorf("generated %d filters in %d sets, want at least one per set on average", filters, generatedSetCount)
	}
}

// TestSameSeedGeneratesSameCases verifies that the same seed generates the same
// policy sets and requests, so that a failed comparison can be reproduced.
func TestSameSeedGeneratesSameCases(t *testing.T) {
	for i := range uint64(50) {
		wire := func() []byte {
			g := New(3, i)
			p := g.RandomRBACPolicySet(false)
			var b []byte
			for _, r := range g.RandomRequests(p, 20) {
				b = r.AppendHTTP1(b, "0")
			}
			return b
		}
		if !bytes.Equal(wire(), wire()) {
			t.Errorf("seed 3, stream %d: two runs differ", i)
		}
	}
}

// TestRequestsAreWellFormed verifies that every generated request has valid
// HTTP/1.1 framing on the wire.
func TestRequestsAreWellFormed(t *testing.T) {
	head := regexp.MustCompile(`\A[^ \r\n]+ [^ \r\n]+ HTTP/1\.1\r\n(?:[a-zA-Z_-]+: [^\r\n]*\r\n)+\r\n\z`)
	repeated, odd := 0, 0
	for i := range uint64(generatedSetCount) {
		g := New(5, i)
		for _, r := range g.RandomRequests(g.RandomRBACPolicySet(false), 10) {
			wire := r.AppendHTTP1(nil, "7")
			if !head.Match(wire) {
				t.Fatalf("seed 5, stream %d: request = %q, want it well-formed", i, wire)
			}
			names := map[string]bool{}
			for _, l := range r.HeaderLines {
				if name := strings.ToLower(l.Name); names[name] {
					repeated++
				} else {
					names[name] = true
				}
			}
			if bytes.ContainsFunc(wire, func(c rune) bool { return c > 0x7f }) {
				odd++
			}
		}
	}
	if repeated < 100 || odd < 100 {
		t.Errorf("generated %d repeated headers and %d non-ASCII requests, want at least 100 of each", repeated, odd)
	}
}

// TestRequestsOftenMatchPolicies verifies that generated requests reuse the
// values in their policy set, so that policies match neither too rarely nor too
// often.
func TestRequestsOftenMatchPolicies(t *testing.T) {
	matched, total := 0, 0
	for i := range uint64(generatedSetCount) {
		g := New(9, i)
		p := g.RandomRBACPolicySet(false)
		compiled, err := p.Compile()
		testutil.NoError(t, err)
		for _, r := range g.RandomRequests(p, 10) {
			c := g.RandomConn(&pair.EnvoyListeners[g.IntN(len(pair.EnvoyListeners))])
			view, ok := r.ToAuthzRequest(c, 8080)
			if !ok {
				continue
			}
			total++
			a, err := compiled.Decide(view, true)
			testutil.NoError(t, err)
			for _, f := range a.OutcomePerFilter {
				if f.MatchedPolicy != "" || f.ShadowPolicy != "" {
					matched++
					break
				}
			}
		}
	}
	if matched < total/8 || matched > total*7/8 {
		t.Errorf("a policy matches in %d of %d pairs, want between 1/8 and 7/8", matched, total)
	}
}
