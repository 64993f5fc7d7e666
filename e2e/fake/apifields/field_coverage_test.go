package apifields

import (
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// A fieldCoverageRow is one line of testdata/fields.txt.
type fieldCoverageRow struct {
	lineNumber          int
	coverageClass, text string
}

// TestCoverageTableListsEveryAPIField verifies that testdata/fields.txt has a
// row for every field of the Istio and Gateway APIs. It also fails for a row
// that names no existing field, and for a row that cites a test which does not
// set the field.
func TestCoverageTableListsEveryAPIField(t *testing.T) {
	a, kinds := loadAPI()
	table := readFieldCoverageTable(t)
	seen := map[string]bool{}
	var visit func(message string)
	visit = func(message string) {
		message = strings.TrimPrefix(message, mapFieldTypePrefix)
		if seen[message] {
			return
		}
		seen[message] = true
		for _, name := range slices.Sorted(maps.Keys(a[message])) {
			field := message + "." + name
			r, ok := table[field]
			delete(table, field)
			if !ok {
				t.Errorf("testdata/fields.txt has no row for %s", field)
			}
			switch r.coverageClass {
			case "fixture":
				if !collectAPIFieldsUsedByFixture(t, a, kinds, r.text)[field] {
					t.Errorf("fields.txt:%d: fixture %s does not set %s", r.lineNumber, r.text, field)
				}
			case "test":
				checkFileMentionsField(t, r, name)
			case "unreachable", "unsupported", "untested":
				continue // the reason also covers nested fields
			}
			visit(a[message][name])
		}
	}
	for _, message := range kinds {
		visit(message)
	}
	for field, r := range table {
		t.Errorf("fields.txt:%d: %s is not a field that can be reached", r.lineNumber, field)
	}
}

func readFieldCoverageTable(t *testing.T) map[string]fieldCoverageRow {
	table, message := map[string]fieldCoverageRow{}, ""
	for i, line := range strings.Split(testutil.ReadFile(t, "testdata/fields.txt"), "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		if line[0] == '[' {
			message = strings.Trim(line, "[]")
			continue
		}
		columns := strings.Split(line, " | ")
		if len(columns) != 3 || columns[2] == "" {
			t.Fatalf(`fields.txt:%d: got %q, want "field, field | class | test or reason"`, i+1, line)
		}
		classes := []string{"fixture", "test", "unreachable", "unsupported", "untested"}
		if !slices.Contains(classes, columns[1]) {
			t.Fatalf("fields.txt:%d: class = %q, want one of %q", i+1, columns[1], classes)
		}
		for name := range strings.SplitSeq(columns[0], ", ") {
			if _, ok := table[message+"."+name]; ok {
				t.Errorf("fields.txt:%d: %s.%s is listed twice", i+1, message, name)
			}
			table[message+"."+name] = fieldCoverageRow{i + 1, columns[1], columns[2]}
		}
	}
	return table
}

// placeholderRegexp matches the placeholders that the fixture runner
// replaces with certificates and keys.
var placeholderRegexp = regexp.MustCompile(`\{[A-Za-z][A-Za-z0-9 _-]*\}`)

// collectAPIFieldsUsedByFixture returns the Istio and Gateway API fields that
// are used in the manifests of the named test fixture.
func collectAPIFieldsUsedByFixture(
	t *testing.T, a apiSchema, kinds kindToProtoMessageName, name string,
) map[string]bool {
	found := map[string]bool{}
	for _, s := range golden.ParseShort(testutil.ReadFile(t, "../testdata/"+name+".txt")).Sections {
		if s.Name != "mesh" && s.Name != "manifests" && s.Name != "apply" {
			continue
		}
		for document := range strings.SplitSeq(placeholderRegexp.ReplaceAllString(s.Text, "x"), "\n---\n") {
			var object map[string]any
			if err := yaml.Unmarshal([]byte(document), &object); err != nil {
				t.Fatalf("fixture %s: %v", name, err)
			}
			if kind, _ := object["kind"].(string); s.Name == "mesh" {
				a.collectPopulatedFields(kinds["MeshConfig"], object, found)
			} else {
				a.collectPopulatedFields(kinds[kind], object["spec"], found)
			}
		}
	}
	return found
}

// checkFileMentionsField verifies a row of testdata/fields.txt that cites a
// file as evidence for an API field. The row's text has the form "PATH" or
// "PATH TEXT", where PATH is relative to the repository root. The file must
// contain TEXT, or the field's name if there is no TEXT.
func checkFileMentionsField(t *testing.T, r fieldCoverageRow, field string) {
	path, text, ok := strings.Cut(r.text, " ")
	if !ok {
		text = field
	}
	if !strings.Contains(testutil.ReadFile(t, filepath.Join("../../..", path)), text) {
		t.Errorf("fields.txt:%d: %s does not mention %s", r.lineNumber, path, text)
	}
}
