package lint_test

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// TestFixesResolveFindings applies each fix that the linter suggests for the
// files in testdata, by editing the YAML text as a user would. It then verifies
// the following:
//   - The finding is gone, and there are no new findings.
//   - Any authorization decision that changed is attributed to the fixed
//     policy.
//   - No decision changed if the fix only removed a redundant value or rule.
func TestFixesResolveFindings(t *testing.T) {
	made := map[string]int{}
	for _, file := range testutil.Glob(t, "testdata/*/*.txt") {
		in := golden.Read(t, file)
		text := in.Text("bad") + in.Text("policies")
		found := lintManifest(t, "bad.yaml", text)
		for _, f := range found {
			if f.Fix == "" {
				continue
			}
			made[f.RuleID]++
			fixed := applyEditToYAML(t, text, f)
			after := lintManifest(t, "bad.yaml", fixed)
			if countSimilarFindings(after, f) >= countSimilarFindings(found, f) {
				t.Errorf("%s: the fix %q does not help against\n%v", file, f.Fix, f)
			}
			for _, g := range after {
				if g.Severity != lint.Info && !slices.ContainsFunc(found, func(b lint.Finding) bool {
					return b.RuleID == g.RuleID && b.Object == g.Object
				}) {
					t.Errorf("%s: fix %q of\n%v\ncaused a new finding:\n%v", file, f.Fix, f, g)
				}
			}
			changes := diffDecisions(t, text, fixed)
			name := strings.TrimPrefix(f.Object, "AuthorizationPolicy ")
			for _, c := range changes {
				if strings.HasPrefix(f.Fix, "remove") || (!strings.Contains(c.Before.DecidedBy+c.After.DecidedBy,
					name) && !strings.Contains(c.Before.DecidedBy+c.After.DecidedBy, "no ALLOW policy")) {
					t.Errorf("%s: the fix %q of\n%v\nchanges an unrelated decision: %v", file, f.Fix, f, c)
				}
			}
		}
	}
	if len(made) < 12 {
		t.Errorf("tested fixes = %v, want at least 12 rules", made)
	}
}

// countSimilarFindings returns the number of findings with the same rule and
// object as f.
func countSimilarFindings(findings []lint.Finding, f lint.Finding) int {
	n := 0
	for _, g := range findings {
		if g.RuleID == f.RuleID && g.Object == f.Object {
			n++
		}
	}
	return n
}

// applyEditToYAML returns the YAML text with the edit of f applied.
func applyEditToYAML(t *testing.T, text string, f lint.Finding) string {
	t.Helper()
	documents, _ := manifest.SplitDocuments([]byte(text))
	var out []string
	edited := false
	for _, d := range documents {
		var object map[string]any
		if err := yaml.Unmarshal(d, &object); err != nil {
			// Keep a document that this YAML package reads differently as it
			// is.
			out = append(out, string(d))
			continue
		}
		meta, _ := object["metadata"].(map[string]any)
		name := strings.TrimPrefix(f.Object, "AuthorizationPolicy ")
		if object["kind"] == "AuthorizationPolicy" && meta["namespace"].(string)+"/"+meta["name"].(string) == name {
			replaceAtPath(t, object, splitFieldPath(f.Edit.FieldPath), f.Edit.ReplacementValues)
			edited = true
			b, err := yaml.Marshal(object)
			testutil.NoError(t, err)
			d = b
		}
		out = append(out, string(d))
	}
	if !edited {
		t.Fatalf("no document contains the object of finding %v", f)
	}
	return strings.Join(out, "\n---\n")
}

var fieldPathSegmentPattern = regexp.MustCompile(`[^.\[\]]+`)

func splitFieldPath(field string) []string { return fieldPathSegmentPattern.FindAllString(field, -1) }

// replaceAtPath replaces one element of a decoded YAML document with values,
// and returns the document. The argument in is the document, and the argument
// at is the path of the element.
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
		testutil.NoError(t, err)
		if len(at) == 1 {
			return slices.Concat(in[:i], with, in[i+1:])
		}
		in[i] = replaceAtPath(t, in[i], at[1:], values)
	default:
		t.Fatalf("path %v does not exist in the manifest", at)
	}
	return in
}

// diffDecisions compares two versions of a manifest and returns the decisions
// that change for any of its targets.
func diffDecisions(t *testing.T, before, after string) []policydiff.DecisionChange {
	t.Helper()
	var sides [2]policydiff.PolicyRevision
	for i, text := range []string{before, after} {
		s, err := manifest.Read([]manifest.SourceFile{{Name: "p.yaml", Data: []byte(text)}}, manifest.Options{})
		testutil.NoError(t, err)
		sides[i] = policydiff.PolicyRevision{Manifests: s, PathOptions: pathnorm.Base}
	}
	var out []policydiff.DecisionChange
	for _, o := range proxypath.AffectedDestinations(sides[0].Manifests) {
		for i := range sides {
			sides[i].Options = proxypath.Options{
				TargetOptions: manifest.TargetOptions{TargetName: manifest.ObjectName(o)},
				SkipNameCheck: true,
			}
		}
		report, err := policydiff.Compare(sides[0], sides[1], policydiff.Options{MaxRequests: 2000})
		if err != nil {
			// istiod rejects one of the versions, which is the subject of the
			// finding.
			continue
		}
		out = append(out, report.Changes...)
	}
	return out
}
