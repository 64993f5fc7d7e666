//go:build envoy

package fake

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// TestConformanceMatrix covers every field of AuthorizationPolicy with every
// kind of value. It verifies that, on the configuration from a real istiod,
// both a real Envoy and gowaypoint make the decisions that "waypoint
// conformance" expects.
func TestConformanceMatrix(t *testing.T) {
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	written, err := exec.CommandContext(t.Context(), binary, "conformance", "matrix", "-n",
		"default").Output()
	testutil.NoError(t, err)
	n := 0 // assign cluster IPs like an API server
	matrix := regexp.MustCompile(`spec: \{ports`).ReplaceAllStringFunc(string(written), func(string) string {
		n++
		return fmt.Sprintf("spec: {clusterIP: 10.97.%d.%d, ports", n/250, n%250+1)
	})
	m := Start(t, Options{Manifests: matrix})

	address := portalloc.ClaimLoopbackNetwork(t) + ".1"
	r := &testmesh.XDSResources{}
	for url, list := range map[string]any{
		xdsclient.TypeCluster: &r.Clusters, xdsclient.TypeEndpoint: &r.Endpoints, xdsclient.TypeListener: &r.Listeners,
	} {
		var all []json.RawMessage
		for _, e := range m.Waypoint.XDSClient().Snapshot(url).Entries {
			message, err := e.Accepted.Message()
			testutil.NoError(t, err)
			text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(message)
			testutil.NoError(t, err)
			all = append(all, json.RawMessage(strings.ReplaceAll(string(text), "0.0.0.0", address)))
		}
		text, err := json.Marshal(all)
		testutil.NoError(t, err)
		testutil.NoError(t, json.Unmarshal(text, list))
	}
	id, err := m.ca.Issue("default", "waypoint")
	testutil.NoError(t, err)
	bootstrap, err := testmesh.EnvoyBootstrap(r, id)
	testutil.NoError(t, err)
	theirs, err := envoy.Start(t.Context(), envoy.Config{Bootstrap: bootstrap, LogLevel: "error"})
	testutil.NoError(t, err)
	t.Cleanup(func() {
		if err := theirs.Stop(); err != nil {
			t.Error(err)
		}
	})

	dir := t.TempDir()
	key, err := m.ca.KeyPEM()
	testutil.NoError(t, err)
	for name, text := range map[string]string{
		"mesh.yaml": baseManifests + "\n---\n" + matrix, "ca.pem": string(m.ca.RootPEM), "key.pem": string(key),
	} {
		testutil.WriteFile(t, filepath.Join(dir, name), text)
	}
	for name, waypoint := range map[string]string{"ours": *m.hboneAddr.Load(), "Envoy": address + ":15008"} {
		t.Run(name, func(t *testing.T) {
			out, err := exec.CommandContext(t.Context(), binary, "conformance", "-f", filepath.Join(dir, "mesh.yaml"),
				"--waypoint", waypoint,
				"--ca-cert", filepath.Join(dir, "ca.pem"), "--ca-key", filepath.Join(dir, "key.pem"), "--probe",
				"Service/default/conformance-*",
				"--limit", "20", "--rate", "2000").CombinedOutput()
			if err != nil {
				t.Errorf("waypoint conformance failed: %v\n%s", err, out)
			}
			t.Log(string(out[max(len(out)-200, 0):]))
		})
	}
}
