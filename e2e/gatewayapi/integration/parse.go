package integration

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"sigs.k8s.io/yaml"
)

// These are the possible outcomes of a test. A test that started but did not
// finish has failed.
const (
	OutcomePass = "passes"
	OutcomeFail = "fails"
	OutcomeSkip = "skips" // Istio skipped the whole test
)

// TestOutputParser collects the outcomes of Istio's tests. It is an [io.Writer]
// for the standard output of the test run.
type TestOutputParser struct {
	// Prefix is added to each name, as in [ListTests].
	Prefix string

	outcomeByTest map[string]string // by name, including "TestX/subtest"
	partialLine   string            // the last line, until its newline arrives
}

// testStatusLine matches the lines of go test -v that start or finish a test or
// subtest.
var testStatusLine = regexp.MustCompile(`^\s*(?:=== RUN  |--- (PASS|FAIL|SKIP):) +(\S+)`)

// Write parses the next chunk of test output. It never returns an error.
func (op *TestOutputParser) Write(p []byte) (int, error) {
	if op.outcomeByTest == nil {
		op.outcomeByTest = map[string]string{}
	}
	lines := strings.Split(op.partialLine+string(p), "\n")
	op.partialLine = lines[len(lines)-1]
	for _, line := range lines[:len(lines)-1] {
		if found := testStatusLine.FindStringSubmatch(line); found != nil {
			op.outcomeByTest[op.Prefix+found[2]] = map[string]string{
				"PASS": OutcomePass, "SKIP": OutcomeSkip, "FAIL": OutcomeFail, "": OutcomeFail,
			}[found[1]]
		}
	}
	return len(p), nil
}

// OutcomesByTestName returns the outcome of each top-level test, and of each
// case of [TrafficTest] that ran. A test that passes although all of its subtests
// were skipped is reported as skipped, because Istio skips the cases that the
// mesh cannot run.
func (op *TestOutputParser) OutcomesByTestName() map[string]string {
	hasSubtests := map[string]bool{} // tests and subtests that have subtests
	for name := range op.outcomeByTest {
		for at, c := range name {
			if c == '/' {
				hasSubtests[name[:at]] = true
			}
		}
	}
	hasPassingLeaf := map[string]bool{} // top-level tests in which something passed
	for name, outcome := range op.outcomeByTest {
		if test, _, _ := strings.Cut(name, "/"); outcome == OutcomePass && !hasSubtests[name] {
			hasPassingLeaf[test] = true
		}
	}
	outcomes := map[string]string{}
	for name, outcome := range op.outcomeByTest {
		switch {
		case strings.HasPrefix(name, TrafficTest+"/") && !hasSubtests[name] && outcome != OutcomeSkip:
			outcomes[name] = outcome
		case strings.Contains(name, "/"):
		case outcome == OutcomePass && !hasPassingLeaf[name]:
			outcomes[name] = OutcomeSkip
		default:
			outcomes[name] = outcome
		}
	}
	return outcomes
}

// WriteOutcomes adds the outcome of each Istio test to a YAML file in dir,
// which [ReadOutcomes] can read. proxy is the name of the proxy that was
// tested.
func WriteOutcomes(dir, proxy string, outcomes map[string]string) error {
	all, err := ReadOutcomes(dir, proxy)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if all == nil {
		all = map[string]string{}
	}
	maps.Copy(all, outcomes)
	text, err := yaml.Marshal(all)
	if err != nil {
		return err
	}
	return os.WriteFile(outcomesPath(dir, proxy), text, 0o644)
}

// ReadOutcomes returns the test outcomes of proxy that [WriteOutcomes] saved in
// dir.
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
