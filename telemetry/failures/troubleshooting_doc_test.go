package failures

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

const troubleshootingDocPath = "../../docs/guides/troubleshooting.md"

// causeSectionPattern matches the section for one cause in the troubleshooting
// guide. Its groups are the cause's name, its title and the quoted log output.
var causeSectionPattern = regexp.MustCompile("(?s)\n### `(\\w+)`: ([^\n]*)\n\n```\n(.*?)```\n")

// TestTroubleshootingDocMatchesMessages verifies that
// docs/guides/troubleshooting.md explains each cause exactly once and quotes
// the proxy's real log output. The output is taken from the fixtures in
// e2e/fake/testdata, which inject the fault into a mesh with a real istiod, or
// from exampleFailures for causes that are hard to reproduce.
func TestTroubleshootingDocMatchesMessages(t *testing.T) {
	want := loggedMessagesByCause(t)
	text, err := os.ReadFile(troubleshootingDocPath)
	if err != nil {
		t.Fatal(err)
	}
	var explained []string
	now := causeSectionPattern.ReplaceAllStringFunc(string(text), func(found string) string {
		m := causeSectionPattern.FindStringSubmatch(found)
		explained = append(explained, m[1])
		var cause Cause
		if err := cause.UnmarshalText([]byte(m[1])); err != nil || cause.Title() != m[2] {
			t.Errorf("%s: title of %s = %q, want the proxy's %q (error: %v)",
				troubleshootingDocPath, m[1], m[2], cause.Title(), err)
		}
		if want[m[1]] != m[3] && !golden.Updating() {
			t.Errorf("%s documents %s as\n%swant\n%s", troubleshootingDocPath, m[1], m[3], want[m[1]])
		}
		return strings.TrimSuffix(found, m[3]+"```\n") + want[m[1]] + "```\n"
	})
	slices.Sort(explained)
	all := slices.Sorted(slices.Values(causeNames[:]))
	for _, cause := range all {
		if want[cause] == "" {
			t.Errorf("cause %s has neither a fixture nor an example", cause)
		}
	}
	if !slices.Equal(explained, all) {
		t.Errorf("%s documents the causes\n%v\nwant\n%v", troubleshootingDocPath, explained, all)
	}
	if golden.Updating() {
		// Documentation is world-readable.
		if err := os.WriteFile(troubleshootingDocPath, []byte(now), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// loggedMessagesByCause returns the logged reason and hint for each cause name,
// formatted as in the troubleshooting guide.
func loggedMessagesByCause(t *testing.T) map[string]string {
	all := map[string]string{}
	for c, f := range exampleFailures() {
		all[c.String()] = formatMessageBlock(f.Reason(), f.Hint())
	}
	fixtures, err := filepath.Glob("../../e2e/fake/testdata/failure-*.txt")
	if err != nil || len(fixtures) == 0 {
		t.Fatalf("found no fixtures, want at least one (Glob error: %v)", err)
	}
	const quoted = `("(?:[^"\\]|\\.)*")`
	line := regexp.MustCompile(`(?m)^msg="(request|connection) failed" .* cause=(\w+) reason=` + quoted +
		` look_at=` + quoted)
	found := map[string]bool{} // true if found for an HTTP request
	for _, path := range fixtures {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range line.FindAllStringSubmatch(string(text), -1) {
			cause, ofRequest := m[2], m[1] == "request"
			reason, err1 := strconv.Unquote(m[3])
			hint, err2 := strconv.Unquote(m[4])
			if err1 != nil || err2 != nil {
				t.Fatalf("unquoting the reason and hint in %v: %v, %v", path, err1, err2)
			}
			// Prefer the first message for an HTTP request over one for a TCP
			// session.
			if was, ok := found[cause]; !ok || ofRequest && !was {
				all[cause], found[cause] = formatMessageBlock(reason, hint), ofRequest
			}
		}
	}
	for c := range exampleFailures() {
		if _, ok := found[c.String()]; ok {
			t.Errorf("cause %s has both a fixture and an example; delete the example", c)
		}
	}
	return all
}

func formatMessageBlock(reason, hint string) string {
	return wordWrapLogField("reason", reason) + wordWrapLogField("look_at", hint)
}

// wordWrapLogField formats a named log field and wraps its value at word
// boundaries.
func wordWrapLogField(name, text string) string {
	const width = 130
	var b strings.Builder
	line := fmt.Sprintf("%-8s", name)
	for word := range strings.FieldsSeq(text) {
		if len(line)+len(word) >= width {
			b.WriteString(line + "\n")
			line = strings.Repeat(" ", 8)
		}
		line += " " + word
	}
	return b.String() + line + "\n"
}
