package integration

import (
	"io"
	"maps"
	"strings"
	"testing"
	"testing/iotest"
)

func TestOutputParserReportsOutcomes(t *testing.T) {
	output := `=== RUN   TestStripIstioExtensions
    istio.go:1: a line
--- PASS: TestStripIstioExtensions (0.01s)
=== RUN   TestCases
=== RUN   TestCases/a
=== RUN   TestCases/a/b
--- PASS: TestCases (0.02s)
    --- PASS: TestCases/a (0.02s)
        --- SKIP: TestCases/a/b (0.00s)
    --- PASS: TestCases/c (0.02s)
=== RUN   TestNothing
--- PASS: TestNothing (0.02s)
    --- PASS: TestNothing/a (0.02s)
        --- SKIP: TestNothing/a/b (0.00s)
--- SKIP: TestSkipped (0.00s)
--- FAIL: TestBad (0.00s)
    --- PASS: TestBad/a (0.00s)
--- FAIL: TestTraffic (0.02s)
    --- FAIL: TestTraffic/a (0.02s)
        --- PASS: TestTraffic/a/b (0.00s)
        --- FAIL: TestTraffic/a/c (0.00s)
        --- SKIP: TestTraffic/a/d (0.00s)
=== RUN   TestCutShort
panic: a sidecar was wanted
`
	want := map[string]string{
		"TestStripIstioExtensions": OutcomePass, "TestCases": OutcomePass, "TestNothing": OutcomeSkip,
		"TestSkipped": OutcomeSkip, "TestBad": OutcomeFail, "TestCutShort": OutcomeFail,
		"TestTraffic": OutcomeFail, "TestTraffic/a/b": OutcomePass, "TestTraffic/a/c": OutcomeFail,
	}
	var op TestOutputParser
	if _, err := io.Copy(&op, iotest.HalfReader(strings.NewReader(output))); err != nil {
		t.Fatal(err)
	}
	if got := op.OutcomesByTestName(); !maps.Equal(got, want) {
		t.Errorf("OutcomesByTestName() = %v, want %v", got, want)
	}
}
