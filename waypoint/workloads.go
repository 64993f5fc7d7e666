package waypoint

import (
	"net/netip"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/peermetadata"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/xdsclient"
	"github.com/gowaypoint/gowaypoint/xdsclient/wds"
)

// workloads finds the workload behind an address and says it in telemetry's words. A workload's *telemetry.Peer is made once and is
// the same pointer for as long as the workload does not change: metrics use it as a key.
type peerResolver struct {
	table           *wds.Table
	peersByWorkload sync.Map // *wds.Workload -> *telemetry.Peer
	// parsed has what istiod and other proxies said in words: hbone.Told -> *telemetry.Peer. It is emptied when workloads change.
	peersByMetadata sync.Map
}

func (t *peerResolver) peerByAddr(a netip.Addr) *telemetry.Peer {
	if !a.IsValid() {
		return nil
	}
	w := t.table.ByAddr(a)
	if w == nil {
		return nil
	}
	if peer, ok := t.peersByWorkload.Load(w); ok {
		return peer.(*telemetry.Peer)
	}
	peer, _ := t.peersByWorkload.LoadOrStore(w, &telemetry.Peer{
		Namespace: w.Namespace, Cluster: w.ClusterID,
		CanonicalService: w.CanonicalName, CanonicalRevision: w.CanonicalRevision,
		// Workload discovery knows no app and version labels; Istio takes the canonical ones.
		App: w.CanonicalName, Version: w.CanonicalRevision,
		Workload: w.WorkloadName, Type: w.WorkloadType.String(), Name: w.Name,
		Identity: w.Identity(), Region: w.Region, Zone: w.Zone,
	})
	return peer.(*telemetry.Peer)
}

// of finds the workload of an endpoint: by its address, unless that is a gateway's into another network; else by what the proxy there told,
// or istiod beside the address.
func (t *peerResolver) peerForEndpoint(ep *compiled.Endpoint, info *hbone.PeerInfo) *telemetry.Peer {
	if !ep.ViaNetworkGateway {
		if peer := t.peerByAddr(ep.Address.Addr()); peer != nil {
			return peer
		}
	}
	if info != nil {
		if peer := t.loadOrParse(*info, func() *telemetry.Peer {
			peer := peermetadata.ParseBaggage(info.Baggage)
			if peer != nil {
				peer.Identity = info.Identity
			}
			return peer
		}); peer != nil {
			return peer
		}
	}
	if ep.Workload == "" {
		return nil
	}
	return t.loadOrParse(hbone.PeerInfo{Baggage: ep.Workload}, func() *telemetry.Peer {
		return parseWorkloadMetadata(ep.Workload)
	})
}

// told returns the same pointer for the same words.
func (t *peerResolver) loadOrParse(cacheKey hbone.PeerInfo, parse func() *telemetry.Peer) *telemetry.Peer {
	if peer, ok := t.peersByMetadata.Load(cacheKey); ok {
		return peer.(*telemetry.Peer)
	}
	peer, _ := t.peersByMetadata.LoadOrStore(cacheKey, parse())
	return peer.(*telemetry.Peer)
}

// parseWorkload reads an endpoint's metadata istio.workload.
func parseWorkloadMetadata(s string) *telemetry.Peer {
	parts := strings.Split(s, ";")
	if len(parts) < 5 {
		return nil
	}
	p := &telemetry.Peer{
		Workload: parts[0], Namespace: parts[1], CanonicalService: parts[2], CanonicalRevision: parts[3],
		Cluster: parts[4],
	}
	if p.CanonicalService != "" && p.CanonicalRevision == "" {
		p.CanonicalRevision = "latest" // istiod leaves it out
	}
	return p
}

// Apply takes workloads from istiod. Peers of workloads that changed are forgotten, so that the cache follows the table.
func (t *peerResolver) Apply(u *xdsclient.Update) []xdsclient.Rejection {
	rejected := t.table.Apply(u)
	t.peersByMetadata.Clear()
	t.peersByWorkload.Range(func(key, _ any) bool {
		w := key.(*wds.Workload)
		if t.table.ByUID(w.UID) != w {
			t.peersByWorkload.Delete(w)
		}
		return true
	})
	return rejected
}
