package accesslog

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// operatorFixtureFile is the file that records the expected value of each
// access log format operator. A comment at its top describes the format.
const operatorFixtureFile = "testdata/operators.txt"

// A formatOperatorFixture is a format operator with its parameters, and the
// values that it logs for selected requests.
type formatOperatorFixture struct {
	format                 string            // such as "%REQ(:METHOD)%"
	nameOfOutputNormalizer string            // key of the normalizer for its values
	precedingCommentLines  []string          // preceding comments and blank lines
	envoyValueByRequest    map[string]string // Envoy's JSON value, by request name
	waypointValueByRequest map[string]string // only where gowaypoint differs
	differenceReason       []string          // comment that explains the difference
}

// logValueNormalizers holds, by name, the functions that mask the parts of a
// logged value that vary between runs. Each entry of [operatorFixtureFile]
// selects one by name.
var logValueNormalizers = map[string]func(string) string{
	"": func(v string) string { return v },
	// A number can have any length. On a busy machine, Envoy even logs negative
	// handshake durations.
	"number": regexpReplacer(`-?[0-9]+`, "0"),
	"digits": regexpReplacer(`[0-9]`, "0"), // keeps the number of digits
	// Dates also vary in AM or PM and in space-padded numbers. "Day" replaces
	// the names of both days and months.
	"date": regexpReplacer(`  [0-9]`, " 00", `[0-9]`, "0", `\b[A-Z][a-z]{2,8}`, "Day", `\bPM\b`, "AM"),
	"hex":  regexpReplacer(`[0-9a-f]`, "x"),
	// For "size", the caller subtracts the varying digits of
	// x-envoy-upstream-service-time.
	"size": func(v string) string { return v },
	// "packed" is like "size" for bytes sent downstream. In HTTP/2 it becomes
	// 0, because HPACK sizes depend on earlier requests.
	"packed": func(v string) string { return v },
	// "tunnel" becomes 0 for a CONNECT, which carries responses of varying
	// size.
	"tunnel": func(v string) string { return v },
	"some":   regexpReplacer(`(?s)".+"`, `"…"`),
}

func regexpReplacer(pairs ...string) func(string) string {
	return func(v string) string {
		for i := 0; i < len(pairs); i += 2 {
			v = regexp.MustCompile(pairs[i]).ReplaceAllString(v, pairs[i+1])
		}
		return v
	}
}

// goldenFileDefaultEntryKey marks the default entry in the golden file
// [operatorFixtureFile]. For each access log operator, that file lists request
// names and their expected output. The entry with this name applies to all
// requests that are not listed.
const goldenFileDefaultEntryKey = "others"

func readFixtures(t *testing.T) []*formatOperatorFixture {
	t.Helper()
	text := testutil.ReadFile(t, operatorFixtureFile)
	var all []*formatOperatorFixture
	var above []string
	for i, line := range strings.Split(strings.TrimSuffix(text, "\n"), "\n") {
		inner, isInner := strings.CutPrefix(line, "\t")
		switch {
		case isInner && len(all) == 0:
			t.Fatalf("%s:%d: a value without an operator", operatorFixtureFile, i+1)
		case isInner && strings.HasPrefix(inner, "#"):
			f := all[len(all)-1]
			f.differenceReason = append(f.differenceReason, inner)
		case isInner:
			f := all[len(all)-1]
			names, value, ok := strings.Cut(inner, ": ")
			into := f.envoyValueByRequest
			if rest, isOurs := strings.CutPrefix(names, "ours, "); isOurs {
				names = rest
				into = f.waypointValueByRequest
			}
			if !ok {
				t.Fatalf(`%s:%d: got line %q, want "requests: value"`, operatorFixtureFile, i+1, inner)
			}
			for name := range strings.SplitSeq(names, " ") {
				into[name] = value
			}
		case strings.HasPrefix(line, "%"):
			operator, class, _ := strings.Cut(line, "%  ")
			if class != "" {
				operator += "%"
			}
			if logValueNormalizers[class] == nil {
				t.Fatalf("%s:%d: unknown class %q", operatorFixtureFile, i+1, class)
			}
			all = append(all, &formatOperatorFixture{
				format:                 operator,
				nameOfOutputNormalizer: class,
				precedingCommentLines:  above,
				envoyValueByRequest:    map[string]string{},
				waypointValueByRequest: map[string]string{},
			})
			above = nil
		case line == "" || strings.HasPrefix(line, "#"):
			above = append(above, line)
		default:
			t.Fatalf("%s:%d: invalid line %q, want a comment, an operator or a value", operatorFixtureFile, i+1, line)
		}
	}
	return all
}

// expectedLogValues returns the values that Envoy and gowaypoint are expected
// to log for the named request.
func (f *formatOperatorFixture) expectedLogValues(request string) (envoyValue, waypointValue string) {
	envoyValue, ok := f.envoyValueByRequest[request]
	if !ok {
		envoyValue = f.envoyValueByRequest[goldenFileDefaultEntryKey]
	}
	if waypointValue, ok = f.waypointValueByRequest[request]; !ok {
		if waypointValue, ok = f.waypointValueByRequest[goldenFileDefaultEntryKey]; !ok {
			waypointValue = envoyValue
		}
	}
	return envoyValue, waypointValue
}

// writeFixtures rewrites [operatorFixtureFile] with the current values of all
// fixtures.
func writeFixtures(t *testing.T, all []*formatOperatorFixture, requests []string) {
	t.Helper()
	var b bytes.Buffer
	for _, f := range all {
		for _, line := range f.precedingCommentLines {
			b.WriteString(line + "\n")
		}
		b.WriteString(f.format)
		if f.nameOfOutputNormalizer != "" {
			b.WriteString("  " + f.nameOfOutputNormalizer)
		}
		b.WriteByte('\n')
		writeRequestsGroupedByValue(&b, "", f.envoyValueByRequest, requests)
		if len(f.waypointValueByRequest) > 0 {
			for _, line := range f.differenceReason {
				b.WriteString("\t" + line + "\n")
			}
			writeRequestsGroupedByValue(&b, "ours, ", f.waypointValueByRequest, requests)
		}
	}
	// The file is checked in.
	testutil.NoError(t, os.WriteFile(operatorFixtureFile, b.Bytes(), 0o644))
}

// writeRequestsGroupedByValue writes the golden file lines for one access log
// operator to b. The map values holds the operator's output for each request
// name. Requests with the same output share one line, in the form "name1 name2:
// output". For Envoy's most common output, [goldenFileDefaultEntryKey] replaces
// the list of names.
func writeRequestsGroupedByValue(b *bytes.Buffer, prefix string, values map[string]string, requests []string) {
	var order []string
	requestsByValue := map[string][]string{}
	for _, r := range requests {
		if v, ok := values[r]; ok {
			if requestsByValue[v] == nil {
				order = append(order, v)
			}
			requestsByValue[v] = append(requestsByValue[v], r)
		}
	}
	slices.SortStableFunc(order, func(v, w string) int { return len(requestsByValue[v]) - len(requestsByValue[w]) })
	for i, v := range order {
		names := strings.Join(requestsByValue[v], " ")
		if i == len(order)-1 && prefix == "" && len(requestsByValue[v]) > 1 {
			names = goldenFileDefaultEntryKey
		}
		fmt.Fprintf(b, "\t%s%s: %s\n", prefix, names, v)
	}
}

// operatorsWithoutFixture lists the access log operators that are not tested.
// They cannot occur in a configuration from istiod, because they need an Envoy
// extension that istiod does not enable.
var operatorsWithoutFixture = []string{"FILE_CONTENT", "SECRET"}

// TestEachOperatorHasAFixture verifies that every operator that the format
// compiler supports is used in a fixture.
func TestEachOperatorHasAFixture(t *testing.T) {
	covered := map[string]bool{}
	for _, f := range readFixtures(t) {
		covered[regexp.MustCompile(`^%([A-Z0-9_]+)`).FindStringSubmatch(f.format)[1]] = true
	}
	for _, name := range format.Operators() {
		if !covered[name] && !slices.Contains(operatorsWithoutFixture, name) {
			t.Errorf("%s has no fixture in %s: write %%%s%% there, and run the tests with -tags grpcnotrace,envoy -run "+
				"TestAccessLogsMatchEnvoy -record", name, operatorFixtureFile, name)
		}
	}
}
