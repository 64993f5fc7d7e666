package cli

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestReadmeMatchesBenchmarks verifies that the performance table in README.md
// is an excerpt of the table at the top of BENCHMARKS.md. It may omit rows, and
// columns on the right.
func TestReadmeMatchesBenchmarks(t *testing.T) {
	_, section, _ := strings.Cut(testutil.ReadFile(t, repoRoot+"README.md"), "\n## Performance\n")
	section, _, _ = strings.Cut(section, "\n## ")
	headlines, _, _ := strings.Cut(testutil.ReadFile(t, repoRoot+"BENCHMARKS.md"), "\n## ")
	rows := regexp.MustCompile(`(?m)^\| .* \|$`).FindAllString(section, -1)
	if len(rows) < 2 {
		t.Fatal("README.md has no table in its Performance section")
	}
	for _, row := range rows {
		if !strings.Contains(headlines, "\n"+row) {
			t.Errorf("README.md has a row that the first table of BENCHMARKS.md lacks:\n%s", row)
		}
		if strings.Contains(headlines, "\n"+row+" overlap |") {
			t.Errorf("README.md has a row whose ranges overlap in BENCHMARKS.md:\n%s", row)
		}
	}
}

// TestReadmeCountsIstioTestsLikeReport verifies that the README's figures match the
// report of Istio's tests.
func TestReadmeCountsIstioTestsLikeReport(t *testing.T) {
	report := testutil.ReadFile(t, repoRoot+"e2e/gatewayapi/reports/istio.md")
	total := regexp.MustCompile(`lists all (\d+) tests`).FindStringSubmatch(report)[1]
	passed := regexp.MustCompile(`passes (\d+) tests`).FindStringSubmatch(report)[1]
	want := "[Istio's " + total + " ambient integration tests](e2e/gatewayapi/reports/istio.md), it passes the " + passed
	if !strings.Contains(testutil.ReadFile(t, repoRoot+"README.md"), want) {
		t.Errorf("README.md does not say %q, as the report of Istio's tests does", want)
	}
}

// TestSecurityPolicyListsUnsafe verifies that SECURITY.md names every package of
// the product that imports unsafe.
func TestSecurityPolicyListsUnsafe(t *testing.T) {
	_, section, _ := strings.Cut(testutil.ReadFile(t, repoRoot+"SECURITY.md"), "\n## Uses of unsafe\n")
	section, _, _ = strings.Cut(section, "\n## ")
	root := os.DirFS(repoRoot)
	for _, dir := range []string{"authz", "cmd", "extend", "internal", "telemetry", "waypoint", "xdsclient"} {
		testutil.NoError(t, fs.WalkDir(root, dir, func(name string, _ fs.DirEntry, err error) error {
			if err != nil || path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") {
				return err
			}
			file, err := parser.ParseFile(token.NewFileSet(), repoRoot+name, nil, parser.ImportsOnly)
			if err != nil {
				return err
			}
			for _, spec := range file.Imports {
				if spec.Path.Value == `"unsafe"` && !strings.Contains(section, "`"+path.Dir(name)+"`") {
					t.Errorf("%s imports unsafe, but SECURITY.md does not list its package", name)
				}
			}
			return nil
		}))
	}
}
