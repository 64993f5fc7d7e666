package cluster

import (
	"net/netip"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
)

// direct are the servers that filters name by their address (google_grpc), and not by a cluster. They are apart from the clusters of the configuration, so that no
// route, and no script, can name one.
type directClusters struct {
	mu       sync.Mutex
	byTarget map[DirectTarget]*directCluster
	closed   bool
}

// Target is a server of HTTP/2 without TLS.
type DirectTarget struct {
	Host string // a name, or an address
	Port uint16
}

type directCluster struct {
	*Cluster
	usedSinceSweep bool // since the last sweep
	idleTime       time.Duration
}

// forgetDirect is how long a server is kept that nobody asks: its filter may be gone. Until then its name is looked up again and again.
const directClusterTTL = 5 * time.Minute

// Direct returns the cluster of a server that the configuration names by its address. It has no limits, as a channel of gRPC has none. name is for logs.
func (m *Manager) DirectCluster(name string, to DirectTarget) *Cluster {
	d := &m.direct
	d.mu.Lock()
	defer d.mu.Unlock()
	c := d.byTarget[to]
	if c == nil {
		c = &directCluster{Cluster: m.newCluster(name)}
		if d.closed {
			return c.Cluster // which has no endpoints
		}
		c.update(to.clusterConfig(name))
		if d.byTarget == nil {
			d.byTarget = map[DirectTarget]*directCluster{}
		}
		d.byTarget[to] = c
	}
	c.usedSinceSweep = true
	return c.Cluster
}

func (t DirectTarget) clusterConfig(name string) *compiled.Cluster {
	c := &compiled.Cluster{
		Name: name, Protocol: compiled.UpstreamHTTP2, LB: compiled.LBConfig{Policy: compiled.RoundRobin},
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: unlimited, MaxPending: unlimited, MaxRequests: unlimited,
		},
		Warm: true, // It expects no endpoints from istiod.
	}
	host := compiled.DNSName{Host: t.Host, Port: t.Port, Template: compiled.Endpoint{Weight: 1}}
	if a, err := netip.ParseAddr(t.Host); err == nil {
		c.Endpoints = endpointsForAddrs(&host, []netip.Addr{a})
	} else {
		c.DNS = &compiled.DNS{Names: []compiled.DNSName{host}, Family: clusterv3.Cluster_V4_PREFERRED}
	}
	return c
}

// sweep closes what is idle. It is called every interval.
func (d *directClusters) sweep(now time.Time, interval time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for to, c := range d.byTarget {
		c.closeIdle(now, interval)
		if c.idleTime += interval; c.usedSinceSweep || c.isBusy() {
			c.usedSinceSweep, c.idleTime = false, 0
		}
		if c.idleTime >= directClusterTTL {
			delete(d.byTarget, to)
			c.close()
		}
	}
}

func (d *directClusters) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range d.byTarget {
		c.close()
	}
	d.byTarget, d.closed = nil, true
}
