package fake

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

var update = flag.Bool("update", false, "rewrite ../faults/testdata/mesh.json")

// The bench of troubles runs on what istiod makes of ../faults/testdata/mesh.yaml. It has that in a file, so that its waypoints need no istiod in
// their tests' process, whose linking takes minutes. Here a real istiod says whether the file is still true.
func TestMeshOfFaults(t *testing.T) {
	// istiod keeps the first file logger of its process for good, which may be another test's.
	const childEnvVar = "GOWAYPOINT_MESH_OF_FAULTS"
	if os.Getenv(childEnvVar) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestMeshOfFaults$",
			fmt.Sprint("-update=", *update)) //nolint:gosec // this program
		cmd.Env = append(os.Environ(), childEnvVar+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	const dir, file = "../faults/testdata/", "mesh.json"
	read := func(name string) string {
		text, err := os.ReadFile(dir + name)
		testutil.NoError(t, err)
		return string(text)
	}
	m := &Mesh{T: t, Pods: map[string]*Pod{}, hosts: map[string]string{}}
	var err error
	m.ca, err = testmesh.NewCA()
	testutil.NoError(t, err)
	objects := &manifestSet{}
	_, err = objects.parse(read("mesh.yaml"))
	testutil.NoError(t, err)
	m.Istiod = newIstiod(t, objects, read("meshconfig.yaml"))
	_, resolver := startDNS(t, nil)
	m.startServer(resolver, nil)

	// A line for each resource, so that a difference can be read.
	got := &bytes.Buffer{}
	for i, kind := range []struct{ name, url string }{
		{"clusters", xdsclient.TypeCluster}, {"endpoints", xdsclient.TypeEndpoint},
		{"listeners", xdsclient.TypeListener},
	} {
		fmt.Fprintf(got, "%c%q: [", "{,,"[i], kind.name)
		for j, e := range m.Server.XDS().Snapshot(kind.url).Entries {
			text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(&anypb.Any{
				TypeUrl: kind.url, Value: e.Accepted.Value,
			})
			testutil.NoError(t, err)
			got.WriteString([]string{"\n", ",\n"}[min(j, 1)])
			testutil.NoError(t, json.Compact(got, text)) // protojson's spaces are random
		}
		got.WriteString("]\n")
	}
	got.WriteString("}\n")
	if *update {
		testutil.NoError(t, os.WriteFile(dir+file, got.Bytes(), 0o600))
	}
	want := strings.Split(read(file), "\n")
	for i, line := range strings.Split(got.String(), "\n") {
		if i >= len(want) || line != want[i] {
			t.Fatalf("istiod makes something else of mesh.yaml than %s says in line %d: run this test with -update\n%s",
				file, i+1, line)
		}
	}
}
