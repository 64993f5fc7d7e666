package peermetadata_test

import (
	"net/netip"
	"reflect"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/peermetadata"
)

var (
	webWorkloadPeer = &telemetry.Peer{Workload: "web"}
	testOptions     = peermetadata.Options{
		LocalNetworkName: "here",
		LookupPeer: func(a netip.Addr) *telemetry.Peer {
			if a == netip.MustParseAddr("10.0.0.1") {
				return webWorkloadPeer
			}
			return nil
		},
	}
)

const downstreamConfig = `{"downstream_discovery":[{"workload_discovery":{}}],"shared_with_upstream":true}`

func TestWorkloadDiscoveryIdentifiesClient(t *testing.T) {
	for name, c := range map[string]struct {
		config  string
		headers []string
		remote  string
		want    *telemetry.Peer
		notes   []string
	}{
		"as istiod sends it":     {config: downstreamConfig, remote: "10.0.0.1:1", want: webWorkloadPeer},
		"an IPv4-mapped address": {config: downstreamConfig, remote: "[::ffff:10.0.0.1]:1", want: webWorkloadPeer},
		"an unknown address":     {config: downstreamConfig, remote: "10.0.0.2:1"},
		"upstream only": {
			config: `{"upstream_discovery":[{"workload_discovery":{}}]}`,
			remote: "10.0.0.1:1",
		},
		"of another network": {
			config:  downstreamConfig,
			remote:  "10.0.0.1:1",
			headers: []string{"x-forwarded-network: there"},
		},
		"of this network, it says": {
			config:  downstreamConfig,
			remote:  "10.0.0.1:1",
			headers: []string{"x-forwarded-network: here"},
			want:    webWorkloadPeer,
		},
		"what is not supported": {
			config: `{"downstream_discovery":[{"istio_headers":{}},{"workload_discovery":{}}],"upstream_propagation":[{"istio_headers":{}}],"additional_labels":["a"]}`,
			remote: "10.0.0.1:1",
			want:   webWorkloadPeer,
			notes: []string{
				"additional_labels: not supported", "downstream_discovery[0].istio_headers: not supported",
				"upstream_propagation[0].istio_headers: not supported",
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := MustCompile(t, peermetadata.NewHTTPCompiler(testOptions), "waypoint_downstream_peer_metadata",
				ParseJSON(t, &structpb.Struct{}, c.config))
			x := New("GET", "/", c.headers...)
			x.Conn.RemoteAddr = netip.MustParseAddrPort(c.remote)
			f.Request(x)
			if x.Record.Source != c.want {
				t.Errorf("source %+v, want %+v", x.Record.Source, c.want)
			}
			if x.Conn.ClientWorkload != nil {
				t.Error("Request() set ClientWorkload on a shared connection, want it unset")
			}
			if !reflect.DeepEqual(Warnings(f), c.notes) {
				t.Errorf("notes %q, want %q", Warnings(f), c.notes)
			}
		})
	}
}

// TestSharedWithUpstreamPassesPeerMetadataIntoTunnel tests the client workload
// metadata that the peer_metadata filter looks up for a CONNECT request.
// Traffic inside the tunnel must inherit that metadata only if
// shared_with_upstream is set.
func TestSharedWithUpstreamPassesPeerMetadataIntoTunnel(t *testing.T) {
	for config, want := range map[string]*telemetry.Peer{
		downstreamConfig: webWorkloadPeer, `{"downstream_discovery":[{"workload_discovery":{}}]}`: nil,
	} {
		x := New("CONNECT", "")
		MustCompile(t, peermetadata.NewHTTPCompiler(testOptions), "n", ParseJSON(t, &structpb.Struct{}, config)).Request(x)
		if x.Conn.ClientWorkload != want || x.Record.Source != webWorkloadPeer {
			t.Errorf("%s: tunnel's client = %+v, record's source = %+v, want %v and the web workload",
				config, x.Conn.ClientWorkload, x.Record.Source, want)
		}
	}
}

func TestMetadataExchangeFilterLooksUpPeer(t *testing.T) {
	f := MustCompile(t, peermetadata.NewMetadataExchangeCompiler(testOptions), "istio.metadata_exchange",
		ParseJSON(t, &structpb.Struct{}, `{"enable_discovery":true,"protocol":"istio-peer-exchange"}`))
	c := New("GET", "/").Conn
	if d := f.Connect(c); d != nil {
		t.Errorf("Connect() = %+v, want no denial", d)
	}
	if c.ClientWorkload != webWorkloadPeer {
		t.Errorf("peer = %+v, want %+v", c.ClientWorkload, webWorkloadPeer)
	}
	if got := Warnings(f); len(got) != 0 {
		t.Errorf("warnings = %q, want none", got)
	}
	f = MustCompile(t, peermetadata.NewMetadataExchangeCompiler(testOptions), "istio.metadata_exchange",
		ParseJSON(t, &structpb.Struct{}, `{"additional_labels":["a"]}`))
	c = New("GET", "/").Conn
	if d := f.Connect(c); d != nil {
		t.Errorf("without enable_discovery: Connect() = %+v, want no denial", d)
	}
	if c.ClientWorkload != nil {
		t.Errorf("without enable_discovery: peer = %+v, want nil", c.ClientWorkload)
	}
	if got := Warnings(f); len(got) != 1 {
		t.Errorf("without enable_discovery: warnings = %q, want one", got)
	}
}
