package integration

import (
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/gatewayapi/images"
)

// TestExcludedTestsExist verifies that Istio still has every excluded test, so
// that the list is updated when a test is removed or renamed.
func TestExcludedTestsExist(t *testing.T) {
	dir, err := images.PathInIstioModule(t.Context(), IstioTestPackagePath)
	if err != nil {
		t.Fatal(err)
	}
	tests, err := ListTests(dir)
	if err != nil {
		t.Fatal(err)
	}
	listed := slices.Concat(twoClusterTests, sidecarTests, testsWithoutWaypointTraffic,
		[]string{TrafficTest, postQuantumTest})
	for _, l := range excludedTests {
		listed = append(listed, l.Tests...)
	}
	for _, name := range listed {
		if !slices.Contains(tests, name) {
			t.Errorf("Istio has no %s", name)
		}
	}
}
