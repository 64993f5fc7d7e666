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
	for _, l := range excludedTests {
		for _, name := range l.Tests {
			if !slices.Contains(tests, name) {
				t.Errorf("Istio has no %s", name)
			}
		}
	}
}
