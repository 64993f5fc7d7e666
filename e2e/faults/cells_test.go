package faults

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A faultCase is one fault injection test, parsed from a row of the table in
// cells.md. It names the failing component, the moment of the failure (such as
// on connect or during the response) and the kind of failure. It also holds the
// result that the client must get, with a minimum and maximum time.
type faultCase struct {
	faultyPeerName, phaseAtFault, faultKind string
	wantClientResult                        string // the result that the client must see
	minElapsed, maxElapsed                  time.Duration
}

func (c faultCase) String() string {
	return c.faultyPeerName + ", " + c.phaseAtFault + ", " + c.faultKind
}

// immediateResponseThreshold is the longest delay that counts as immediate. It
// is shorter than any of the waypoint's timeouts.
const immediateResponseThreshold = 1500 * time.Millisecond

// readFaultMatrix parses the fault injection table in cells.md and returns the
// rows to test. Every combination of a peer, a time of failure and a kind of
// fault must appear exactly once, either as a row to test or in the table of
// omitted cases. Otherwise the test fails.
func readFaultMatrix(t *testing.T) (cells []faultCase) {
	t.Helper()
	text, err := os.ReadFile("cells.md")
	testutil.NoError(t, err)
	rowCounts := map[string]int{}
	for line := range strings.Lines(string(text)) {
		row := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		for i := range row {
			row[i] = strings.TrimSpace(row[i])
		}
		switch {
		case len(row) < 4 || strings.HasPrefix(row[0], "--") || row[0] == "Party":
		case len(row) == 4 && row[3] != "": // an omitted case with its reason
			for f := range strings.SplitSeq(row[2], ", ") {
				rowCounts[row[0]+": "+row[1]+": "+f]++
			}
		case len(row) == 5:
			c := faultCase{faultyPeerName: row[0], phaseAtFault: row[1], faultKind: row[2], wantClientResult: row[3]}
			c.minElapsed, c.maxElapsed, err = parseElapsedRange(row[4])
			if err != nil {
				t.Errorf("cells.md: %s: %v", c, err)
			}
			if faultSuitesByDependency[c.faultyPeerName].scenariosByFaultTiming[c.phaseAtFault] == nil {
				t.Errorf("cells.md: no scenario implements %s", c)
			}
			cells = append(cells, c)
			rowCounts[c.faultyPeerName+": "+c.phaseAtFault+": "+c.faultKind]++
		default:
			t.Errorf("cells.md: %d columns in %s", len(row), line)
		}
	}
	for partyName, all := range faultSuitesByDependency {
		for place := range all.scenariosByFaultTiming {
			for _, fault := range allFaults {
				if key := partyName + ": " + place + ": " + fault; rowCounts[key] != 1 {
					t.Errorf("cells.md has %d rows for %s, want one with the outcome or the reason for omitting it",
						rowCounts[key], key)
				}
			}
		}
	}
	return cells
}

// parseElapsedRange converts a time specification such as "immediately", "after
// 2 s" or "after 2 to 6 s" into a range that includes some tolerance.
func parseElapsedRange(text string) (from, to time.Duration, err error) {
	if text == "immediately" {
		return 0, immediateResponseThreshold, nil
	}
	words := strings.Fields(text)
	if len(words) < 3 || words[0] != "after" || words[len(words)-1] != "s" {
		return 0, 0, fmt.Errorf("invalid time %q, want a delay such as \"after 5 s\"", text)
	}
	var seconds []float64
	for _, w := range slices.DeleteFunc(words[1:len(words)-1], func(w string) bool { return w == "to" }) {
		n, err := strconv.ParseFloat(w, 64)
		if err != nil {
			return 0, 0, err
		}
		seconds = append(seconds, n)
	}
	in := func(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
	return in(seconds[0]) * 9 / 10, in(seconds[len(seconds)-1]) + immediateResponseThreshold, nil
}

// checkOutcome returns an error unless the client's outcome o has the result
// and the elapsed time that c expects. loadDelay is the extra time that is
// tolerated because other processes may have slowed the machine.
func (c faultCase) checkOutcome(o clientOutcome, loadDelay time.Duration) error {
	if o.statusCodeOrFailure != c.wantClientResult || o.elapsed < c.minElapsed || o.elapsed > c.maxElapsed+loadDelay {
		return fmt.Errorf("the client got %s after %s, want %s after %s to %s", o.statusCodeOrFailure,
			o.elapsed.Round(time.Millisecond), c.wantClientResult, c.minElapsed, c.maxElapsed)
	}
	return nil
}
