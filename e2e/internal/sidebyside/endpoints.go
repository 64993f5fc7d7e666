package sidebyside

import (
	"encoding/json"
	"os"
	"path/filepath"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// EDSCluster returns a cluster whose endpoints [ProxyUnderTest.SetEndpoints]
// can replace. Call it from [Options.EditResources]. localities holds the
// initial LocalityLbEndpoints.
func (ut *ProxyUnderTest) EDSCluster(r *testmesh.XDSResources, name string, localities []any) map[string]any {
	source := jsonObject{"ads": jsonObject{}}
	// Envoy has no control plane here, but it watches files.
	if ut.Name == "Envoy" {
		source = jsonObject{"path_config_source": jsonObject{"path": ut.writeEndpointsFile(name, localities)}}
	} else {
		r.Endpoints = append(r.Endpoints, loadAssignment(name, localities))
	}
	return jsonObject{
		"@type":              "type.googleapis.com/envoy.config.cluster.v3.Cluster",
		"name":               name,
		"type":               "EDS",
		"eds_cluster_config": jsonObject{"service_name": name, "eds_config": source},
	}
}

// SetEndpoints replaces the endpoints of an EDSCluster. It does not wait for
// the proxy to apply them.
func (ut *ProxyUnderTest) SetEndpoints(name string, localities []any) {
	ut.t.Helper()
	if ut.Name == "Envoy" {
		ut.writeEndpointsFile(name, localities)
		return
	}
	update, err := (&testmesh.XDSResources{Endpoints: []jsonObject{loadAssignment(name, localities)}}).ToXDS()
	testutil.NoError(ut.t, err)
	_, err = ut.Proxy.(interface{ ControlPlane() *testmesh.ControlPlane }).ControlPlane().Push(update)
	testutil.NoError(ut.t, err)
}

func loadAssignment(name string, localities []any) jsonObject {
	return jsonObject{
		"@type":        "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
		"cluster_name": name,
		"endpoints":    localities,
	}
}

// writeEndpointsFile replaces the file from which Envoy reads the endpoints of
// the named cluster, and returns the file's path. It renames a temporary file
// into place, because Envoy reloads the file only after a rename.
func (ut *ProxyUnderTest) writeEndpointsFile(name string, localities []any) string {
	ut.t.Helper()
	text, err := json.Marshal(jsonObject{"resources": []any{loadAssignment(name, localities)}})
	testutil.NoError(ut.t, err)
	path := filepath.Join(ut.TempDir, name+".json")
	testutil.NoError(ut.t, os.WriteFile(path+".new", text, 0o600))
	testutil.NoError(ut.t, os.Rename(path+".new", path))
	return path
}
