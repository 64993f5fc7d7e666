package oracle_test

import (
	"fmt"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/gen"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/oracle"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestReferenceEvaluatorMatchesAuthz verifies that this package's reference
// evaluator agrees with package authz if all deviations from Envoy are enabled.
// It also verifies that each deviation changes at least one outcome. The test
// needs no Envoy.
func TestReferenceEvaluatorMatchesAuthz(t *testing.T) {
	changed := map[oracle.EnvoyDeviation]int{}
	for i := range uint64(3000) {
		g := gen.New(11, i)
		network := i%7 == 0
		p := g.RandomRBACPolicySet(network)
		if i%2 == 0 {
			var err error
			if p, err = g.RandomIstioPolicySet(network); err != nil {
				t.Fatal(err)
			}
		}
		compiled, err := p.Compile()
		testutil.NoError(t, err)
		var c *pair.ConnSettings
		if network {
			c = g.RandomConn(nil)
		} else {
			c = g.RandomConn(&pair.EnvoyListeners[g.IntN(len(pair.EnvoyListeners))])
		}
		for _, r := range g.RandomRequests(p, 10) {
			view, ok := r.ToAuthzRequest(c, 8080)
			if !ok {
				continue
			}
			ours, err := compiled.Decide(view, false)
			testutil.NoError(t, err)
			all := oracle.Decide(p, view, oracle.AllDeviations)
			if ours != all {
				t.Fatalf("stream %d: Decide() = %+v, want the oracle's %+v\n%s\n%v",
					i, ours, all, describeRequest(view, c), p.Filters)
			}
			for e := range oracle.EnvoyDeviationDescriptions {
				if oracle.Decide(p, view, oracle.AllDeviations&^e) != all {
					changed[e]++
				}
			}
		}
	}
	for e, name := range oracle.EnvoyDeviationDescriptions {
		if changed[e] == 0 {
			t.Errorf("no generated pair exercises the exception %s", name)
		}
	}
}

func describeRequest(v *authz.Request, c *pair.ConnSettings) string {
	return fmt.Sprintf("%s %s %q on %v", v.Method, v.Path, v.Authority, c)
}

// TestInlineHeadersMatchAuthz verifies that httpsyntax.OneLine returns true for
// every header in oracle.InlineHeaders. Both identify the headers whose
// repeated values Envoy joins into one line. InlineHeaders was obtained by
// probing a real Envoy. The lists are kept separate so that an error in one is
// not copied to the other.
func TestInlineHeadersMatchAuthz(t *testing.T) {
	for _, name := range oracle.InlineHeaders {
		if !httpsyntax.OneLine(name) {
			t.Errorf("httpsyntax.OneLine(%q) = false, want true", name)
		}
	}
	if httpsyntax.OneLine("cookie") {
		t.Error(`httpsyntax.OneLine("cookie") = true, want false`)
	}
	if httpsyntax.OneLine("x-a") {
		t.Error(`httpsyntax.OneLine("x-a") = true, want false`)
	}
	if !httpsyntax.OneLine("User-Agent") {
		t.Error(`httpsyntax.OneLine("User-Agent") = false, want true`)
	}
}
