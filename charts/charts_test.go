package charts

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestChartImageAndBinaryVersionsMatch verifies that the chart, the image that
// it references and the binary have the same version.
func TestChartImageAndBinaryVersionsMatch(t *testing.T) {
	found := map[string][]string{}
	for file, pattern := range map[string]string{
		"charts/waypoint/Chart.yaml": `(?m)^appVersion: (.*)$`,
		"internal/cli/version.go":    `(?m)^var version = "(.*)"$`,
		"Makefile":                   `(?m)^VERSION \?= (.*)$`,
	} {
		raw, err := os.ReadFile(filepath.Join("..", file))
		testutil.NoError(t, err)
		m := regexp.MustCompile(pattern).FindSubmatch(raw)
		if m == nil {
			t.Fatalf("%s does not match %s", file, pattern)
		}
		found[string(m[1])] = append(found[string(m[1])], file)
	}
	if len(found) != 1 {
		t.Errorf("versions = %v, want all equal", found)
	}
}

func TestEmbeddedChartIncludesHelperFiles(t *testing.T) {
	for _, name := range []string{"Chart.yaml", "values.schema.json", "templates/_helpers.tpl", ".helmignore"} {
		if _, err := fs.Stat(WaypointChartFS(), name); err != nil {
			t.Error(err)
		}
	}
}
