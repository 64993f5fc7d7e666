package demo

import (
	"bytes"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

func TestDemoReadsSettings(t *testing.T) {
	const settings = `metadata:
  name: waypoint
  annotations:
    proxy.istio.io/config: |
      proxyMetadata:
        GOWAYPOINT_KEEP_ESCAPED_SLASHES: default/cart, sync
        GOWAYPOINT_TRUSTED_GATEWAYS: cluster.local/ns/edge/sa/nginx`
	text := strings.Replace(cartMeshYAML, "metadata: {name: waypoint}", settings, 1) + `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: office}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  rules:
  - from: [{source: {namespaces: [edge], remoteIpBlocks: [203.0.113.0/24]}}]
    to: [{operation: {paths: ["/projects/{*}"]}}]
`
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"mesh.yaml": text})
	for _, c := range []struct {
		from, path string
		want       int
	}{
		{"edge/nginx", "/projects/team%2Fshop", http.StatusOK},
		{"edge/nginx", "/projects/..%2Fadmin", http.StatusForbidden},
		{"edge/other", "/projects/7", http.StatusForbidden},
	} {
		header := map[string]string{"x-demo-to": "cart.default", "x-demo-as": c.from, "x-forwarded-for": "203.0.113.7"}
		if status, body := sendRequest(t, d, http.MethodGet, c.path, header); status != c.want {
			t.Errorf("%s from %s: got %d %q, want %d", c.path, c.from, status, body, c.want)
		}
	}
	mesh := d.mesh.Load()
	if warnings := strings.Join(mesh.Warnings, "\n"); !strings.Contains(warnings, `invalid entry "sync"`) {
		t.Errorf("the warnings are %q, want one about the invalid entry", warnings)
	}

	edited, err := manifests.Load([]manifests.File{{Name: "mesh.yaml", Data: []byte(cartMeshYAML)}})
	testutil.NoError(t, err)
	if err := d.publishMesh(edited); err == nil || !strings.Contains(err.Error(), "restart the demo") {
		t.Errorf("removing the settings gives the error %v, want the advice to restart", err)
	}
}
