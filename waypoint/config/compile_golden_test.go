package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

// TestFixtures runs the fixtures in testdata. A fixture starts with a
// description, which is followed by sections:
//   - "== resources" is a YAML list of resources. An item replaces any earlier
//     resource with the same name.
//   - "== samples" loads the resources captured from istiod.
//   - "== program" is the expected compiled configuration.
//   - "== report" is the expected report.
//
// The sections can be repeated to test a series of pushes.
func TestFixtures(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no fixtures, want at least one (Glob error: %v)", err)
	}
	for _, f := range files {
		t.Run(filepath.Base(f), func(t *testing.T) { runFixture(t, f) })
	}
}

func runFixture(t *testing.T, file string) {
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	c := New(fakeOptions())
	res := Resources{}
	var out strings.Builder
	var program, report string
	for i, section := range strings.Split(string(b), "\n== ") {
		if i == 0 {
			out.WriteString(section)
			continue
		}
		name, body, _ := strings.Cut(section, "\n")
		switch name {
		case "samples":
			res = loadSampleResources(t)
			body = ""
		case "resources":
			if err := addYAMLResources(&res, body); err != nil {
				t.Fatalf("parsing %s: %v", file, err)
			}
		case "program":
			body = program
		case "report":
			body = report
		default:
			t.Fatalf("%s: unknown section %q", file, name)
		}
		if name == "samples" || name == "resources" {
			config, rep := c.Compile(res)
			checkProblemReportIsComplete(t, c)
			program = dumpConfig(config)
			report = dumpReport(rep)
		}
		fmt.Fprintf(&out, "\n== %s\n%s", name, strings.TrimRight(body, "\n"))
	}
	got := strings.TrimRight(out.String(), "\n") + "\n"
	if golden.Updating() {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	if got != strings.TrimRight(string(b), "\n")+"\n" {
		t.Errorf("%s differs; run with -update and look at the change:\n%s", file, firstDifference(string(b), got))
	}
}

func dumpReport(r *Report) string {
	var b strings.Builder
	for _, x := range r.FailClosedResources {
		fmt.Fprintf(&b, "refused %s: %s\n", x.KindAndName, strings.ReplaceAll(x.Reason, "\n", "; "))
	}
	for _, x := range r.Unapplied {
		if x.ServesLastGood {
			fmt.Fprintf(&b, "held back %s: %s\n", x.Resource, strings.ReplaceAll(x.Reason, "\n", "; "))
		}
	}
	for _, e := range r.UnsupportedFields {
		if e.Class > xdsfields.IgnoredWithoutEffect {
			fmt.Fprintf(&b, "%v %s x%d, as %s in %s: %s\n", e.Class, e.Path, e.Count, e.ExampleValue,
				e.Resource, e.Reason)
		}
	}
	for _, n := range r.Notes {
		fmt.Fprintf(&b, "note %s: %s\n", n.Resource, n.Text)
	}
	return b.String()
}

func firstDifference(want, got string) string {
	w, g := strings.Split(want, "\n"), strings.Split(got, "\n")
	for i := range max(len(w), len(g)) {
		var a, b string
		if i < len(w) {
			a = w[i]
		}
		if i < len(g) {
			b = g[i]
		}
		if a != b {
			return fmt.Sprintf("line %d\n want %q\n  got %q", i+1, a, b)
		}
	}
	return ""
}
