package integration

import (
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/gatewayapi/images"
)

// What is left out is there: a test that has gone or has another name must not stay on the list, and its successor off it.
func TestExcludedTestsExist(t *testing.T) {
	dir, err := images.IstioPath(t.Context(), SuitePath)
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
