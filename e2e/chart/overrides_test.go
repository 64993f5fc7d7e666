package chart

import (
	"fmt"
	"io/fs"
	"os"
	"reflect"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/charts"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestAllValuesCanBeOverridden verifies that testdata/every.yaml changes every
// value of the chart, and that the chart renders with those values.
func TestAllValuesCanBeOverridden(t *testing.T) {
	values, err := os.ReadFile("testdata/every.yaml")
	testutil.NoError(t, err)
	raw, err := fs.ReadFile(charts.WaypointChartFS(), "values.yaml")
	testutil.NoError(t, err)
	var defaults, overrides map[string]any
	testutil.NoError(t, yaml.Unmarshal(raw, &defaults))
	testutil.NoError(t, yaml.Unmarshal(values, &overrides))
	for _, path := range unchangedValuePaths("", defaults, overrides) {
		t.Errorf("testdata/every.yaml does not override %v", path)
	}
	_, objects := mustRender(t, string(values))
	if len(objects.Deployments) != 2 {
		t.Errorf("number of Deployments = %d, want 2", len(objects.Deployments))
	}
	if len(objects.PrometheusRules) != 1 {
		t.Errorf("number of PrometheusRules = %d, want 1", len(objects.PrometheusRules))
	}
	if len(objects.PodMonitors) != 2 {
		t.Errorf("number of PodMonitors = %d, want 2", len(objects.PodMonitors))
	}
	if len(objects.NetworkPolicies) != 2 {
		t.Errorf("number of NetworkPolicies = %d, want 2", len(objects.NetworkPolicies))
	}
	if len(objects.ConfigMaps) != 2 {
		t.Errorf("number of ConfigMaps = %d, want 2", len(objects.ConfigMaps))
	}
}

// unchangedValuePaths returns the paths of the Helm values in defaults that are
// either missing from overrides or have the same value there.
func unchangedValuePaths(path string, defaults, overrides any) (paths []string) {
	d, ok := defaults.(map[string]any)
	if c, both := overrides.(map[string]any); ok && both && len(d) > 0 {
		for key, value := range d {
			paths = append(paths, unchangedValuePaths(fmt.Sprintf("%s/%s", path, key), value, c[key])...)
		}
		return paths
	}
	if path == "/defaults/proxyMetadata/ISTIO_META_ENABLE_HBONE" {
		return nil // a waypoint requires HBONE
	}
	if overrides == nil || reflect.DeepEqual(defaults, overrides) {
		return []string{path}
	}
	return nil
}

// TestRevocationListsAreMountedOnce verifies the mount for a renamed ConfigMap, and for values
// that have a mount of their own.
func TestRevocationListsAreMountedOnce(t *testing.T) {
	const path = "/var/run/secrets/istio/crl"
	own := func(name, mountPath string) string {
		return "defaults: {volumes: [{name: " + name + ", configMap: {name: mine}}], volumeMounts: [{name: " + name + ", mountPath: " + mountPath + "}]}"
	}
	for values, want := range map[string]string{
		"":                                   "istio-ca-crl",
		"istio: {crlConfigMapName: renamed}": "renamed",
		own("istio-ca-crl", path):            "mine",
		own("crl", path+"/"):                 "mine",
		own("other", path+"-other"):          "istio-ca-crl",
	} {
		_, rendered := mustRender(t, values+"\nwaypoints: [{name: waypoint, namespace: default}]")
		pod := rendered.Deployments["default/waypoint"].Spec.Template.Spec
		var got []string
		for _, mount := range pod.Containers[0].VolumeMounts {
			for _, volume := range pod.Volumes {
				if strings.TrimSuffix(mount.MountPath, "/") == path && volume.Name == mount.Name {
					got = append(got, volume.ConfigMap.Name)
				}
			}
		}
		if len(got) != 1 || got[0] != want {
			t.Errorf("%q: the ConfigMaps at %s are %q, want only %s", values, path, got, want)
		}
	}
}
