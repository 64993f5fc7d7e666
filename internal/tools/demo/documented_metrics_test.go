package demo

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const repoRoot = "../../../"

// readAllDocs returns the concatenated contents of all pages in the
// subdirectories of docs.
func readAllDocs(t *testing.T) string {
	t.Helper()
	var all strings.Builder
	pages := testutil.Glob(t, repoRoot+"docs/*/*.md")
	for _, p := range pages {
		b, err := os.ReadFile(p)
		testutil.NoError(t, err)
		all.Write(b)
	}
	return all.String()
}

// TestExportedMetricsAreDocumented verifies that every waypoint_* metric that a
// running waypoint exports appears in the documentation.
func TestExportedMetricsAreDocumented(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"policy.yaml": `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read}
spec: {targetRefs: [{kind: Service, group: "", name: helloworld}], rules: [{to: [{operation: {methods: [GET]}}]}]}
`})
	for _, method := range []string{"GET", "POST"} {
		sendRequest(t, d, method, "/hello", nil)
	}
	resp, err := http.Get(fmt.Sprintf("http://%s/stats/prometheus", d.admin.PrometheusAddr()))
	testutil.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	page, err := io.ReadAll(resp.Body)
	testutil.NoError(t, err)
	names, text := regexp.MustCompile(`(?m)^# TYPE (waypoint_\w+)`).FindAllSubmatch(page, -1), readAllDocs(t)
	if len(names) < 20 {
		t.Errorf("the scrape has %d waypoint metrics, want at least 20", len(names))
	}
	for _, m := range names {
		if !strings.Contains(text, string(m[1])) {
			t.Errorf("metric %s is not documented under docs/", m[1])
		}
	}
}

// TestMetricsReferenceListsEveryMetric verifies that docs/reference/metrics.md
// lists every metric defined in the source, including those that are exported
// only after a failure.
func TestMetricsReferenceListsEveryMetric(t *testing.T) {
	source, err := os.ReadFile(repoRoot + "waypoint/metrics.go")
	testutil.NoError(t, err)
	page := testutil.ReadFile(t, repoRoot+"docs/reference/metrics.md")
	names := regexp.MustCompile(`(?:Counter\(|Gauge\(|{Name: )"(\w+)"`).FindAllSubmatch(source, -1)
	if len(names) < 40 {
		t.Errorf("found %d metrics in the source, want at least 40", len(names))
	}
	for _, m := range names {
		if !strings.Contains(page, "| `waypoint_"+string(m[1])+"` |") {
			t.Errorf("docs/reference/metrics.md has no row for waypoint_%s", m[1])
		}
	}
}

// TestSettingsAreDocumented verifies that every GOWAYPOINT_* environment
// variable appears in the documentation.
func TestSettingsAreDocumented(t *testing.T) {
	text, setting, found := readAllDocs(t), regexp.MustCompile(`(?:gowaypointEnvPrefix \+ "|"GOWAYPOINT_)(\w+)"`), 0
	b, err := os.ReadFile(repoRoot + "waypoint/bootstrap/envvars.go")
	testutil.NoError(t, err)
	b = append(b, testutil.ReadFile(t, repoRoot+"internal/shared/proxysetting/proxysetting.go")...)
	for _, m := range setting.FindAllSubmatch(b, -1) {
		if found++; !strings.Contains(text, "GOWAYPOINT_"+string(m[1])) {
			t.Errorf("GOWAYPOINT_%s is not documented under docs/", m[1])
		}
	}
	if found < 7 {
		t.Errorf("found %d settings in the source, want at least 7", found)
	}
}
