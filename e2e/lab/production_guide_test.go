//go:build lab

package lab

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// testProductionExample applies the first example of docs/guides/production.md
// and checks the effect of each of its settings.
func (mt *meshTest) testProductionExample(ctx context.Context, t *testing.T) {
	page := testutil.ReadFile(t, "../../docs/guides/production.md")
	example := docManifestPattern.FindStringSubmatch(page)
	if example == nil {
		t.Fatal("the page has no manifest")
	}
	r := &waypointCLIRunner{meshTest: mt}
	r.run(ctx, t, "kubectl create namespace production", "0")
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace production --wait=false") })
	mt.applyManifests(ctx, t, strings.NewReplacer(
		"namespace: shop", "namespace: production",
		"registry.example/gowaypoint/waypoint:0.1.0", WaypointImage,
	).Replace(example[1]))

	pods, err := mt.WaitForReadyPods(ctx, "production", waypointPodSelector, 2, 2*time.Minute)
	testutil.NoError(t, err)
	spec := pods[0].Spec
	if got := spec.Containers[0].Resources.Limits.Memory().String(); got != "2Gi" {
		t.Errorf("memory limit = %s, want 2Gi", got)
	}
	if got := *spec.TerminationGracePeriodSeconds; got != 60 {
		t.Errorf("grace period = %d s, want 60", got)
	}
	r.run(ctx, t, "kubectl get pdb waypoint -n production -o 'jsonpath=at most {.spec.maxUnavailable}'", "0", "at most 1")
	levels, err := mt.Exec(ctx, "production", pods[0].Name, "pilot-agent", "request", "POST", "logging")
	testutil.NoError(t, err)
	if !strings.Contains(levels, "main: warn") {
		t.Errorf("the log level is not warn:\n%s", lastBytes(levels, 500))
	}
}
