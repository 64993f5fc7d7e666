package fake

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

const registryPassword = "registry-password"

// startPrivateRegistry starts a password-protected OCI registry that serves the
// image plugin:1, and returns its address.
func startPrivateRegistry(t *testing.T) string {
	t.Helper()
	images := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != registryPassword {
			w.Header().Set("WWW-Authenticate", "Basic")
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		images.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	module, err := os.ReadFile("../../waypoint/filters/wasm/testdata/plugin.wasm")
	testutil.NoError(t, err)
	var layer bytes.Buffer
	z := gzip.NewWriter(&layer)
	w := tar.NewWriter(z)
	testutil.NoError(t, w.WriteHeader(&tar.Header{Name: "plugin.wasm", Size: int64(len(module)), Mode: 0o644}))
	_, err = w.Write(module)
	testutil.NoError(t, err)
	testutil.NoError(t, w.Close())
	testutil.NoError(t, z.Close())
	img, err := mutate.AppendLayers(mutate.MediaType(empty.Image, types.OCIManifestSchema1),
		static.NewLayer(layer.Bytes(), types.OCILayer))
	testutil.NoError(t, err)
	host := strings.TrimPrefix(server.URL, "http://")
	ref, err := name.ParseReference(host + "/plugin:1")
	testutil.NoError(t, err)
	testutil.NoError(t,
		remote.Write(ref, img, remote.WithAuth(&authn.Basic{Username: "reader", Password: registryPassword})))
	return host
}

// TestWasmPluginFromPrivateRegistry verifies that a WasmPlugin like the one in
// Istio's waypoint task runs, and that its image is fetched with the pull
// secret that istiod sends along with it. The waypoint must store the plugin's
// configuration without the secret, so that no configuration dump reveals it.
func TestWasmPluginFromPrivateRegistry(t *testing.T) {
	t.Parallel()
	host := startPrivateRegistry(t)
	config := fmt.Sprintf(`{"auths": {%q: {"username": "reader", "password": %q}}}`, host, registryPassword)
	m := Start(t, Options{Manifests: `
apiVersion: v1
kind: Secret
metadata: {name: pull}
type: kubernetes.io/dockerconfigjson
data: {.dockerconfigjson: ` + base64.StdEncoding.EncodeToString([]byte(config)) + `}
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: plugin}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  url: oci://` + host + `/plugin:1
  phase: AUTHN
  imagePullSecret: pull
  pluginConfig: {greeting: hello}
`})
	m.RunFixtureLine(t, `GET echo:80/ x-do:greet => 200 saw-x-greeting:"{\"greeting\":\"hello\"}"`)
	m.RunFixtureLine(t, `GET echo:80/ x-do:deny => 403 x-by:"plugin\ntwice"`)
	m.RunFixtureLine(t, `GET echo-v1:80/ x-do:deny => 200`)

	var plugin string
	for _, e := range m.Waypoint.XDSClient().Snapshot(xdsclient.TypeExtensionConfig).Entries {
		plugin = e.Name
	}
	kept, ok := m.Waypoint.XDSClient().Get(xdsclient.TypeExtensionConfig, plugin)
	if !ok || strings.Contains(string(kept.Bytes()), registryPassword) {
		t.Errorf("stored plugin = %q (found: %t), want it without the registry password", kept.Bytes(), ok)
	}

	// Confirm that istiod does send the secret in response to the waypoint's
	// request. Otherwise, the check above would prove nothing.
	conn, err := grpc.NewClient(m.Istiod.Addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	testutil.NoError(t, err)
	defer func() { _ = conn.Close() }()
	stream, err := discoveryv3.NewAggregatedDiscoveryServiceClient(conn).DeltaAggregatedResources(t.Context())
	testutil.NoError(t, err)
	testutil.NoError(t, stream.Send(&discoveryv3.DeltaDiscoveryRequest{
		Node:                   m.xdsNode(),
		TypeUrl:                xdsclient.TypeExtensionConfig,
		ResourceNamesSubscribe: []string{plugin},
	}))
	sent, err := stream.Recv()
	testutil.NoError(t, err)
	if len(sent.GetResources()) != 1 ||
		!strings.Contains(string(sent.GetResources()[0].GetResource().GetValue()), registryPassword) {
		t.Errorf("istiod sent %v, want one plugin with the registry password", sent)
	}
}
