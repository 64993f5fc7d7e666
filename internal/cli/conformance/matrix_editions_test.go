package conformance

import (
	"crypto/sha256"
	"encoding/xml"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// firstEdition removes the objects of later cases from the manifests in text.
func firstEdition(text string) string {
	var names []string
	for _, c := range matrixCases("shop") {
		if c.Edition > 0 {
			names = append(names, c.Name)
		}
	}
	later := regexp.MustCompile(`(?m)^  name: conformance-(` + strings.Join(names, "|") + `)(-\d+)?$`)
	return strings.Join(slices.DeleteFunc(strings.Split(text, "---\n"), later.MatchString), "---\n")
}

// The requests of a case are sent to whichever objects the user has installed. The
// digests are those of the first edition as it was released, up to its Deployment.
func TestFirstEditionOfMatrixIsUnchanged(t *testing.T) {
	for version, want := range map[istio.Version]string{
		istio.V124: "d9bd411a002f904c5afdfbb26e5d58575bc3e16ffec30579d38f5242ff62588b",
		istio.V132: "3fc31560fd5cd3f961aad0defc6c9c3514fbcbb6ccb51e2f1a47e78aa77b1da6",
	} {
		text, _, _ := strings.Cut(firstEdition(GenerateManifestsFor("shop", "waypoint", version)), "apiVersion: apps/v1")
		if got := fmt.Sprintf("%x", sha256.Sum256([]byte(text))); got != want {
			t.Errorf("the first edition for Istio %s has the digest %s, want %s; put changes into a case of a new edition", version, got, want)
		}
	}
}

func TestEarlierEditionOfMatrixPasses(t *testing.T) {
	const advice = `apply the output of "waypoint conformance matrix" again`
	current := installedMatrix(istio.Newest)
	for name, test := range map[string]struct {
		installed  string
		wantCode   int
		wantAdvice bool
	}{
		"first edition": {firstEdition(current), 0, true},
		// Unlike an earlier edition, a part of the current one leaves a gap.
		"current edition without a feature": {strings.ReplaceAll(current, "conformance-default-action", "other"), 2, false},
	} {
		_, plan := planFor(t, test.installed, Options{ProbeServices: []string{"Service/shop/conformance-*"}})
		var results []Result
		for _, r := range plan.Requests {
			results = append(results, Result{Request: r, Outcome: OutcomeAsExpected})
		}
		report := NewReport(Findings{Plan: plan, Results: results, SendsRequests: true})
		text := textOf(t, report)
		if code := report.ExitCode(true); code != test.wantCode {
			t.Errorf("%s: the exit code with --strict is %d, want %d:\n%s", name, code, test.wantCode, text)
		}
		if got := strings.Contains(text, advice); got != test.wantAdvice {
			t.Errorf("%s: the report advises applying the matrix again: %t, want %t:\n%s", name, got, test.wantAdvice, text)
		}
		var junit strings.Builder
		testutil.NoError(t, report.WriteJUnit(&junit))
		var suite junitSuite
		testutil.NoError(t, xml.Unmarshal([]byte(junit.String()), &suite))
		if got := strings.Contains(suite.Output, advice); got != test.wantAdvice {
			t.Errorf("%s: the JUnit report advises applying the matrix again: %t, want %t", name, got, test.wantAdvice)
		}
	}
}
