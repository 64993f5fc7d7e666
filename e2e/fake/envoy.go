package fake

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// realEnvoy is a stock Envoy in the waypoint's place. What istiod sends to our Server is handed on to it, without what only Istio's own Envoy has, and so are
// all changes: it keeps its connections over them, as in a cluster.
//
// Envoy dials addresses as they are. So the test runs in a network namespace in which all of 10.0.0.0/8 is local, and pods have their own addresses there.
type realEnvoy struct {
	mesh         *Mesh
	process      *envoy.Process
	controlPlane *testmesh.ControlPlane
	id           *testmesh.Identity
	dnsAddr      string
}

// startEnvoy starts one when our Server has all that istiod has to say.
func (m *Mesh) startEnvoy(dns string) {
	t := m.T
	t.Helper()
	id, err := m.ca.Issue("default", "waypoint")
	testutil.NoError(t, err)
	e := &realEnvoy{mesh: m, id: id, dnsAddr: dns}
	all, err := e.stockResources()
	testutil.NoError(t, err)
	e.controlPlane, err = testmesh.NewControlPlane(&testmesh.Resources{}, nil, all...)
	testutil.NoError(t, err)
	t.Cleanup(e.controlPlane.Close)
	bootstrap, err := testmesh.EnvoyADSBootstrap(e.controlPlane.Address(), id)
	testutil.NoError(t, err)
	bootstrap, err = e.completeBootstrap(bootstrap)
	testutil.NoError(t, err)
	e.process, err = envoy.Start(context.Background(), envoy.Config{Bootstrap: bootstrap, LogLevel: "error"})
	testutil.NoError(t, err)
	t.Cleanup(func() {
		log := e.process.Log()
		if err := e.process.Stop(); err != nil {
			t.Error(err)
		}
		if t.Failed() {
			t.Logf("Envoy's log ends so:\n%s", log[max(0, len(log)-4000):])
		}
	})
	addr := waypointIP + ":15008"
	m.hboneAddr.Store(&addr)
	m.envoy = e
	e.waitForACKs()
}

// complete gives the bootstrap the test's DNS server and the waypoint's node.
func (e *realEnvoy) completeBootstrap(bootstrap []byte) ([]byte, error) {
	var b map[string]any
	if err := json.Unmarshal(bootstrap, &b); err != nil {
		return nil, err
	}
	host, port, _ := strings.Cut(e.dnsAddr, ":")
	b["typed_dns_resolver_config"] = map[string]any{"name": "envoy.network.dns_resolver.cares",
		"typed_config": map[string]any{
			"@type": "type.googleapis.com/envoy.extensions.network.dns_resolver.cares.v3.CaresDnsResolverConfig",
			"resolvers": []any{
				map[string]any{"socket_address": map[string]any{"address": host, "port_value": json.Number(port)}},
			},
			"dns_resolver_options": map[string]any{"no_default_search_domain": true},
		}}
	node := e.mesh.xdsNode()
	b["node"] = map[string]any{"id": node.GetId(), "cluster": node.GetCluster()}
	return json.Marshal(b)
}

// follow waits until istiod has sent what a change made, and a real Envoy has it too.
func (m *Mesh) syncEnvoy() {
	if m.envoy != nil {
		m.waitForStableConfig()
		m.envoy.syncResources()
	}
}

// follow hands on what istiod has sent since, and returns when Envoy has answered.
func (e *realEnvoy) syncResources() {
	all, err := e.stockResources()
	testutil.NoError(e.mesh.T, err)
	testutil.NoError(e.mesh.T, e.controlPlane.Replace(all))
	e.waitForACKs()
}

func (e *realEnvoy) waitForACKs() {
	e.mesh.T.Helper()
	Eventually(e.mesh.T, "Envoy has answered its control plane", func() error {
		select {
		case nack := <-e.controlPlane.NACKs:
			e.mesh.T.Errorf("Envoy does not take it: %s", nack)
		default:
		}
		if !e.controlPlane.IsSettled() {
			return fmt.Errorf("it has not")
		}
		return nil
	})
}

// resources are those of our Server, in the form that a stock Envoy takes.
func (e *realEnvoy) stockResources() ([]*discoveryv3.Resource, error) {
	r := &testmesh.Resources{}
	var err error
	for url, list := range map[string]*[]map[string]any{
		xdsclient.TypeListener: &r.Listeners, xdsclient.TypeCluster: &r.Clusters, xdsclient.TypeEndpoint: &r.Endpoints,
	} {
		if *list, err = e.mesh.resourcesAsJSON(url); err != nil {
			return nil, err
		}
	}
	for _, l := range r.Listeners {
		if l["name"] == "connect_terminate" { // pods have port 15008 of their own
			l["address"] = map[string]any{"socket_address": map[string]any{"address": waypointIP, "port_value": 15008}}
			delete(l, "additional_addresses")
		}
	}
	r.AdaptToStockEnvoy()
	names := map[string]bool{}
	r.EachObject(func(o map[string]any) {
		delete(o, "typed_dns_resolver_config") // the bootstrap's knows the test's names
		if name, ok := o["name"].(string); ok && o["sds_config"] != nil {
			names[name] = true
		}
	})
	out, err := r.ToXDS()
	if err != nil {
		return nil, err
	}
	for name := range names {
		s, err := e.mesh.lookupSecret(name, e.id)
		if err != nil {
			return nil, err
		}
		if s != nil {
			packed, err := anypb.New(s)
			if err != nil {
				return nil, err
			}
			out = append(out, &discoveryv3.Resource{Name: name, Resource: packed})
		}
	}
	extensions, err := e.mesh.resourcesAsJSON(xdsclient.TypeExtensionConfig)
	if err != nil {
		return nil, err
	}
	for _, o := range extensions {
		text, err := json.Marshal(o)
		if err != nil {
			return nil, err
		}
		x := &anypb.Any{}
		if err := protojson.Unmarshal(text, x); err != nil {
			return nil, err
		}
		out = append(out, &discoveryv3.Resource{Name: fmt.Sprint(o["name"]), Resource: x})
	}
	// Versions tell Envoy nothing here; the order of the map of names must not look like a change.
	slices.SortStableFunc(out, func(a, b *discoveryv3.Resource) int {
		if a.GetResource().GetTypeUrl() != b.GetResource().GetTypeUrl() {
			return 0
		}
		return strings.Compare(a.GetName(), b.GetName())
	})
	return out, nil
}

// resources are what our Server has of a type, as JSON objects.
func (m *Mesh) resourcesAsJSON(url string) (out []map[string]any, err error) {
	for _, entry := range m.Server.XDS().Snapshot(url).Entries {
		r, ok := m.Server.XDS().Get(url, entry.Name)
		if !ok {
			continue
		}
		packed := &anypb.Any{TypeUrl: url, Value: r.Bytes()}
		text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(packed)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", entry.Name, err)
		}
		var o map[string]any
		if err := json.Unmarshal(text, &o); err != nil {
			return nil, err
		}
		out = append(out, o)
	}
	return out, nil
}

// secret answers as Istio's agent and istiod do together; nil: there is none of that name.
func (m *Mesh) lookupSecret(name string, id *testmesh.Identity) (*tlsv3.Secret, error) {
	inline := func(b []byte) *corev3.DataSource {
		return &corev3.DataSource{Specifier: &corev3.DataSource_InlineBytes{InlineBytes: b}}
	}
	trusted := func(pem []byte) *tlsv3.Secret {
		return &tlsv3.Secret{
			Name: name, Type: &tlsv3.Secret_ValidationContext{
				ValidationContext: &tlsv3.CertificateValidationContext{TrustedCa: inline(pem)},
			},
		}
	}
	file, isFile := strings.CutPrefix(name, "file-root:")
	switch {
	case name == "default":
		return &tlsv3.Secret{Name: name, Type: &tlsv3.Secret_TlsCertificate{TlsCertificate: &tlsv3.TlsCertificate{
			CertificateChain: inline(id.CertPEM), PrivateKey: inline(id.KeyPEM)}}}, nil
	case name == "ROOTCA":
		return trusted(m.ca.RootPEM), nil
	case strings.HasPrefix(name, "file-cert:"):
		chain, key, _ := strings.Cut(strings.TrimPrefix(name, "file-cert:"), "~")
		path := func(p string) *corev3.DataSource {
			return &corev3.DataSource{Specifier: &corev3.DataSource_Filename{Filename: p}}
		}
		return &tlsv3.Secret{Name: name, Type: &tlsv3.Secret_TlsCertificate{TlsCertificate: &tlsv3.TlsCertificate{
			CertificateChain: path(chain), PrivateKey: path(key)}}}, nil
	case isFile:
		if file == "system" {
			file = "/etc/ssl/certs/ca-certificates.crt"
		}
		pem, err := os.ReadFile(filepath.Clean(file))
		return trusted(pem), err
	}
	r, ok := m.Server.XDS().Get(xdsclient.TypeSecret, name)
	if !ok {
		return nil, nil //nolint:nilnil // as said
	}
	s := &tlsv3.Secret{}
	return s, proto.Unmarshal(r.Bytes(), s)
}

// onEnvoy tells whether the tests of this process are Envoy's.
func isEnvoyRun() bool { return os.Getenv(envoyRunEnvVar) != "" }

// envEnvoy is set in the process that has a network namespace of its own; see TestFixturesOnEnvoy.
const envoyRunEnvVar = "GOWAYPOINT_FIXTURES_ON_ENVOY"

// giveAddresses makes all of 10.0.0.0/8 local in the network namespace that this process has.
func addLocalRoutes() error {
	for _, args := range [][]string{{"link", "set", "lo", "up"}, {"route", "add", "local", "10.0.0.0/8", "dev", "lo"}} {
		if out, err := exec.Command("ip",
			args...).CombinedOutput(); err != nil { //nolint:noctx,gosec // ends by itself; fixed arguments
			return fmt.Errorf("ip %s: %w: %s", strings.Join(args, " "), err, out)
		}
	}
	return nil
}
