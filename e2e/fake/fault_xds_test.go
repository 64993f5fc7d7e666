package fake

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// TestFaultTestXDSConfigIsUpToDate verifies that the saved xDS configuration
// for the fault injection tests, ../faults/testdata/mesh.json, is up to date.
// It must match the configuration that a real istiod generates from mesh.yaml
// in that directory. Those tests read the saved file so that their test binary
// does not need istiod, which takes minutes to link.
func TestFaultTestXDSConfigIsUpToDate(t *testing.T) {
	// Run in a separate process, because istiod permanently caches the first
	// file logger of its process, which may belong to another test.
	const childEnvVar = "GOWAYPOINT_MESH_OF_FAULTS"
	if os.Getenv(childEnvVar) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestFaultTestXDSConfigIsUpToDate$",
			fmt.Sprint("-update=", golden.Updating()))
		cmd.Env = append(os.Environ(), childEnvVar+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("the test's subprocess failed: %v\n%s", err, out)
		}
		return
	}
	const dir, file = "../faults/testdata/", "mesh.json"
	read := func(name string) string {
		text, err := os.ReadFile(dir + name)
		testutil.NoError(t, err)
		return string(text)
	}
	m := &Mesh{T: t, Pods: map[string]*Pod{}, loopbackByVirtualAddr: map[string]string{}}
	var err error
	m.ca, err = testmesh.NewCA()
	testutil.NoError(t, err)
	objects := &manifestSet{}
	_, err = objects.parse(read("mesh.yaml"))
	testutil.NoError(t, err)
	m.Istiod = newIstiod(t, objects, read("meshconfig.yaml"))
	_, resolver := startDNS(t, nil)
	m.startWaypoint(resolver, nil)

	// Write one line per resource, so that diffs are readable.
	got := &bytes.Buffer{}
	for i, kind := range []struct{ name, url string }{
		{"clusters", xdsclient.TypeCluster}, {"endpoints", xdsclient.TypeEndpoint},
		{"listeners", xdsclient.TypeListener},
	} {
		fmt.Fprintf(got, "%c%q: [", "{,,"[i], kind.name)
		for j, e := range m.Waypoint.XDSClient().Snapshot(kind.url).Entries {
			text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(&anypb.Any{
				TypeUrl: kind.url,
				Value:   e.Accepted.Value,
			})
			testutil.NoError(t, err)
			got.WriteString([]string{"\n", ",\n"}[min(j, 1)])
			testutil.NoError(t, json.Compact(got, text)) // protojson's whitespace is random
		}
		got.WriteString("]\n")
	}
	got.WriteString("}\n")
	golden.Check(t, dir+file, got.String())
}
