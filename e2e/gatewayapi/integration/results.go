package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"sigs.k8s.io/yaml"
)

// What becomes of a test. One that has begun and not ended has failed.
const (
	OutcomePass = "passes"
	OutcomeFail = "fails"
	OutcomeSkip = "skips" // all of it, by Istio's own decision
)

// Results are what a run of Istio's tests has printed about them. It is their standard output.
type Results struct {
	outcomes    map[string]string // by name, of cases too: TestX/case
	partialLine string            // a line that is not complete yet
}

// ends are the lines of go test -v that begin and end a test or a case of it.
var testStatusLine = regexp.MustCompile(`^\s*(?:=== RUN  |--- (PASS|FAIL|SKIP):) +(\S+)`)

// Write takes the next part of the output.
func (r *Results) Write(p []byte) (int, error) {
	if r.outcomes == nil {
		r.outcomes = map[string]string{}
	}
	lines := strings.Split(r.partialLine+string(p), "\n")
	r.partialLine = lines[len(lines)-1]
	for _, line := range lines[:len(lines)-1] {
		if found := testStatusLine.FindStringSubmatch(line); found != nil {
			r.outcomes[found[2]] = map[string]string{
				"PASS": OutcomePass, "SKIP": OutcomeSkip, "FAIL": OutcomeFail, "": OutcomeFail,
			}[found[1]]
		}
	}
	return len(p), nil
}

// Outcomes returns what became of each test. One that passes without a case that does is one that skips: Istio leaves out what the mesh lacks.
func (r *Results) Outcomes() map[string]string {
	hasSubtests := map[string]bool{} // tests and cases that have cases
	for name := range r.outcomes {
		for at, c := range name {
			if c == '/' {
				hasSubtests[name[:at]] = true
			}
		}
	}
	hasPassingLeaf := map[string]bool{} // tests of which something passes
	for name, outcome := range r.outcomes {
		if test, _, _ := strings.Cut(name, "/"); outcome == OutcomePass && !hasSubtests[name] {
			hasPassingLeaf[test] = true
		}
	}
	outcomes := map[string]string{}
	for name, outcome := range r.outcomes {
		switch {
		case strings.Contains(name, "/"):
		case outcome == OutcomePass && !hasPassingLeaf[name]:
			outcomes[name] = OutcomeSkip
		default:
			outcomes[name] = outcome
		}
	}
	return outcomes
}

// Write keeps a proxy's outcomes in a folder, for [Read].
func WriteOutcomes(dir, proxy string, outcomes map[string]string) error {
	text, err := yaml.Marshal(outcomes)
	if err != nil {
		return err
	}
	return os.WriteFile(outcomesPath(dir, proxy), text, 0o644) //nolint:gosec // for everybody
}

// Read returns a proxy's outcomes.
func ReadOutcomes(dir, proxy string) (outcomes map[string]string, err error) {
	text, err := os.ReadFile(outcomesPath(dir, proxy))
	if err != nil {
		return nil, err
	}
	if err := yaml.UnmarshalStrict(text, &outcomes); err != nil {
		return nil, fmt.Errorf("%s: %w", outcomesPath(dir, proxy), err)
	}
	return outcomes, nil
}

func outcomesPath(dir, proxy string) string { return filepath.Join(dir, "istio-"+proxy+".yaml") }
