package admin

import (
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// istioctlTypeResolver resolves types as istioctl does when it reads a dump,
// dropping the content of unknown types.
type istioctlTypeResolver struct{ *protoregistry.Types }

func (r istioctlTypeResolver) FindMessageByURL(url string) (protoreflect.MessageType, error) {
	if t, err := r.Types.FindMessageByURL(url); err == nil {
		return t, nil
	}
	return (&emptypb.Empty{}).ProtoReflect().Type(), nil
}

func parseConfigDump(t *testing.T, body string) map[string]*anypb.Any {
	t.Helper()
	var d adminv3.ConfigDump
	o := protojson.UnmarshalOptions{DiscardUnknown: true, Resolver: istioctlTypeResolver{protoregistry.GlobalTypes}}
	if err := o.Unmarshal([]byte(body), &d); err != nil {
		t.Fatalf("decoding the response: %v\n%s", err, body)
	}
	out := map[string]*anypb.Any{}
	for _, a := range d.GetConfigs() {
		out[strings.TrimPrefix(a.GetTypeUrl(), typeURLPrefix+"envoy.admin.v3.")] = a
	}
	return out
}

func decodeDumpSection[T proto.Message](t *testing.T, sections map[string]*anypb.Any, into T) T {
	t.Helper()
	name := string(into.ProtoReflect().Descriptor().Name())
	if sections[name] == nil {
		t.Fatalf("no section %s among %v", name, slices.Collect(maps.Keys(sections)))
	}
	testutil.NoError(t, sections[name].UnmarshalTo(into))
	return into
}

func TestConfigDumpContainsReceivedResources(t *testing.T) {
	e := newTestEnv(t, unknownExtensionListener(), &listenerv3.Listener{Name: rejectedListenerName},
		clusterWithoutEndpoints())
	body := e.getAdminBody("/config_dump?include_eds")
	sections := parseConfigDump(t, body)
	wantSections := []string{"BootstrapConfigDump", "ClustersConfigDump", "EcdsConfigDump", "EndpointsConfigDump",
		"ListenersConfigDump",
		"RoutesConfigDump", "ScopedRoutesConfigDump", "SecretsConfigDump"}
	if got := slices.Sorted(maps.Keys(sections)); !slices.Equal(got, wantSections) {
		t.Errorf("dump sections = %v, want %v", got, wantSections)
	}

	echoed := func(url, name string, a *anypb.Any) {
		t.Helper()
		m, err := a.UnmarshalNew()
		testutil.NoError(t, err)
		if want := testutil.Must(e.ads.Get(url, name).UnmarshalNew()); !proto.Equal(m, want) {
			t.Errorf("%s is dumped as\n%v\nwant\n%v", name, m, want)
		}
	}
	clusters := decodeDumpSection(t, sections, &adminv3.ClustersConfigDump{})
	active, warming := clusters.GetDynamicActiveClusters(), clusters.GetDynamicWarmingClusters()
	if len(active) != len(e.ads.List(xdsclient.TypeCluster))-1 || len(warming) != 1 {
		t.Errorf("the dump has %d active clusters and the warming %v, want all but one active", len(active), warming)
	} else {
		echoed(xdsclient.TypeCluster, "cold", warming[0].GetCluster())
	}
	for _, c := range clusters.GetDynamicActiveClusters() {
		m, err := c.GetCluster().UnmarshalNew()
		testutil.NoError(t, err)
		echoed(xdsclient.TypeCluster, m.(interface{ GetName() string }).GetName(), c.GetCluster())
		if c.GetLastUpdated() == nil {
			t.Error("the dumped cluster lacks last_updated")
		}
	}

	endpoints := decodeDumpSection(t, sections, &adminv3.EndpointsConfigDump{})
	if n := len(endpoints.GetDynamicEndpointConfigs()); n < len(e.ads.List(xdsclient.TypeEndpoint)) {
		t.Errorf("the dump has %d endpoint configs, want all that were sent", n)
	}

	names := 0
	for _, l := range decodeDumpSection(t, sections, &adminv3.ListenersConfigDump{}).GetDynamicListeners() {
		switch l.GetName() {
		case rejectedListenerName:
			if got := l.GetActiveState(); got != nil {
				t.Errorf("rejected listener's active state = %v, want nil", got)
			}
			if got := l.GetErrorState().GetDetails(); !strings.Contains(got, "must be set") {
				t.Errorf(`rejected listener's error details = %q, want them to contain "must be set"`, got)
			}
			if l.GetErrorState().GetFailedConfiguration() == nil {
				t.Error("rejected listener's error state has no failed configuration")
			}
		case "odd": // istioctl also drops the unknown content
			if l.GetActiveState() == nil {
				t.Errorf("the listener with an unknown extension is dumped as %v", l)
			}
		default:
			names++
			echoed(xdsclient.TypeListener, l.GetName(), l.GetActiveState().GetListener())
		}
	}
	if names != len(e.ads.List(xdsclient.TypeListener))-2 {
		t.Errorf("the dump has %d listeners, want two fewer than were sent", names)
	}
	for _, want := range []string{
		`"@type": "type.googleapis.com/example.not.Linked"`, `"undecoded_bytes": 8`, `"undecoded_sha256": "`,
	} {
		if !strings.Contains(body, want) {
			t.Errorf("the unknown extension is not described: no %s", want)
		}
	}

	boot := decodeDumpSection(t, sections, &adminv3.BootstrapConfigDump{})
	if boot.GetBootstrap().GetNode().GetId() != nodeID ||
		boot.GetBootstrap().GetAdmin().GetAddress().GetSocketAddress().GetAddress() != "127.0.0.1" {
		t.Errorf("bootstrap = %v, want node %v and the admin address 127.0.0.1", boot, nodeID)
	}
}

// TestDumpIsReadableByKiali verifies that the dump can be decoded as Kiali does
// it, with encoding/json and the proto field names.
func TestDumpIsReadableByKiali(t *testing.T) {
	e := newTestEnv(t)
	var d struct {
		Configs []struct {
			Type      string `json:"@type"`
			Listeners []struct {
				Active struct {
					Listener struct {
						Address struct {
							Socket struct {
								Port int `json:"port_value"`
							} `json:"socket_address"`
						} `json:"address"`
						Chains []any `json:"filter_chains"`
					} `json:"listener"`
				} `json:"active_state"`
			} `json:"dynamic_listeners"`
		} `json:"configs"`
	}
	testutil.NoError(t, json.Unmarshal([]byte(e.getAdminBody("/config_dump")), &d))
	found := false
	for _, c := range d.Configs {
		if strings.HasSuffix(c.Type, "EndpointsConfigDump") {
			t.Error("the dump includes endpoints, want them only on request")
		}
		for _, l := range c.Listeners {
			found = found || (l.Active.Listener.Address.Socket.Port == 15008 && len(l.Active.Listener.Chains) == 1)
		}
	}
	if !found {
		t.Error("the dump has no listener on port 15008")
	}
}

// TestInlineRoutesAreDumpedAsStatic verifies that routes inside listeners
// appear as static routes. Otherwise istioctl prints "no routes found" for a
// waypoint.
func TestInlineRoutesAreDumpedAsStatic(t *testing.T) {
	e := newTestEnv(t)
	routes := decodeDumpSection(t,
		parseConfigDump(t, e.getAdminBody("/config_dump?mask=dynamic_route_configs,static_route_configs")),
		&adminv3.RoutesConfigDump{})
	found := map[string]int{}
	for _, r := range routes.GetStaticRouteConfigs() {
		var rc routev3.RouteConfiguration
		testutil.NoError(t, r.GetRouteConfig().UnmarshalTo(&rc))
		found[rc.GetName()]++
		if len(rc.GetVirtualHosts()) == 0 {
			t.Errorf("%s has no virtual hosts", rc.GetName())
		}
	}
	if found["default"] == 0 || found["inbound-vip|5000|http|helloworld.default.svc.cluster.local"] != 1 {
		t.Errorf(`static routes = %v, want "default" and one for helloworld`, found)
	}
}

func TestDumpRedactsSecrets(t *testing.T) {
	e := newTestEnv(t)
	body := e.getAdminBody("/config_dump?mask=dynamic_active_secrets,dynamic_warming_secrets")
	if strings.Contains(body, "PRIVATE KEY") {
		t.Fatal("the private key is in the dump")
	}
	sections := parseConfigDump(t, body)
	if len(sections) != 1 {
		t.Errorf("sections = %v, want only the secrets", sections)
	}
	secrets := decodeDumpSection(t, sections, &adminv3.SecretsConfigDump{})
	got := map[string]*tlsv3.Secret{}
	for _, s := range secrets.GetDynamicActiveSecrets() {
		var sec tlsv3.Secret
		testutil.NoError(t, s.GetSecret().UnmarshalTo(&sec))
		got[s.GetName()] = &sec
	}
	c := got["default"].GetTlsCertificate()
	if string(c.GetPrivateKey().GetInlineBytes()) != redactedText ||
		!strings.HasPrefix(string(c.GetCertificateChain().GetInlineBytes()), "-----BEGIN CERTIFICATE") {
		t.Errorf("secret default = %v, want its chain and a redacted key", got["default"])
	}
	if got["ROOTCA"].GetValidationContext().GetTrustedCa().GetInlineBytes() == nil {
		t.Errorf("secret ROOTCA = %v, want its trusted CA inline", got["ROOTCA"])
	}
	warm := secrets.GetDynamicWarmingSecrets()
	if len(warm) != 1 {
		t.Fatalf("warming secrets = %v, want one", warm)
	}
	if got := warm[0].GetName(); got != "kubernetes://never" {
		t.Errorf(`warming secret's name = %q, want "kubernetes://never"`, got)
	}
	if got := warm[0].GetVersionInfo(); got != "uninitialized" {
		t.Errorf(`warming secret's version = %q, want "uninitialized"`, got)
	}
}

// TestConfigDumpQueryParameters verifies the queries that istioctl sends, and
// that invalid queries receive the same status as from Envoy.
func TestConfigDumpQueryParameters(t *testing.T) {
	e := newTestEnv(t)
	for query, want := range map[string]string{
		"mask=dynamic_active_clusters,dynamic_warming_clusters,static_clusters": "ClustersConfigDump",
		"mask=dynamic_listeners,static_listeners":                               "ListenersConfigDump",
		"mask=bootstrap":                                 "BootstrapConfigDump",
		"mask=bootstrap.node.id":                         "BootstrapConfigDump",
		"include_eds=true&mask=dynamic_endpoint_configs": "EndpointsConfigDump",
		"mask=ecds_filters":                              "EcdsConfigDump",
	} {
		sections := parseConfigDump(t, e.getAdminBody("/config_dump?"+query))
		if len(sections) != 1 || sections[want] == nil {
			t.Errorf("%s: %v, want %s alone", query, slices.Collect(maps.Keys(sections)), want)
		}
	}
	boot := decodeDumpSection(t, parseConfigDump(t, e.getAdminBody("/config_dump?mask=bootstrap.node.id")),
		&adminv3.BootstrapConfigDump{})
	if got := boot.GetBootstrap().GetNode().GetId(); got != nodeID {
		t.Errorf("masked node ID = %q, want %q", got, nodeID)
	}
	if got := boot.GetBootstrap().GetDynamicResources(); got != nil {
		t.Errorf("masked dynamic resources = %v, want nil", got)
	}
	if got := boot.GetLastUpdated(); got != nil {
		t.Errorf("masked update time = %v, want nil", got)
	}

	one := e.getAdminBody(
		"/config_dump?resource=dynamic_active_clusters&name_regex=main_intern.l&mask=cluster.name,cluster.type")
	var d adminv3.ConfigDump
	testutil.NoError(t, protojson.Unmarshal([]byte(one), &d))
	var c adminv3.ClustersConfigDump_DynamicCluster
	if len(d.GetConfigs()) != 1 || d.GetConfigs()[0].UnmarshalTo(&c) != nil {
		t.Fatalf("filtered dump = %v, want one cluster", one)
	}
	if m, err := c.GetCluster().UnmarshalNew(); err != nil || !proto.Equal(m, &clusterv3.Cluster{
		Name:                 "main_internal",
		ClusterDiscoveryType: &clusterv3.Cluster_Type{Type: clusterv3.Cluster_STATIC},
	}) {
		t.Errorf("masked cluster = %v, %v, want only the name main_internal and the type STATIC", m, err)
	}

	e.expectStatus(http.StatusBadRequest, http.MethodGet, "/config_dump?mask=nonsense")
	e.expectStatus(http.StatusNotFound, http.MethodGet, "/config_dump?resource=nonsense")
	e.expectStatus(http.StatusBadRequest, http.MethodGet, "/config_dump?resource=bootstrap")
	e.expectStatus(http.StatusBadRequest, http.MethodGet,
		"/config_dump?resource=dynamic_active_clusters&mask=cluster.nonsense")
	e.expectStatus(http.StatusBadRequest, http.MethodGet, "/config_dump?name_regex=(")
	// Requires include_eds.
	e.expectStatus(http.StatusNotFound, http.MethodGet, "/config_dump?resource=dynamic_endpoint_configs")
}

// Tools that compare the loaded rules with the policies must be able to tell that
// a chain's newest version is not in use.
func TestConfigDumpMarksInactiveChains(t *testing.T) {
	const inactive = "inbound-vip|5000|http|helloworld.default.svc.cluster.local"
	e := newTestEnv(t)
	e.unsupportedConfigReport.Store(&config.Report{Inactive: []config.InactiveChain{
		{Listener: "main_internal", Chain: inactive, Reason: "it is waiting for a plugin"},
	}})
	sections := parseConfigDump(t, e.getAdminBody("/config_dump"))
	var marked []string
	for _, l := range decodeDumpSection(t, sections, &adminv3.ListenersConfigDump{}).GetDynamicListeners() {
		if got, want := l.GetWarmingState() != nil, l.GetName() == "main_internal"; got != want {
			t.Errorf("listener %s is warming: %v, want %v", l.GetName(), got, want)
		}
		active := &listenerv3.Listener{}
		if l.GetActiveState().GetListener().UnmarshalTo(active) != nil {
			continue // it was rejected
		}
		for _, chain := range active.GetFilterChains() {
			if mark := chain.GetMetadata().GetFilterMetadata()[InactiveChainNamespace]; mark != nil {
				marked = append(marked, chain.GetName()+": "+mark.GetFields()["reason"].GetStringValue())
			}
		}
	}
	if want := []string{inactive + ": it is waiting for a plugin"}; !slices.Equal(marked, want) {
		t.Errorf("marked chains = %q, want %q", marked, want)
	}
}
