//go:build lab

package lab

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/charts"
	"github.com/gowaypoint/gowaypoint/e2e/chart"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// testChartIsAccepted renders the chart with the defaults, with every value
// set, and with each example. It verifies with a server-side dry run that the
// API server accepts the result without warnings.
func (mt *meshTest) testChartIsAccepted(ctx context.Context, t *testing.T) {
	every := testutil.ReadFile(t, "../chart/testdata/every.yaml")
	all := map[string]string{"defaults": "", "every value": every}
	examples, err := fs.Glob(charts.WaypointChartFS(), "examples/*.yaml")
	if err != nil || len(examples) == 0 {
		t.Fatalf("found no example values, want at least one (Glob error: %v)", err)
	}
	for _, name := range examples {
		values, err := fs.ReadFile(charts.WaypointChartFS(), name)
		testutil.NoError(t, err)
		all[name] = string(values)
	}
	userValueFiles, err := filepath.Glob("../chart/testdata/people/*.yaml")
	if err != nil || len(userValueFiles) < 20 {
		t.Fatalf("found %d value files (error: %v), want at least 20", len(userValueFiles), err)
	}
	for _, name := range userValueFiles {
		if filepath.Base(name) == "dual-stack.yaml" {
			continue // the single-stack cluster would reject it
		}
		values, err := os.ReadFile(name)
		testutil.NoError(t, err)
		all[name] = string(values)
	}
	// The namespaces that the values refer to.
	for _, namespace := range []string{"shop", "bookinfo"} {
		out, err := mt.RunShellCommand(ctx,
			"kubectl get namespace "+namespace+" || kubectl create --save-config namespace "+namespace)
		if err != nil {
			t.Fatalf("creating the namespace: %v\n%s", err, out)
		}
	}
	file := filepath.Join(stateDir, "chart.yaml")
	for name, values := range all {
		rendered, err := chart.Render(ctx, charts.WaypointChartFS(), "lab", "shop", values)
		if err != nil {
			t.Fatalf("rendering %s: %v", name, err)
		}
		testutil.NoError(t, os.WriteFile(file, []byte(strings.Join(rendered.Manifests, "\n---\n")), 0o600))
		out, err := mt.RunShellCommand(ctx, "kubectl apply --server-side --dry-run=server --validate=strict -f "+file)
		if err != nil {
			t.Errorf("%s: kubectl apply failed: %v\n%s", name, err, out)
			continue
		}
		if strings.Contains(out, "Warning") {
			t.Errorf("%s: kubectl apply printed a warning, want none:\n%s", name, out)
		}
		if n := strings.Count(out, "serverside-applied (server dry run)"); n != len(rendered.Manifests) {
			t.Errorf("%s: kubectl applied %d manifests, want %d:\n%s", name, n, len(rendered.Manifests), out)
		}
	}
}
