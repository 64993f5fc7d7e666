package authzbench

import "testing"

// TestPolicyEnginesReturnSameDecisions verifies that all engines return the
// same decisions. Otherwise, comparing their speed would be meaningless.
func TestPolicyEnginesReturnSameDecisions(t *testing.T) {
	for name, make := range EngineConstructors {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, n := range []int{1, 300} {
				engine, err := make(GenerateRules(n))
				if err != nil {
					t.Fatal(err)
				}
				for r, want := range RequestsWithExpectedDecisions(n) {
					if got, err := engine.Decide(r); err != nil || got != want {
						t.Errorf("%d policies, %+v: allowed %v, %v; want %v", n, r, got, err, want)
					}
				}
			}
		})
	}
}

// TestMatchingPolicyIsEvaluatedLast verifies that the policy that allows
// LastPolicyRequest is the last one that Envoy evaluates.
func TestMatchingPolicyIsEvaluatedLast(t *testing.T) {
	o, err := newAuthzEngine(GenerateRules(300))
	if err != nil {
		t.Fatal(err)
	}
	engine := o.(*authzEngine)
	if allowed, _ := engine.Decide(LastPolicyRequest); !allowed {
		t.Fatal("Decide() denied the request, want it allowed")
	}
	if x := engine.policySet.Explain(&engine.request); !x.Policies[len(x.Policies)-1].Matched {
		t.Error("the last policy did not match, want it to decide")
	}
}
