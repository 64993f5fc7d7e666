package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

// TestFixtures runs the fixtures in testdata. A fixture starts with a
// description, which is followed by sections:
//   - "resources" is a YAML list of resources. An item replaces any earlier
//     resource with the same name.
//   - "samples" loads the resources captured from istiod.
//   - "program" is the expected compiled configuration.
//   - "report" is the expected report.
//
// The sections can be repeated to test a series of pushes.
func TestFixtures(t *testing.T) {
	golden.RunArchives(t, "testdata/*.txt", runFixture)
}

func runFixture(t *testing.T, in golden.Archive) golden.Archive {
	c := New(fakeOptions())
	res := Resources{}
	var program, report string
	for i, s := range in.Sections {
		switch s.Name {
		case "samples":
			res = loadSampleResources(t)
		case "resources":
			testutil.NoError(t, addYAMLResources(&res, s.Text))
		case "program":
			in.Sections[i].Text = program
		case "report":
			in.Sections[i].Text = report
		default:
			t.Fatalf("line %d: unknown section %q", s.Line, s.Name)
		}
		if s.Name == "samples" || s.Name == "resources" {
			config, rep := c.Compile(res)
			checkProblemReportIsComplete(t, c)
			program = dumpConfig(config)
			report = dumpReport(rep)
		}
	}
	return in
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
