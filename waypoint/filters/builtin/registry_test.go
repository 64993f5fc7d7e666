package builtin_test

import (
	"encoding/json"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/builtin"
)

var sampleClientWorkload = &telemetry.Peer{Workload: "web", Namespace: "shop"}

func newTestRegistry() (filter.CompilerRegistry, *metrics.Registry) {
	m := metrics.NewRegistry(metrics.MeshOptions{}, slog.New(slog.DiscardHandler))
	return builtin.NewFilterRegistry(builtin.Dependencies{
		Stats:       m.Stats,
		MeshMetrics: m.Mesh,
		LookupPeer: func(a netip.Addr) *telemetry.Peer {
			if a == netip.MustParseAddr("10.0.0.1") {
				return sampleClientWorkload
			}
			return nil
		},
	}), m
}

// loadIstiodSamples returns xDS resources that were captured from a real
// istiod.
func loadIstiodSamples(t testing.TB) (res config.Resources) {
	t.Helper()
	for _, f := range []string{"lds", "cds", "eds"} {
		b, err := os.ReadFile("../../config/testdata/" + f + ".json")
		testutil.NoError(t, err)
		var doc struct{ Resources []json.RawMessage }
		testutil.NoError(t, json.Unmarshal(b, &doc))
		for _, j := range doc.Resources {
			var a anypb.Any
			testutil.NoError(t, protojson.Unmarshal(j, &a))
			m, err := a.UnmarshalNew()
			testutil.NoError(t, err)
			fields := m.ProtoReflect().Descriptor().Fields()
			name := fields.ByName("name")
			if name == nil {
				name = fields.ByName("cluster_name")
			}
			res.ByType(a.GetTypeUrl(), true)[m.ProtoReflect().Get(name).String()] = config.Resource{
				Serialized: a.GetValue(),
			}
		}
	}
	return res
}

func httpFilterNames(chain *compiled.Chain) string {
	var s []string
	for _, f := range chain.HTTP.Filters {
		s = append(s, f.Name())
	}
	return strings.Join(s, " ")
}

// TestIstiodChainsEnforcePolicy runs traffic through the outer and inner filter
// chains of the istiod samples. It sends a CONNECT request to the HBONE port.
// Inside the tunnel, it sends requests to a Service that allows only GET, and
// opens a connection to the Service's TCP port.
func TestIstiodChainsEnforcePolicy(t *testing.T) {
	filters, m := newTestRegistry()
	p, report := config.New(config.Options{FilterRegistry: filters}).Compile(loadIstiodSamples(t))
	for _, r := range report.FailClosedResources {
		t.Errorf("%s unexpectedly fails closed: %s", r.KindAndName, r.Reason)
	}
	for _, n := range report.Notes {
		t.Errorf("unexpected warning about %s: %s", n.Resource, n.Text)
	}
	outerChain := p.Listeners[0].Chain
	if got := httpFilterNames(outerChain); got != "waypoint_downstream_peer_metadata connect_authority" {
		t.Fatalf("filters of connect_terminate = %s, want peer metadata and connect_authority", got)
	}
	internalListener := p.Clusters["main_internal"].InternalListener
	if internalListener == nil {
		t.Fatal("found no main_internal listener")
	}

	hbone := filter.Conn{
		TLS:         true,
		PeerURISAN:  Principal,
		LocalURISAN: "spiffe://cluster.local/ns/shop/sa/waypoint",
		RemoteAddr:  netip.MustParseAddrPort("10.0.0.1:4321"),
		LocalAddr:   netip.MustParseAddrPort("10.0.0.9:15008"),
	}
	tunnel := func(authority string) *filter.Conn {
		connCopy := hbone // each CONNECT gets a separate Conn
		x := NewExchangeOnConn(&connCopy, "CONNECT", "", ":authority: "+authority)
		for _, f := range outerChain.HTTP.Filters {
			if f.Request(x) != filter.Continue {
				t.Fatalf("%s stopped the CONNECT", f.Name())
			}
		}
		c := &filter.Conn{ID: 1, ClientWorkload: connCopy.ClientWorkload}
		x.State.ForUpstream(nil, &c.FilterState)
		local, _ := c.FilterState.Get(filter.OriginalDstLocalKey)
		remote, _ := c.FilterState.Get(filter.OriginalDstRemoteKey)
		c.LocalAddr = netip.MustParseAddrPort(local)
		c.RemoteAddr = netip.MustParseAddrPort(remote)
		return c
	}
	vip := ""
	internalListener.Addresses.ForEach(func(prefix netip.Prefix, match *compiled.PortMatch) {
		if match.Ports[5000] != nil && match.Ports[9000] != nil {
			vip = prefix.Addr().String()
		}
	})
	if vip == "" {
		t.Fatal("no VIP with ports 5000 and 9000")
	}

	c := tunnel(vip + ":5000")
	chain := internalListener.Lookup("", c.LocalAddr).ForProtocol(compiled.HTTP11)
	if chain.HTTP == nil || !strings.HasPrefix(chain.Name, "inbound-vip|5000|http|") {
		t.Fatalf("chain for port 5000 = %q, want the HTTP chain of the VIP", chain.Name)
	}
	got := httpFilterNames(chain)
	if got !=
		"envoy.filters.http.rbac envoy.filters.http.grpc_stats envoy.filters.http.fault envoy.filters.http.cors "+
			"waypoint_upstream_peer_metadata istio.stats" {
		t.Errorf("HTTP filters = %s, want rbac, grpc_stats, fault, cors, peer metadata and stats", got)
	}
	for method, want := range map[string]string{"GET": "", "POST": "rbac_access_denied_matched_policy[none]"} {
		x := NewExchangeOnConn(c, method, "/hello")
		x.Record.Source = c.ClientWorkload
		got := ""
		for _, f := range chain.HTTP.Filters {
			if f.Request(x) == filter.Stop {
				got = x.TakeReply().Details
				x.Record.ResponseCode = 403
				break
			}
		}
		if got != want {
			t.Errorf("%s: result = %q, want %q", method, got, want)
		}
		for _, f := range chain.HTTP.Filters {
			if f, ok := f.HTTPFilter.(filter.RequestEndObserver); ok {
				f.Finish(x)
			}
		}
	}

	c = tunnel(vip + ":9000")
	chain = internalListener.Lookup("", c.LocalAddr).ForProtocol(compiled.UnknownProtocol)
	denied := ""
	for _, f := range chain.NetworkFilters {
		if d := f.Connect(c); d != nil {
			denied = d.TerminationDetails
		}
	}
	if denied != "rbac_access_denied_matched_policy[none]" {
		t.Errorf("TCP denial details = %q, want rbac_access_denied_matched_policy[none]", denied)
	}
	if c.ClientWorkload != sampleClientWorkload {
		t.Errorf("ClientWorkload = %+v, want the sample client", c.ClientWorkload)
	}

	var text strings.Builder
	testutil.NoError(t, m.WriteProxy(&text))
	for _, want := range []string{`source_workload="web"`, `response_code="403"`,
		`source_principal="` + Principal + `"`,
		`envoy_http_rbac{authz_enforce_result="allowed",http_conn_manager_prefix="inbound_0.0.0.0_5000"} 1` + "\n",
		`envoy_http_rbac{authz_enforce_result="denied",http_conn_manager_prefix="inbound_0.0.0.0_5000"} 1` + "\n",
		`envoy_tcp{authz_enforce_result="denied",tcp_prefix="rbac"} 1` + "\n"} {
		if !strings.Contains(text.String(), want) {
			t.Errorf("the metrics lack %s", want)
		}
	}
}

// TestNilConfigIsRejected verifies that no HTTP filter compiles from a nil
// configuration.
func TestNilConfigIsRejected(t *testing.T) {
	filters, _ := newTestRegistry()
	for name, c := range filters.HTTP {
		if f, err := c.New("n", nil); err == nil {
			t.Errorf("%s: New() with a nil config = %T, want an error", name, f)
		}
	}
}

// BenchmarkRequest measures the per-request cost of the filters in istiod's
// default chain.
func BenchmarkRequest(b *testing.B) {
	filters, _ := newTestRegistry()
	p, _ := config.New(config.Options{FilterRegistry: filters}).Compile(loadIstiodSamples(b))
	var chain *compiled.Chain
	p.Clusters["main_internal"].InternalListener.Addresses.ForEach(func(_ netip.Prefix, match *compiled.PortMatch) {
		if m := match.Ports[5000]; m != nil {
			chain = m.ForProtocol(compiled.HTTP11)
		}
	})
	x := New("GET", "/")
	x.Record.ResponseCode = 200
	x.Record.Duration = telemetry.MillisOf(time.Millisecond)
	b.ReportAllocs()
	for b.Loop() {
		for _, f := range chain.HTTP.Filters {
			f.Request(x)
		}
		for _, f := range chain.HTTP.Filters {
			if f, ok := f.HTTPFilter.(filter.RequestEndObserver); ok {
				f.Finish(x)
			}
		}
		x.Metadata.Reset()
	}
}
