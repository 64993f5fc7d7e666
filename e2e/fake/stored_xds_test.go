package fake

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"os"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

// releases lists the Istio releases that have a file in e2e/policy/istiod.
var releases = []string{"1.24", "1.27", "1.31"}

// A storedXDS holds serialized resources by type URL and name. Unlike JSON, the
// serialized form keeps fields that the current Envoy API has removed.
type storedXDS map[string]map[string][]byte

func storedXDSPath(release string) string { return "testdata/releases/" + release + ".json.gz" }

// TestStoredXDSIsSupported compiles the xDS that each release generates from
// testdata/releases/mesh.yaml. It needs no build of a release, so it runs in CI.
// "make record" stores the xDS again.
func TestStoredXDSIsSupported(t *testing.T) {
	for _, release := range releases {
		t.Run(release, func(t *testing.T) {
			compressed := testutil.Must(os.ReadFile(storedXDSPath(release)))
			var stored storedXDS
			text := testutil.Must(gzip.NewReader(bytes.NewReader(compressed)))
			testutil.NoError(t, json.NewDecoder(text).Decode(&stored))
			var resources config.Resources
			for url, byName := range stored {
				for name, wire := range byName {
					resources.ByType(url, true)[name] = config.Resource{Serialized: wire}
				}
			}
			report, _, err := waypoint.DryRun(waypoint.Config{Node: (&Mesh{T: t}).xdsNode()}, resources)
			testutil.NoError(t, err)
			if len(resources.Listeners) < 3 || len(resources.Clusters) < 10 {
				t.Errorf("got %d listeners and %d clusters, want a complete configuration",
					len(resources.Listeners), len(resources.Clusters))
			}
			for _, r := range report.Unapplied {
				t.Errorf("%s is not applied: %s", r.Resource, r.Reason)
			}
			for _, n := range report.Notes {
				t.Errorf("%s has a note: %s", n.Resource, n.Text)
			}
			for _, f := range report.UnsupportedFields {
				if f.Class > xdsfields.IgnoredWithoutEffect {
					t.Errorf("%s sets %s, which is unsupported: %s", f.Resource, f.Path, f.Reason)
				}
			}
		})
	}
}
