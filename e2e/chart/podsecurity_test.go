package chart

import (
	"path/filepath"
	"testing"

	podsecurity "k8s.io/pod-security-admission/api"
	"k8s.io/pod-security-admission/policy"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestTypicalValuesMeetRestrictedStandard renders the Helm chart with each
// example values file in testdata/people. It verifies that the rendered objects
// are consistent with one another. It also verifies that the pods meet the
// "restricted" Pod Security Standard, which a namespace may enforce. The tests
// in e2e/lab apply the same values to a real API server.
func TestTypicalValuesMeetRestrictedStandard(t *testing.T) {
	files, err := filepath.Glob("testdata/people/*.yaml")
	if err != nil || len(files) < 20 {
		t.Fatalf("found %d value files (error: %v), want at least 20", len(files), err)
	}
	evaluator, err := policy.NewEvaluator(policy.DefaultChecks(), nil)
	testutil.NoError(t, err)
	restricted := podsecurity.LevelVersion{Level: podsecurity.LevelRestricted, Version: podsecurity.LatestVersion()}
	for _, file := range append(files, "") {
		t.Run(filepath.Base(file), func(t *testing.T) {
			values := ""
			if file != "" { // an empty name tests the defaults
				values = testutil.ReadFile(t, file)
			}
			_, objects := mustRender(t, values)
			checkObjectsConsistent(t, objects)
			for key, d := range objects.Deployments {
				result := policy.AggregateCheckResults(evaluator.EvaluatePod(restricted, &d.Spec.Template.ObjectMeta,
					&d.Spec.Template.Spec))
				if !result.Allowed {
					t.Errorf("%s violates the restricted Pod Security Standard: %s", key, result.ForbiddenDetail())
				}
			}
		})
	}
}
