package observe

import (
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestCheckReleases(t *testing.T) {
	const (
		// Since Istio 1.32.2, this closes the pods, even to their waypoint.
		denyPath = onPods + `action: DENY, rules: [{to: [{operation: {paths: [/debug]}}]}]`
		denyJobs = onPods + `action: DENY, rules: [{from: [{source: {namespaces: [jobs]}}], to: [{operation: {paths: [/debug]}}]}]`
	)
	mesh := strings.Replace(shopYAML, "TRAFFIC", "service", 1) + serviceYAML("cart", httpPort) + deploymentYAML("cart")
	for _, c := range []struct {
		spec, release string
		want          Status
	}{
		{denyPath, "", CannotTell},
		{denyPath, "1.31", CannotTell},
		{denyPath, "1.32.1", Ready},
		{denyPath, "1.32.2", NotYet},
		{denyJobs, "", Ready},
	} {
		set := testutil.Must(manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(mesh + dryRun(c.spec))}}, manifest.Options{}))
		set = set.WithRelease(testutil.Must(istio.ParseVersion(c.release)), !istio.NamesPatch(c.release))
		var releases []Options
		for _, one := range policydiff.InEachRelease(set) {
			releases = append(releases, Options{Manifests: one, StableFor: 5 * time.Minute})
		}
		r, err := CheckReleases(newHistory(t, "", "scrape", "http", "ztunnel", "pod-opened"), releases)
		testutil.NoError(t, err)

		got := formatMessages(r)
		asksForRelease := strings.Contains(got, "the status depends on the patch release of Istio: pass --istio")
		if !strings.Contains(got, "Service/shop/cart: "+string(c.want)) || asksForRelease != (c.want == CannotTell) {
			t.Errorf("%s in %q: want %s, got:\n%s", c.spec, c.release, c.want, got)
		}
	}
}
