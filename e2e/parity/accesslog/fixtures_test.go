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
type fixture struct {
	format string            // "%REQ(:METHOD)%"
	class  string            // what is neutralised in its values: a key of classes, or ""
	before []string          // comments and blank lines above it
	theirs map[string]string // what Envoy logs in JSON, by request
	ours   map[string]string // what we log, where that is something else
	why    []string          // the reason, a comment
}

// classes replace what differs from run to run.
var classes = map[string]func(string) string{
	"":       func(v string) string { return v },
	"number": replace(`-?[0-9]+`, "0"), // of unknown size; on a busy machine Envoy logs handshakes that took less than nothing
	"digits": replace(`[0-9]`, "0"),    // as many as there are
	// Also in the afternoon, and with blanks before small numbers; "Day" is the name of a month, too.
	"date":   replace(`  [0-9]`, " 00", `[0-9]`, "0", `\b[A-Z][a-z]{2,8}`, "Day", `\bPM\b`, "AM"),
	"hex":    replace(`[0-9a-f]`, "x"),
	"size":   func(v string) string { return v }, // less the digits of x-envoy-upstream-service-time
	"packed": func(v string) string { return v }, // likewise of what the client is sent; of HTTP/2 0, since HPACK depends on what went before
	"tunnel": func(v string) string { return v }, // 0 of a CONNECT, which carries answers of different sizes
	"some":   replace(`(?s)".+"`, `"…"`),
}

func replace(pairs ...string) func(string) string {
	return func(v string) string {
		for i := 0; i < len(pairs); i += 2 {
			v = regexp.MustCompile(pairs[i]).ReplaceAllString(v, pairs[i+1])
		}
		return v
	}
}

// others is, in a fixture, every request that is not named.
const others = "others"

func readFixtures(t *testing.T) []*fixture {
	t.Helper()
	text, err := os.ReadFile(operatorFile)
	if err != nil {
		t.Fatal(err)
	}
	var all []*fixture
	var above []string
	for i, line := range strings.Split(strings.TrimSuffix(string(text), "\n"), "\n") {
		inner, isInner := strings.CutPrefix(line, "\t")
		switch {
		case isInner && len(all) == 0:
			t.Fatalf("%s:%d: a value without an operator", operatorFile, i+1)
		case isInner && strings.HasPrefix(inner, "#"):
			f := all[len(all)-1]
			f.why = append(f.why, inner)
		case isInner:
			f := all[len(all)-1]
			names, value, ok := strings.Cut(inner, ": ")
			into := f.theirs
			if rest, isOurs := strings.CutPrefix(names, "ours, "); isOurs {
				names, into = rest, f.ours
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
			if classes[class] == nil {
				t.Fatalf("%s:%d: there is no class %q", operatorFile, i+1, class)
			}
			all = append(all, &fixture{format: operator, class: class, before: above, theirs: map[string]string{}, ours: map[string]string{}})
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
func (f *fixture) want(request string) (theirs, ours string) {
	theirs, ok := f.theirs[request]
	if !ok {
		theirs = f.theirs[others]
	}
	if ours, ok = f.ours[request]; !ok {
		if ours, ok = f.ours[others]; !ok {
			ours = theirs
		}
	}
	return theirs, ours
}

// writeFixtures writes them with the values that they have now.
func writeFixtures(t *testing.T, all []*fixture, requests []string) {
	t.Helper()
	var b bytes.Buffer
	for _, f := range all {
		for _, line := range f.before {
			b.WriteString(line + "\n")
		}
		b.WriteString(f.format)
		if f.class != "" {
			b.WriteString("  " + f.class)
		}
		b.WriteByte('\n')
		writeValues(&b, "", f.theirs, requests)
		if len(f.ours) > 0 {
			for _, line := range f.why {
				b.WriteString("\t" + line + "\n")
			}
			writeValues(&b, "ours, ", f.ours, requests)
		}
	}
	if err := os.WriteFile(operatorFile, b.Bytes(), 0o644); err != nil { //nolint:gosec // a file of the repository
		t.Fatal(err)
	}
}

// writeValues writes the requests of each value together; those of Envoy's most frequent value are the others.
func writeValues(b *bytes.Buffer, prefix string, values map[string]string, requests []string) {
	var order []string
	by := map[string][]string{}
	for _, r := range requests {
		if v, ok := values[r]; ok {
			if by[v] == nil {
				order = append(order, v)
			}
			by[v] = append(by[v], r)
		}
	}
	slices.SortStableFunc(order, func(v, w string) int { return len(by[v]) - len(by[w]) })
	for i, v := range order {
		names := strings.Join(by[v], " ")
		if i == len(order)-1 && prefix == "" && len(by[v]) > 1 {
			names = others
		}
		fmt.Fprintf(b, "\t%s%s: %s\n", prefix, names, v)
	}
}

// withoutFixture are the operators that no configuration of istiod's can have, since they need an extension that it does not list.
var withoutFixture = []string{"FILE_CONTENT", "SECRET"}

// An operator that the compiler of formats knows has a fixture, in which it is used.
func TestEachOperatorHasAFixture(t *testing.T) {
	shown := map[string]bool{}
	for _, f := range readFixtures(t) {
		shown[regexp.MustCompile(`^%([A-Z0-9_]+)`).FindStringSubmatch(f.format)[1]] = true
	}
	for _, name := range format.Operators() {
		if !shown[name] && !slices.Contains(withoutFixture, name) {
			t.Errorf("%s has no fixture in %s: write %%%s%% there, and run the tests with -tags envoy -run TestOperators -record", name, operatorFile, name)
		}
	}
}
