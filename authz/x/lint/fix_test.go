package lint_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/internal/fixture"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/lint"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// Each fix that lint offers anywhere in these tests is made in the file, as a person would. Then the finding is gone, nothing else is found, and a comparison of
// both files finds no verdict that has changed but by the policy that was mended. For a value or a rule that was not needed it finds none at all.
func TestFixesResolveFindings(t *testing.T) {
	files, err := filepath.Glob("testdata/*/*.txt")
	if err != nil {
		t.Fatal(err)
	}
	made := map[string]int{}
	for _, file := range files {
		raw, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		_, sections := fixture.Parse(string(raw))
		text := sections["bad"] + sections["policies"]
		found := lintManifest(t, "bad.yaml", text)
		for _, f := range found {
			if f.Fix == "" {
				continue
			}
			made[f.Rule]++
			fixed := applyEditToYAML(t, text, f)
			after := lintManifest(t, "bad.yaml", fixed)
			if countSimilarFindings(after, f) >= countSimilarFindings(found, f) {
				t.Errorf("%s: the fix %q does not help against\n%v", file, f.Fix, f)
			}
			for _, g := range after {
				if g.Severity != lint.Info && !slices.ContainsFunc(found, func(b lint.Finding) bool {
					return b.Rule == g.Rule && b.Object == g.Object
				}) {
					t.Errorf("%s: after the fix %q of\n%v\nthere is\n%v", file, f.Fix, f, g)
				}
			}
			changes := diffDecisions(t, text, fixed)
			name := strings.TrimPrefix(f.Object, "AuthorizationPolicy ")
			for _, c := range changes {
				if strings.HasPrefix(f.Fix, "remove") || !strings.Contains(c.Before.DecidedBy+c.After.DecidedBy,
					name) && !strings.Contains(c.Before.DecidedBy+c.After.DecidedBy, "no ALLOW policy") {
					t.Errorf("%s: the fix %q of\n%v\nchanges %v", file, f.Fix, f, c)
				}
			}
		}
	}
	if len(made) < 12 {
		t.Errorf("fixes of %v: the test says little", made)
	}
}

// like counts the findings of a rule about an object.
func countSimilarFindings(findings []lint.Finding, f lint.Finding) int {
	n := 0
	for _, g := range findings {
		if g.Rule == f.Rule && g.Object == f.Object {
			n++
		}
	}
	return n
}

// fixedText makes the edit of a finding in a text of YAML.
func applyEditToYAML(t *testing.T, text string, f lint.Finding) string {
	t.Helper()
	documents, _ := manifest.SplitDocuments([]byte(text))
	var out []string
	edited := false
	for _, d := range documents {
		var object map[string]any
		if err := yaml.Unmarshal(d, &object); err != nil {
			out = append(out, string(d)) // as YAML that means something else to this package
			continue
		}
		meta, _ := object["metadata"].(map[string]any)
		if name := strings.TrimPrefix(f.Object, "AuthorizationPolicy "); object["kind"] == "AuthorizationPolicy" &&
			meta["namespace"].(string)+"/"+meta["name"].(string) == name {
			replaceAtPath(t, object, splitFieldPath(f.Edit.Field), f.Edit.Values)
			edited = true
			b, err := yaml.Marshal(object)
			if err != nil {
				t.Fatal(err)
			}
			d = b
		}
		out = append(out, string(d))
	}
	if !edited {
		t.Fatalf("%v is in no document", f)
	}
	return strings.Join(out, "\n---\n")
}

var fieldStepPattern = regexp.MustCompile(`[^.\[\]]+`)

func splitFieldPath(field string) []string { return fieldStepPattern.FindAllString(field, -1) }

// set replaces what stands at a path of a document, and returns the document.
func replaceAtPath(t *testing.T, in any, at []string, values []string) any {
	t.Helper()
	switch in := in.(type) {
	case map[string]any:
		in[at[0]] = replaceAtPath(t, in[at[0]], at[1:], values)
	case []any:
		var with []any
		for _, v := range values {
			with = append(with, v)
		}
		if len(at) == 0 {
			return append(in, with...)
		}
		i, err := strconv.Atoi(at[0])
		if err != nil {
			t.Fatal(err)
		}
		if len(at) == 1 {
			return slices.Concat(in[:i], with, in[i+1:])
		}
		in[i] = replaceAtPath(t, in[i], at[1:], values)
	default:
		t.Fatalf("%v leads nowhere", at)
	}
	return in
}

// changed compares two texts for all that either is about.
func diffDecisions(t *testing.T, before, after string) []policydiff.Change {
	t.Helper()
	var sides [2]policydiff.Side
	for i, text := range []string{before, after} {
		s, err := manifest.Read([]manifest.Source{{Name: "p.yaml", Data: []byte(text)}}, manifest.Options{})
		if err != nil {
			t.Fatal(err)
		}
		sides[i] = policydiff.Side{Set: s, PathOptions: pathnorm.Base}
	}
	var out []policydiff.Change
	for _, o := range proxypath.Targets(sides[0].Set) {
		for i := range sides {
			sides[i].Options = proxypath.Options{
				TargetOptions: manifest.TargetOptions{For: manifest.ObjectName(o)}, SkipNameCheck: true,
			}
		}
		report, err := policydiff.Compare(sides[0], sides[1], policydiff.Options{Limit: 2000})
		if err != nil {
			continue // istiod refuses one of them, which is what the findings are about
		}
		out = append(out, report.Changes...)
	}
	return out
}
