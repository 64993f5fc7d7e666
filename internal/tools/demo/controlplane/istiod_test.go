package controlplane

import (
	"encoding/json"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// readIstiodResources returns the resources in file, which a real istiod sent
// for the manifests in testdata/istiod.yaml.
func readIstiodResources(t *testing.T, file string) map[string]proto.Message {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("../../../../waypoint/config/testdata", file))
	testutil.NoError(t, err)
	var dump struct {
		Resources []json.RawMessage `json:"resources"`
	}
	testutil.NoError(t, json.Unmarshal(b, &dump))
	out := map[string]proto.Message{}
	for _, raw := range dump.Resources {
		var a anypb.Any
		testutil.NoError(t, protojson.Unmarshal(raw, &a))
		m, err := a.UnmarshalNew()
		testutil.NoError(t, err)
		switch r := m.(type) {
		case interface{ GetClusterName() string }:
			out[r.GetClusterName()] = m
		case interface{ GetName() string }:
			out[r.GetName()] = m
		}
	}
	return out
}

func loadMesh(t *testing.T, file string) *manifests.Mesh {
	t.Helper()
	b, err := os.ReadFile(file)
	testutil.NoError(t, err)
	m, err := manifests.Load([]manifests.File{{Name: filepath.Base(file), Data: b}})
	testutil.NoError(t, err)
	return m
}

// TestXDSResourcesMatchIstiod verifies that the demo's control plane generates
// the same resources as istiod, field by field, apart from pod addresses.
func TestXDSResourcesMatchIstiod(t *testing.T) {
	mesh := loadMesh(t, "testdata/istiod.yaml")
	first := netip.MustParseAddr("10.244.0.2") // as in the recorded cluster
	for _, p := range mesh.Pods {
		p.IP = first
		first = first.Next()
	}
	got, err := Build(mesh, Options{IstioVersion: istio.V131}) // the version that was recorded
	testutil.NoError(t, err)
	for typeURL, file := range map[string]string{
		xdsclient.TypeListener: "lds.json", xdsclient.TypeCluster: "cds.json", xdsclient.TypeEndpoint: "eds.json",
	} {
		want := readIstiodResources(t, file)
		for name, w := range want {
			g := got[typeURL][name]
			if g == nil {
				t.Errorf("the demo lacks the resource %s %s", typeURL, name)
				continue
			}
			if !equalAsJSON(t, g, w) {
				t.Errorf("%s %s differs\n got: %s\nwant: %s", typeURL, name, canonicalJSON(t, g), canonicalJSON(t, w))
			}
		}
		if typeURL == xdsclient.TypeEndpoint {
			continue // the recording has only some endpoints
		}
		for _, name := range got.Names(typeURL) {
			if want[name] == nil {
				t.Errorf("the demo sends %s %s, which istiod does not", typeURL, name)
			}
		}
	}
}

// equalAsJSON reports whether a and b have the same JSON form. It does not
// compare bytes, because packed messages may be serialized in different orders.
// The order of filter chains is ignored.
func equalAsJSON(t *testing.T, a, b proto.Message) bool {
	return canonicalJSON(t, a) == canonicalJSON(t, b)
}

func canonicalJSON(t *testing.T, m proto.Message) string {
	t.Helper()
	raw, err := protojson.Marshal(m)
	testutil.NoError(t, err)
	var tree map[string]any
	testutil.NoError(t, json.Unmarshal(raw, &tree))
	if chains, ok := tree["filterChains"].([]any); ok {
		slices.SortFunc(chains, func(a, b any) int {
			x, _ := a.(map[string]any)["name"].(string)
			y, _ := b.(map[string]any)["name"].(string)
			return slices.Compare([]byte(x), []byte(y))
		})
	}
	out, err := json.MarshalIndent(tree, "", " ") // sorted keys and stable whitespace
	testutil.NoError(t, err)
	return string(out)
}
