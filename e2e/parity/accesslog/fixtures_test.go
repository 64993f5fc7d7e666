package accesslog

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// operatorFile has a fixture for each operator; how to read it is said at its top.
const operatorFile = "testdata/operators.txt"

// fixture is one operator with its parameters, and what it prints for the requests that are shown.
type operatorFixture struct {
	format         string            // "%REQ(:METHOD)%"
	class          string            // what is neutralised in its values: a key of classes, or ""
	leadingLines   []string          // comments and blank lines above it
	envoyValues    map[string]string // what Envoy logs in JSON, by request
	waypointValues map[string]string // what we log, where that is something else
	reason         []string          // the reason, a comment
}

// classes replace what differs from run to run.
var normalizers = map[string]func(string) string{
	"":       func(v string) string { return v },
	"number": regexpReplacer(`-?[0-9]+`, "0"), // of unknown size; on a busy machine Envoy logs handshakes that took less than nothing
	"digits": regexpReplacer(`[0-9]`, "0"),    // as many as there are
	// Also in the afternoon, and with blanks before small numbers; "Day" is the name of a month, too.
	"date":   regexpReplacer(`  [0-9]`, " 00", `[0-9]`, "0", `\b[A-Z][a-z]{2,8}`, "Day", `\bPM\b`, "AM"),
	"hex":    regexpReplacer(`[0-9a-f]`, "x"),
	"size":   func(v string) string { return v }, // less the digits of x-envoy-upstream-service-time
	"packed": func(v string) string { return v }, // likewise of what the client is sent; of HTTP/2 0, since HPACK depends on what went before
	"tunnel": func(v string) string { return v }, // 0 of a CONNECT, which carries answers of different sizes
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

// others is, in a fixture, every request that is not named.
const defaultRequestKey = "others"

func readFixtures(t *testing.T) []*operatorFixture {
	t.Helper()
	text, err := os.ReadFile(operatorFile)
	if err != nil {
		t.Fatal(err)
	}
	var all []*operatorFixture
	var above []string
	for i, line := range strings.Split(strings.TrimSuffix(string(text), "\n"), "\n") {
		inner, isInner := strings.CutPrefix(line, "\t")
		switch {
		case isInner && len(all) == 0:
			t.Fatalf("%s:%d: a value without an operator", operatorFile, i+1)
		case isInner && strings.HasPrefix(inner, "#"):
			f := all[len(all)-1]
			f.reason = append(f.reason, inner)
		case isInner:
			f := all[len(all)-1]
			names, value, ok := strings.Cut(inner, ": ")
			into := f.envoyValues
			if rest, isOurs := strings.CutPrefix(names, "ours, "); isOurs {
				names, into = rest, f.waypointValues
			}
			if !ok {
				t.Fatalf("%s:%d: %q is not “requests: value”", operatorFile, i+1, inner)
			}
			for name := range strings.SplitSeq(names, " ") {
				into[name] = value
			}
		case strings.HasPrefix(line, "%"):
			operator, class, _ := strings.Cut(line, "%  ")
			if class != "" {
				operator += "%"
			}
			if normalizers[class] == nil {
				t.Fatalf("%s:%d: there is no class %q", operatorFile, i+1, class)
			}
			all = append(all, &operatorFixture{
				format: operator, class: class, leadingLines: above, envoyValues: map[string]string{},
				waypointValues: map[string]string{},
			})
			above = nil
		case line == "" || strings.HasPrefix(line, "#"):
			above = append(above, line)
		default:
			t.Fatalf("%s:%d: %q is neither comment, operator nor value", operatorFile, i+1, line)
		}
	}
	return all
}

// want is what Envoy and we are to log of a request.
func (f *operatorFixture) want(request string) (envoyValue, waypointValue string) {
	envoyValue, ok := f.envoyValues[request]
	if !ok {
		envoyValue = f.envoyValues[defaultRequestKey]
	}
	if waypointValue, ok = f.waypointValues[request]; !ok {
		if waypointValue, ok = f.waypointValues[defaultRequestKey]; !ok {
			waypointValue = envoyValue
		}
	}
	return envoyValue, waypointValue
}

// writeFixtures writes them with the values that they have now.
func writeFixtures(t *testing.T, all []*operatorFixture, requests []string) {
	t.Helper()
	var b bytes.Buffer
	for _, f := range all {
		for _, line := range f.leadingLines {
			b.WriteString(line + "\n")
		}
		b.WriteString(f.format)
		if f.class != "" {
			b.WriteString("  " + f.class)
		}
		b.WriteByte('\n')
		writeValues(&b, "", f.envoyValues, requests)
		if len(f.waypointValues) > 0 {
			for _, line := range f.reason {
				b.WriteString("\t" + line + "\n")
			}
			writeValues(&b, "ours, ", f.waypointValues, requests)
		}
	}
	if err := os.WriteFile(operatorFile, b.Bytes(), 0o644); err != nil { //nolint:gosec // a file of the repository
		t.Fatal(err)
	}
}

// writeValues writes the requests of each value together; those of Envoy's most frequent value are the others.
func writeValues(b *bytes.Buffer, prefix string, values map[string]string, requests []string) {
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
			names = defaultRequestKey
		}
		fmt.Fprintf(b, "\t%s%s: %s\n", prefix, names, v)
	}
}

// withoutFixture are the operators that no configuration of istiod's can have, since they need an extension that it does not list.
var operatorsWithoutFixture = []string{"FILE_CONTENT", "SECRET"}

// An operator that the compiler of formats knows has a fixture, in which it is used.
func TestEachOperatorHasAFixture(t *testing.T) {
	covered := map[string]bool{}
	for _, f := range readFixtures(t) {
		covered[regexp.MustCompile(`^%([A-Z0-9_]+)`).FindStringSubmatch(f.format)[1]] = true
	}
	for _, name := range format.Operators() {
		if !covered[name] && !slices.Contains(operatorsWithoutFixture, name) {
			t.Errorf("%s has no fixture in %s: write %%%s%% there, and run the tests with -tags envoy -run "+
				"TestAccessLogsMatchEnvoy -record", name, operatorFile, name)
		}
	}
}
