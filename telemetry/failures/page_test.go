package failures

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write what the log says into docs/guides/troubleshooting.md")

const page = "../../docs/guides/troubleshooting.md"

// entry is one cause on the page: its name, its title, and what the log says.
var entry = regexp.MustCompile("(?s)\n### `(\\w+)`: ([^\n]*)\n\n```\n(.*?)```\n")

// docs/guides/troubleshooting.md explains each cause once, and shows what the proxy's log really says: in the runs of e2e/fake/testdata, which have the
// fault in a mesh with a real istiod, or for what is hard to bring about, in examples.
func TestPage(t *testing.T) {
	want := shown(t)
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	var explained []string
	now := entry.ReplaceAllStringFunc(string(text), func(found string) string {
		m := entry.FindStringSubmatch(found)
		explained = append(explained, m[1])
		var cause Cause
		if err := cause.UnmarshalText([]byte(m[1])); err != nil || cause.Title() != m[2] {
			t.Errorf("%s calls %s %q, and the proxy %q (%v)", page, m[1], m[2], cause.Title(), err)
		}
		if want[m[1]] != m[3] && !*update {
			t.Errorf("%s says of %s\n%swant\n%s", page, m[1], m[3], want[m[1]])
		}
		return strings.TrimSuffix(found, m[3]+"```\n") + want[m[1]] + "```\n"
	})
	slices.Sort(explained)
	all := slices.Sorted(slices.Values(causeNames[:]))
	for _, cause := range all {
		if want[cause] == "" {
			t.Errorf("%s: there is neither a fixture nor an example", cause)
		}
	}
	if !slices.Equal(explained, all) {
		t.Errorf("%s explains\n%v\nand there are\n%v", page, explained, all)
	}
	if *update {
		if err := os.WriteFile(page, []byte(now), 0o644); err != nil { //nolint:gosec // a document
			t.Fatal(err)
		}
	}
}

// shown is what the log says of each cause.
func shown(t *testing.T) map[string]string {
	all := map[string]string{}
	for c, f := range examples() {
		all[c.String()] = block(f.Reason(), f.LookAt())
	}
	fixtures, err := filepath.Glob("../../e2e/fake/testdata/failure-*.txt")
	if err != nil || len(fixtures) == 0 {
		t.Fatal("no fixtures", err)
	}
	const quoted = `("(?:[^"\\]|\\.)*")`
	line := regexp.MustCompile(`(?m)^msg="(request|connection) failed" .* cause=(\w+) reason=` + quoted + ` look_at=` + quoted)
	found := map[string]bool{} // true: of a request
	for _, path := range fixtures {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range line.FindAllStringSubmatch(string(text), -1) {
			cause, ofRequest := m[2], m[1] == "request"
			reason, err1 := strconv.Unquote(m[3])
			lookAt, err2 := strconv.Unquote(m[4])
			if err1 != nil || err2 != nil {
				t.Fatal(path, err1, err2)
			}
			if was, ok := found[cause]; !ok || ofRequest && !was { // the first one of a request, if there is one
				all[cause], found[cause] = block(reason, lookAt), ofRequest
			}
		}
	}
	for c := range examples() {
		if _, ok := found[c.String()]; ok {
			t.Errorf("%s: there is a fixture now, and the example can go", c)
		}
	}
	return all
}

func block(reason, lookAt string) string {
	return wrap("reason", reason) + wrap("look_at", lookAt)
}

// wrap breaks a long line between words.
func wrap(name, text string) string {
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
