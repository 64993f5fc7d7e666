package waypoint

import (
	"net/netip"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/xdsclient/wds"
)

// TestPeerForEndpoint verifies that an endpoint's workload is found by its
// address, unless the address belongs to a gateway into another network. A
// workload that is unknown to workload discovery is identified by baggage or
// endpoint metadata.
func TestPeerForEndpoint(t *testing.T) {
	t.Parallel()
	table := wds.NewTable("")
	p := &peerResolver{workloadTable: table}
	table.Update([]*wds.Workload{
		{
			UID:               "a",
			WorkloadName:      "cart",
			CanonicalName:     "cart",
			CanonicalRevision: "v1",
			Addresses:         []netip.Addr{netip.MustParseAddr("10.0.0.1")},
		},
	}, nil)
	known, stranger := netip.MustParseAddrPort("10.0.0.1:80"), netip.MustParseAddrPort("10.0.0.2:80")
	for name, c := range map[string]struct {
		ep   compiled.Endpoint
		info *hbone.PeerInfo
		want *telemetry.Peer
	}{
		"by address": {
			ep:   compiled.Endpoint{Address: known, Workload: "x;y;z;;c"},
			want: &telemetry.Peer{Workload: "cart", CanonicalService: "cart"},
		},
		"by metadata": {
			ep: compiled.Endpoint{Address: stranger, Workload: "cart-v2;shop;cart;v2;west"},
			want: &telemetry.Peer{
				Workload:          "cart-v2",
				Namespace:         "shop",
				CanonicalService:  "cart",
				CanonicalRevision: "v2",
				Cluster:           "west",
			},
		},
		"revision left out": {
			ep:   compiled.Endpoint{Address: stranger, Workload: "cart;shop;cart;;west"},
			want: &telemetry.Peer{Workload: "cart", CanonicalService: "cart", CanonicalRevision: "latest"},
		},
		"a gateway's address": {
			ep:   compiled.Endpoint{Address: known, ViaNetworkGateway: true, Workload: ";;;;east"},
			want: &telemetry.Peer{Cluster: "east"},
		},
		"a gateway, no more": {ep: compiled.Endpoint{Address: known, ViaNetworkGateway: true}},
		"told, and known": {
			ep:   compiled.Endpoint{Address: known},
			info: &hbone.PeerInfo{Baggage: "app.name=x"},
			want: &telemetry.Peer{Workload: "cart", CanonicalService: "cart"},
		},
		"told by the far end": {ep: compiled.Endpoint{Address: known, ViaNetworkGateway: true, Workload: ";;;;east"},
			info: &hbone.PeerInfo{Baggage: "k8s.cluster.name=east,k8s.pod.name=p,app.name=x", Identity: "spiffe://x"},
			want: &telemetry.Peer{
				Cluster:          "east",
				Workload:         "p",
				Type:             "pod",
				App:              "x",
				CanonicalService: "x",
				Identity:         "spiffe://x",
			}},
		"told nothing": {
			ep:   compiled.Endpoint{Address: known, ViaNetworkGateway: true, Workload: ";;;;east"},
			info: &hbone.PeerInfo{Baggage: "user=x"},
			want: &telemetry.Peer{Cluster: "east"},
		},
		"other metadata": {ep: compiled.Endpoint{Address: stranger, Workload: "cart"}},
		"a name":         {},
	} {
		got := p.findWorkload(&c.ep, c.info)
		switch {
		case c.want == nil && got == nil:
		case c.want == nil || got == nil:
			t.Errorf("%s: findWorkload() = %+v, want %+v", name, got, c.want)
		case got.Workload != c.want.Workload || got.CanonicalService != c.want.CanonicalService ||
			(c.want.Cluster != "" && *got != *c.want) ||
			(c.want.CanonicalRevision != "" && got.CanonicalRevision != c.want.CanonicalRevision):
			t.Errorf("%s: findWorkload() = %+v, want %+v", name, got, c.want)
		}
		if again := p.findWorkload(&c.ep, c.info); again != got {
			t.Errorf("%s: the second lookup returned another pointer, want the cached peer", name)
		}
	}
}

func TestWorkloadsOutsideZtunnelAreGateways(t *testing.T) {
	addr := netip.MustParseAddr("10.0.0.1")
	for _, c := range []struct{ acceptsHBONE, nativeTunnel, want bool }{
		{false, false, true},
		{true, true, true},
		{true, false, false},
	} {
		w := &wds.Workload{UID: "a", Addresses: []netip.Addr{addr}, AcceptsHBONE: c.acceptsHBONE, NativeTunnel: c.nativeTunnel}
		resolver := &peerResolver{workloadTable: wds.NewTable("")}
		resolver.workloadTable.Update([]*wds.Workload{w}, nil)
		if got := resolver.peerByAddr(addr).IsGateway; got != c.want {
			t.Errorf("%+v: IsGateway = %t", c, got)
		}
	}
}
