package cluster

import (
	"net/netip"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
)

// googleGRPCClusterSet holds the clusters for servers that filters specify by
// address (google_grpc) instead of by cluster name. They are kept separate from
// the configured clusters, so that no route or script can refer to them.
type googleGRPCClusterSet struct {
	mu       sync.Mutex
	byTarget map[GoogleGRPCTarget]*googleGRPCCluster
	closed   bool
}

// A GoogleGRPCTarget is the address of a plaintext HTTP/2 server.
type GoogleGRPCTarget struct {
	Host string // a DNS name or an IP address
	Port uint16
}

type googleGRPCCluster struct {
	*Cluster
	usedSinceSweep   bool
	timeSinceLastUse time.Duration
}

// googleGRPCIdleTimeout is how long the proxy keeps an unused cluster that it
// created for a filter's google_grpc address. The cluster must expire because
// the filter may have been removed. Its DNS name is refreshed until then.
const googleGRPCIdleTimeout = 5 * time.Minute

// GoogleGRPCCluster returns the cluster for a server that the configuration
// specifies by address, creating it if necessary. Like a gRPC channel, the
// cluster has no circuit breakers. name is used in logs.
func (m *Manager) GoogleGRPCCluster(name string, to GoogleGRPCTarget) *Cluster {
	s := &m.googleGRPCClusters
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.byTarget[to]
	if c == nil {
		c = &googleGRPCCluster{Cluster: m.newCluster(name)}
		if s.closed {
			return c.Cluster // a cluster without endpoints
		}
		c.applyConfig(to.clusterConfig(name))
		if s.byTarget == nil {
			s.byTarget = map[GoogleGRPCTarget]*googleGRPCCluster{}
		}
		s.byTarget[to] = c
	}
	c.usedSinceSweep = true
	return c.Cluster
}

func (t GoogleGRPCTarget) clusterConfig(name string) *compiled.Cluster {
	c := &compiled.Cluster{
		Name:     name,
		Protocol: compiled.UpstreamHTTP2,
		LB:       compiled.LBConfig{Policy: compiled.RoundRobin},
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: noCircuitBreakerLimit,
			MaxPending:     noCircuitBreakerLimit,
			MaxRequests:    noCircuitBreakerLimit,
		},
		Warm: true, // expects no endpoints from istiod
	}
	host := compiled.DNSName{Host: t.Host, Port: t.Port, Template: compiled.Endpoint{Weight: 1}}
	if a, err := netip.ParseAddr(t.Host); err == nil {
		c.Endpoints = endpointsForAddrs(&host, []netip.Addr{a})
	} else {
		c.DNS = &compiled.DNS{Names: []compiled.DNSName{host}, Family: clusterv3.Cluster_V4_PREFERRED}
	}
	return c
}

// evictIdleConnsAndClusters closes idle connections and removes the clusters
// that have been unused for googleGRPCIdleTimeout. It is called once per
// interval.
func (s *googleGRPCClusterSet) evictIdleConnsAndClusters(now time.Time, interval time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for to, c := range s.byTarget {
		c.closeExpired(now, interval)
		c.timeSinceLastUse += interval
		if c.usedSinceSweep || c.isBusy() {
			c.usedSinceSweep = false
			c.timeSinceLastUse = 0
		}
		if c.timeSinceLastUse >= googleGRPCIdleTimeout {
			delete(s.byTarget, to)
			c.close()
		}
	}
}

func (s *googleGRPCClusterSet) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.byTarget {
		c.close()
	}
	s.byTarget = nil
	s.closed = true
}
