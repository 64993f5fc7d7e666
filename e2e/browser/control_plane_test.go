package browser

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/chromedp"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	meshv1 "istio.io/api/mesh/v1alpha1"
	securityv1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/ca"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/controlplane"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/node"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// This file tests the states that "waypoint demo" cannot reach. It runs the proxy with
// the demo's parts, so that a test can send any xDS and stop the control plane.

// A controlledMesh runs the Services in testdata/shop.yaml.
type controlledMesh struct {
	t            *testing.T
	mesh         *manifests.Mesh
	authority    *ca.CA
	network      *node.Network
	controlPlane *controlplane.Server
	client       *node.Client
	adminURL     string
}

func startControlledMesh(t *testing.T) *controlledMesh {
	t.Helper()
	m := &controlledMesh{
		t:         t,
		mesh:      testutil.Must(manifests.Load(testutil.Must(manifests.ReadPath(filepath.Join("testdata", "shop.yaml"))))),
		authority: testutil.Must(ca.New()),
		network:   node.NewNetwork(),
	}
	controlPlane, listener, err := controlplane.NewServer(t.Context(), m.authority)
	testutil.NoError(t, err)
	m.controlPlane = controlPlane
	go func() { _ = controlPlane.Serve(listener) }() // ends with Close
	t.Cleanup(controlPlane.Close)
	testutil.NoError(t, controlPlane.SetResources(m.resources()))

	pods := node.NewDestination(m.authority, m.network, slog.New(slog.DiscardHandler))
	t.Cleanup(pods.Close)
	testutil.NoError(t, pods.SyncPods(m.mesh.Pods, nil))
	m.startWaypoint()
	m.client = node.NewClient(m.authority, m.network)
	t.Cleanup(m.client.Close)
	return m
}

func (m *controlledMesh) waypointIdentity() string {
	return manifests.ServiceAccount(m.mesh.Waypoint).Principal()
}

func (m *controlledMesh) loadBootstrap(token string) *bootstrap.Bootstrap {
	root := m.t.TempDir()
	for name, text := range map[string]string{
		"var/run/secrets/istio/root-cert.pem": string(m.authority.RootPEM()),
		"var/run/secrets/tokens/istio-token":  token,
		"etc/istio/pod/labels":                `gateway.networking.k8s.io/gateway-name="waypoint"`,
	} {
		file := filepath.Join(root, name)
		testutil.NoError(m.t, os.MkdirAll(filepath.Dir(file), 0o700))
		testutil.WriteFile(m.t, file, text)
	}
	proxyConfig := testutil.Must(json.Marshal(map[string]string{"discoveryAddress": m.controlPlane.Addr()}))
	return testutil.Must(bootstrap.Load(bootstrap.Options{
		Args: []string{"proxy", "waypoint", "--domain", "shop.svc.cluster.local", "--serviceCluster", "waypoint.shop"},
		Env: []string{
			"POD_NAME=waypoint-1", "POD_NAMESPACE=shop", "SERVICE_ACCOUNT=waypoint", "ISTIO_META_CLUSTER_ID=Kubernetes",
			"INSTANCE_IP=" + manifests.WaypointIP.String(), "CA_ADDR=" + m.controlPlane.Addr(),
			"PROXY_CONFIG=" + string(proxyConfig),
		},
		RootDir:        root,
		InterfaceAddrs: func() ([]net.Addr, error) { return nil, nil },
	}))
}

func (m *controlledMesh) startWaypoint() {
	log := slog.New(slog.DiscardHandler)
	token := m.authority.NewToken(m.waypointIdentity())
	b := m.loadBootstrap(token)
	b.Identity.Log = log
	store := identity.NewStore(identity.StoreOptions{RootDir: b.RootDir, Log: log})
	m.t.Cleanup(store.Close)
	proxy := testutil.Must(waypoint.New(waypoint.Config{
		Node:           b.Node,
		IdentitySource: testutil.Must(identity.NewSource(b.Identity)),
		Secrets:        store,
		Logger:         log,
		XDS: xdsclient.Config{
			Target:     b.Discovery.Address,
			ServerName: controlplane.ServerName,
			RootCAs:    func() (*x509.CertPool, error) { return m.authority.RootCertPool(), nil },
			Token:      func() (string, error) { return token, nil },
		},
		Listen: m.network.ListenFuncFor(manifests.WaypointIP),
		Dialer: m.network,
	}))

	const anyPort = "127.0.0.1:0"
	server := admin.New(admin.DataSources{Proxy: proxy, LogLevel: new(slog.LevelVar)}, admin.Options{
		AdminAddr: anyPort, StatusAddr: anyPort, HealthAddr: anyPort, PrometheusAddr: anyPort, Logger: log,
	})
	testutil.NoError(m.t, server.Listen())
	m.adminURL = "http://" + server.AdminAddr().String()

	// Both run until the test ends, and the page would show an earlier failure.
	var running sync.WaitGroup
	running.Go(func() { _ = proxy.Run(m.t.Context()) })
	running.Go(func() { _ = server.Run(m.t.Context()) })
	m.t.Cleanup(running.Wait)
	testutil.WaitFor(m.t, "the waypoint to be ready", func() bool { return proxy.Ready() == nil })
}

// resources returns the xDS of the unchanged mesh.
func (m *controlledMesh) resources() controlplane.Resources {
	return testutil.Must(controlplane.Build(m.mesh, controlplane.Options{}))
}

// editCatalog changes how the Service catalog handles HTTP in resources.
func (m *controlledMesh) editCatalog(resources controlplane.Resources, edit func(*hcmv3.HttpConnectionManager)) {
	chains := resources[xdsclient.TypeListener]["main_internal"].(*listenerv3.Listener).GetFilterChains()
	i := slices.IndexFunc(chains, func(c *listenerv3.FilterChain) bool { return strings.Contains(c.GetName(), "catalog") })
	config := chains[i].GetFilters()[0].GetTypedConfig()
	manager := &hcmv3.HttpConnectionManager{}
	testutil.NoError(m.t, config.UnmarshalTo(manager))
	edit(manager)
	testutil.NoError(m.t, config.MarshalFrom(manager))
}

// getFromCatalog returns the status of a request to the Service catalog.
func (m *controlledMesh) getFromCatalog(path string) int {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) {
		proxy := netip.AddrPortFrom(manifests.WaypointIP, 15008)
		return m.client.OpenTunnel(ctx, m.mesh.Pods[0], proxy, m.waypointIdentity(), address)
	}
	client := &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	response, err := client.Get("http://" + m.mesh.Service("shop", "catalog").VIP.String() + path)
	testutil.NoError(m.t, err)
	testutil.NoError(m.t, response.Body.Close())
	return response.StatusCode
}

func parseProto[M proto.Message](t *testing.T, message M, text string) M {
	t.Helper()
	testutil.NoError(t, protojson.Unmarshal([]byte(text), message))
	return message
}

// addCustomPolicy makes the provider on a loopback port decide about /admin/* of catalog.
func (m *controlledMesh) addCustomPolicy(port int, annotations map[string]string) {
	target := m.mesh.Target(m.mesh.Service("shop", "catalog"))
	target.Providers = append(target.Providers, parseProto(m.t, &meshv1.MeshConfig_ExtensionProvider{},
		`{"name": "opa", "envoyExtAuthzHttp": {"service": "opa.shop.svc.cluster.local", "port": 80}}`))
	policy := istio.Policy{Namespace: "shop", Name: "ask-opa", Spec: parseProto(m.t, &securityv1.AuthorizationPolicy{},
		`{"targetRefs": [{"kind": "Service", "name": "catalog"}], "action": "CUSTOM", "provider": {"name": "opa"},
		"rules": [{"to": [{"operation": {"paths": ["/admin/*"]}}]}]}`)}
	policy.Annotations = annotations
	rules := testutil.Must(istio.Compile([]istio.Policy{policy}, *target))

	resources := m.resources()
	const cluster = "outbound|80||opa.shop.svc.cluster.local"
	resources[xdsclient.TypeCluster][cluster] = parseProto(m.t, &clusterv3.Cluster{}, fmt.Sprintf(
		`{"name": %q, "type": "STATIC", "loadAssignment": {"clusterName": %[1]q, "endpoints": [{"lbEndpoints": [
		{"endpoint": {"address": {"socketAddress": {"address": "127.0.0.1", "portValue": %d}}}}]}]}}`, cluster, port))
	m.editCatalog(resources, func(manager *hcmv3.HttpConnectionManager) {
		manager.HttpFilters = append(rules.HTTPFilters(), manager.GetHttpFilters()...)
	})
	testutil.NoError(m.t, m.controlPlane.SetResources(resources))
}

func TestUIShowsCustomPolicy(t *testing.T) {
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/admin/open" {
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer provider.Close()
	m := startControlledMesh(t)
	m.addCustomPolicy(provider.Listener.Addr().(*net.TCPAddr).Port, nil)
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(m.adminURL+"/#open=catalog.shop.svc.cluster.local&policy-search=catalog"))
	waitForText(ctx, t, "#services .policies", "ask-opa")
	var statuses []int
	for _, path := range []string{"/items", "/admin/open", "/admin/users", "/admin/users"} {
		statuses = append(statuses, m.getFromCatalog(path))
	}
	if want := []int{200, 200, 403, 403}; !slices.Equal(statuses, want) {
		t.Fatalf("statuses = %v, want %v", statuses, want)
	}

	waitForText(ctx, t, "#services .policies", "shop/ask-opa1 allowed, 2 denied since startup")
	waitForText(ctx, t, "#latest", "shop/ask-opa")
	waitForValue(ctx, t, `document.querySelectorAll("#latest .explain").length`, "0") // only the provider knows why
	openTab(ctx, t, "policies")
	waitForValue(ctx, t, policyRowsScript, "shop/ask-opa | catalog.shop | denied | 2\nshop/ask-opa | catalog.shop | allowed | 1")
	waitForText(ctx, t, "#policies", "to paths [/admin/*]")
	checkEachTab(ctx, t, "custom")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// TestDryRunCustomPolicyShowsAsRealDenial covers the dry run that istiod turns into a
// DENY rule. Its requests must not look as if they were still allowed.
func TestDryRunCustomPolicyShowsAsRealDenial(t *testing.T) {
	provider := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer provider.Close()
	m := startControlledMesh(t)
	m.addCustomPolicy(provider.Listener.Addr().(*net.TCPAddr).Port, map[string]string{istio.DryRun: "true"})
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(m.adminURL+"/#tab=policies&policy-search=ask-opa"))
	waitForText(ctx, t, "#policies", "shop/ask-opa")
	if status := m.getFromCatalog("/admin/users"); status != http.StatusForbidden {
		t.Fatalf("status = %d, want 403", status)
	}

	waitForVisibleText(ctx, t, "#denials", "/admin/users")
	waitForValue(ctx, t, policyRowsScript, "shop/ask-opa | catalog.shop | denied | 1")
	waitForScript(ctx, t, `document.querySelector("#would-deny-section").hidden`)
}

func TestUIShowsRejectedUpdateAndLostIstiod(t *testing.T) {
	m := startControlledMesh(t)
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(m.adminURL))
	waitForText(ctx, t, "#facts", "✓ istiod")

	invalid := m.resources()
	m.editCatalog(invalid, func(manager *hcmv3.HttpConnectionManager) {
		match := manager.GetRouteConfig().GetVirtualHosts()[0].GetRoutes()[0].GetMatch()
		match.PathSpecifier = &routev3.RouteMatch_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: "/("}}
	})
	testutil.NoError(t, m.controlPlane.SetResources(invalid))
	waitForVisibleText(ctx, t, "#facts", "! 1 configuration update rejected")
	waitForVisibleText(ctx, t, "#problems", "catalog.shop")
	checkPageLayouts(ctx, t, "rejected-update-overview")
	openTab(ctx, t, "configuration")
	waitForVisibleText(ctx, t, "#parts", "catalog.shop")
	checkPageLayouts(ctx, t, "rejected-update")
	testutil.NoError(t, m.controlPlane.SetResources(m.resources()))
	waitForText(ctx, t, "#config-summary", "All configuration is supported")

	m.controlPlane.Close()
	openTab(ctx, t, "overview")
	waitForVisibleText(ctx, t, "#facts", "✕ istiod unreachable: configuration may be stale")
	if status := m.getFromCatalog("/items"); status != http.StatusOK {
		t.Errorf("without istiod, the status is %d, want 200", status)
	}
	waitForText(ctx, t, "#map", "catalog.shop")
	checkPageLayouts(ctx, t, "lost-istiod")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}
