package controlplane

import (
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/xdsclient"
	"github.com/gowaypoint/gowaypoint/xdsclient/wds"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// TestBuildMatchesGoldenFiles compares the xDS for each testdata/<name>.yaml
// with <name>.golden. A golden file contains the routes and RBAC filters of
// each chain of main_internal, the endpoints, and the names of all resources.
// TestXDSResourcesMatchIstiod verifies the contents of the other resources.
func TestBuildMatchesGoldenFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.yaml")
	if err != nil || len(files) < 2 {
		t.Fatalf("found %v fixtures (error: %v), want at least two", len(files), err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			golden.Check(t, strings.TrimSuffix(file, ".yaml")+".golden", dumpResources(t, file))
		})
	}
}

func dumpResources(t *testing.T, file string) string {
	t.Helper()
	res, err := Build(loadMesh(t, file), Options{})
	testutil.NoError(t, err)
	var out strings.Builder
	section := func(name string, m proto.Message) {
		out.WriteString("-- " + name + " --\n" + canonicalJSON(t, m) + "\n")
	}
	main := res[xdsclient.TypeListener]["main_internal"].(*listenerv3.Listener)
	section("filter_chain_matcher", main.GetFilterChainMatcher())
	for _, c := range main.GetFilterChains() {
		for _, f := range c.GetFilters() {
			var m hcmv3.HttpConnectionManager
			if f.GetTypedConfig().MessageIs(&m) {
				testutil.NoError(t, f.GetTypedConfig().UnmarshalTo(&m))
				section(c.GetName()+" routes", m.GetRouteConfig())
				for _, hf := range m.GetHttpFilters() {
					if strings.HasSuffix(hf.GetName(), ".rbac") {
						section(c.GetName()+" "+hf.GetName(), hf.GetTypedConfig())
					}
				}
			} else if strings.HasSuffix(f.GetName(), ".rbac") {
				section(c.GetName()+" "+f.GetName(), f.GetTypedConfig())
			}
		}
	}
	for _, name := range res.Names(xdsclient.TypeEndpoint) {
		section(name, res[xdsclient.TypeEndpoint][name])
	}
	out.WriteString("-- names --\n")
	for _, typ := range pushOrder {
		for _, name := range res.Names(typ) {
			out.WriteString(typ[strings.LastIndexByte(typ, '.')+1:] + " " + name + "\n")
		}
	}
	return out.String()
}

// TestWorkloadResourceDecodes verifies that the waypoint decodes the manually
// encoded workload messages to the intended values.
func TestWorkloadResourceDecodes(t *testing.T) {
	mesh := loadMesh(t, "testdata/istiod.yaml")
	for _, p := range mesh.Pods {
		raw, err := proto.Marshal(workloadResource(p))
		testutil.NoError(t, err)
		w, err := wds.Decode(raw)
		testutil.NoError(t, err)
		canonical, revision := p.CanonicalService()
		if want := workloadUID(p); w.UID != want {
			t.Errorf("pod %s: UID = %q, want %q", p.Name, w.UID, want)
		}
		if w.Name != p.Name {
			t.Errorf("pod %s: Name = %q, want %q", p.Name, w.Name, p.Name)
		}
		if w.Namespace != p.Namespace {
			t.Errorf("pod %s: Namespace = %q, want %q", p.Name, w.Namespace, p.Namespace)
		}
		if w.CanonicalName != canonical {
			t.Errorf("pod %s: CanonicalName = %q, want %q", p.Name, w.CanonicalName, canonical)
		}
		if w.CanonicalRevision != revision {
			t.Errorf("pod %s: CanonicalRevision = %q, want %q", p.Name, w.CanonicalRevision, revision)
		}
		if w.ClusterID != clusterID {
			t.Errorf("pod %s: ClusterID = %q, want %q", p.Name, w.ClusterID, clusterID)
		}
		if w.WorkloadName != p.WorkloadName {
			t.Errorf("pod %s: WorkloadName = %q, want %q", p.Name, w.WorkloadName, p.WorkloadName)
		}
		if got := w.WorkloadType.String(); got != "pod" {
			t.Errorf(`pod %s: WorkloadType = %q, want "pod"`, p.Name, got)
		}
		if got, want := w.Identity(), p.ServiceAccount.Principal(); got != want {
			t.Errorf("pod %s: Identity() = %q, want %q", p.Name, got, want)
		}
		if len(w.Addresses) != 1 || w.Addresses[0] != p.IP {
			t.Errorf("pod %s: Addresses = %v, want [%v]", p.Name, w.Addresses, p.IP)
		}
	}
}
