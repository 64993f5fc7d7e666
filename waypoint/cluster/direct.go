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
type direct struct {
	mu     sync.Mutex
	all    map[Target]*directCluster
	closed bool
}

// Target is a server of HTTP/2 without TLS.
type Target struct {
	Host string // a name, or an address
	Port uint16
}

type directCluster struct {
	*Cluster
	used bool // since the last sweep
	idle time.Duration
}

// forgetDirect is how long a server is kept that nobody asks: its filter may be gone. Until then its name is looked up again and again.
const forgetDirect = 5 * time.Minute

// Direct returns the cluster of a server that the configuration names by its address. It has no limits, as a channel of gRPC has none. name is for logs.
func (m *Manager) Direct(name string, to Target) *Cluster {
	d := &m.direct
	d.mu.Lock()
	defer d.mu.Unlock()
	c := d.all[to]
	if c == nil {
		c = &directCluster{Cluster: m.newCluster(name)}
		if d.closed {
			return c.Cluster // which has no endpoints
		}
		c.update(to.cluster(name))
		if d.all == nil {
			d.all = map[Target]*directCluster{}
		}
		d.all[to] = c
	}
	c.used = true
	return c.Cluster
}

func (t Target) cluster(name string) *compiled.Cluster {
	c := &compiled.Cluster{
		Name: name, Protocol: compiled.UpstreamHTTP2, LB: compiled.LB{Policy: compiled.RoundRobin},
		Limits: compiled.CircuitBreakers{MaxConnections: unlimited, MaxPending: unlimited, MaxRequests: unlimited},
		Warm:   true, // It expects no endpoints from istiod.
	}
	host := compiled.DNSName{Host: t.Host, Port: t.Port, Template: compiled.Endpoint{Weight: 1}}
	if a, err := netip.ParseAddr(t.Host); err == nil {
		c.Endpoints = resolved(&host, []netip.Addr{a})
	} else {
		c.DNS = &compiled.DNS{Names: []compiled.DNSName{host}, Family: clusterv3.Cluster_V4_PREFERRED}
	}
	return c
}

// sweep closes what is idle. It is called every interval.
func (d *direct) sweep(now time.Time, interval time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for to, c := range d.all {
		c.sweep(now, interval)
		if c.idle += interval; c.used || c.busy() {
			c.used, c.idle = false, 0
		}
		if c.idle >= forgetDirect {
			delete(d.all, to)
			c.close()
		}
	}
}

func (d *direct) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range d.all {
		c.close()
	}
	d.all, d.closed = nil, true
}
