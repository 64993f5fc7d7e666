package fake

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"os"
	"testing"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/conformance"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// storedReleases lists the Istio releases whose xDS is in testdata/releases. That of a
// release that has ended is fixed test data.
var storedReleases = []string{"1.24", "1.27", "1.31"}

// A storedXDS holds serialized resources by type URL and name. Unlike JSON, the
// serialized form keeps fields that the current Envoy API has removed.
type storedXDS map[string]map[string][]byte

func storedXDSPath(release string) string { return "testdata/releases/" + release + ".json.gz" }

func readStoredXDS(t *testing.T, release string) (stored storedXDS) {
	compressed := testutil.Must(os.ReadFile(storedXDSPath(release)))
	text := testutil.Must(gzip.NewReader(bytes.NewReader(compressed)))
	testutil.NoError(t, json.NewDecoder(text).Decode(&stored))
	return stored
}

// TestStoredXDSPassesConformance verifies that the rules and the JWT filter of each
// release are proved for gowaypoint, although the command is not told the release.
func TestStoredXDSPassesConformance(t *testing.T) {
	set, err := manifest.Read([]manifest.SourceFile{
		{Name: "base.yaml", Data: []byte(baseManifests)},
		{Name: "mesh.yaml", Data: []byte(testutil.ReadFile(t, "testdata/releases/mesh.yaml"))},
	}, manifest.Options{Namespace: "default"})
	testutil.NoError(t, err)
	for _, release := range storedReleases {
		var listener listenerv3.Listener
		wire := readStoredXDS(t, release)[xdsclient.TypeListener]["main_internal"]
		testutil.NoError(t, proto.Unmarshal(wire, &listener))
		source := conformance.FileDump("-", bytes.NewReader(testutil.Must(protojson.Marshal(&listener))))
		source.ReadServerInfo = func(context.Context) ([]byte, error) {
			return []byte(`{"node": {"user_agent_name": "gowaypoint"}}`), nil
		}
		options := conformance.RuleOptions{Options: conformance.Options{Gateway: "default/waypoint"}}
		rules, err := conformance.CheckRules(t.Context(), set, options, []conformance.DumpSource{source})
		if err != nil || len(rules) == 0 {
			t.Fatalf("%s: got %d results and the error %v, want some results", release, len(rules), err)
		}
		for _, r := range rules {
			if r.Status != conformance.RulesProved || r.Notes != nil {
				t.Errorf("%s: got %+v, want a proof without notes", release, r)
			}
		}
	}
}

// TestStoredXDSIsSupported compiles the xDS that each release generates from
// testdata/releases/mesh.yaml. It needs no build of a release, so it runs in CI.
// "make record" stores the xDS of a supported release again.
func TestStoredXDSIsSupported(t *testing.T) {
	for _, release := range storedReleases {
		t.Run(release, func(t *testing.T) {
			stored := readStoredXDS(t, release)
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
