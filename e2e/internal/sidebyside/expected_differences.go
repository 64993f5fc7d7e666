package sidebyside

import (
	"fmt"
	"os"
	"path"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// ExpectedDifferences is a list of expected differences from Envoy. It is read
// from a file in which each entry follows a comment with its reason:
//
//	# The reason applies to all entries up to the next empty line.
//	case | key | Envoy's value | gowaypoint's value
//
// The case and key are [path.Match] patterns. The value "*" matches any value.
type ExpectedDifferences struct {
	filePath string
	entries  []*expectedDifferenceFromEnvoy
}

type expectedDifferenceFromEnvoy struct {
	sourceLine, casePattern, keyPattern, envoyValue, waypointValue string
	wasObserved                                                    bool
}

// ReadExpectedDifferences reads a file in the format described at
// [ExpectedDifferences].
func ReadExpectedDifferences(t testing.TB, file string) *ExpectedDifferences {
	t.Helper()
	text, err := os.ReadFile(file)
	testutil.NoError(t, err)
	all, reason := &ExpectedDifferences{filePath: file}, false
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSuffix(line, "\n")
		fields := strings.Split(line, " | ")
		switch {
		case strings.HasPrefix(line, "#"):
			reason = true
		case line == "":
			reason = false
		case len(fields) != 4 || !reason:
			t.Fatalf("%s: invalid line %q, want CASE | PROPERTY | ENVOY | GOWAYPOINT below a reason", file, line)
		default:
			all.entries = append(all.entries,
				&expectedDifferenceFromEnvoy{line, fields[0], fields[1], fields[2], fields[3], false})
		}
	}
	return all
}

// MarkSeenIfExpected reports whether the given difference between Envoy and
// gowaypoint is an expected one. It marks the matching entries as seen, for
// [ExpectedDifferences.CheckAllSeen].
func (d *ExpectedDifferences) MarkSeenIfExpected(caseName, key, envoyValue, waypointValue string) bool {
	found := false
	for _, l := range d.entries {
		w, err1 := path.Match(l.casePattern, caseName)
		v, err2 := path.Match(l.keyPattern, key)
		if err1 != nil || err2 != nil {
			panic(fmt.Sprint(d.filePath, ": ", l.sourceLine))
		}
		if w && v && (l.envoyValue == "*" || l.envoyValue == envoyValue) &&
			(l.waypointValue == "*" || l.waypointValue == waypointValue) {
			l.wasObserved = true
			found = true
		}
	}
	return found
}

// CheckAllSeen fails the test if a listed difference was never observed.
func (d *ExpectedDifferences) CheckAllSeen(t testing.TB) {
	t.Helper()
	for _, l := range d.entries {
		if !l.wasObserved {
			t.Errorf("%s lists a difference that no longer occurs: %s", d.filePath, l.sourceLine)
		}
	}
}
