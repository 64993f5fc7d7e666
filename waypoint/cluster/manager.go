package cluster

import (
	"context"
	"crypto/tls"
	"iter"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// Options holds the dependencies and settings of a [Manager].
type Options struct {
	// ClusterWarmingTimeout is how long after an EDS cluster is added its
	// requests wait for the first endpoints. If it is zero, they fail
	// immediately.
	ClusterWarmingTimeout time.Duration
	// Static lists clusters that exist regardless of the configuration. A
	// configured cluster of the same name takes precedence.
	Static []*compiled.Cluster
	// ClientTLS returns the tls.Config for an upstream TLS context and the
	// server names of one connection. It is called for each connection, so that
	// the current certificates and roots are used.
	ClientTLS func(*compiled.ClientTLS, identity.ConnOptions) (*tls.Config, error)
	// Dialer opens TCP connections. If it is nil, a net.Dialer is used.
	Dialer hbone.Dialer
	// Resolver resolves the names of DNS clusters. If it is nil, names are
	// resolved as by net.DefaultResolver.
	Resolver Resolver
	// DialPolicy restricts the addresses that DNS names chosen by clients may
	// connect to.
	DialPolicy DialPolicy
	Logger     *slog.Logger
	// HTTP2Options holds the base options of all HTTP/2 connections. The
	// settings of a hop or cluster take precedence.
	HTTP2Options h2.Options
}

// A Manager holds the runtime state of all clusters. Its methods may be called
// from any goroutine.
type Manager struct {
	opts          Options
	hboneConnPool *HTTP2Pool          // HBONE connections, keyed by computeConnPoolKey
	static        map[string]*Cluster // from Options.Static; not modified after NewManager

	mu                 sync.Mutex
	lastUpstreamConnID atomic.Uint64                // counts connections to endpoints
	configuredClusters map[string]*compiled.Cluster // clusters of the last Update
	clusters           atomic.Pointer[map[string]*Cluster]
	shortIdle          map[*Cluster]bool // swept every fastSweepInterval
	sweepScheduled     bool              // sweepShortIdle will be called
	ctx                context.Context   // for background work; canceled by Close
	cancel             context.CancelFunc

	googleGRPCClusters googleGRPCClusterSet
	livenessChecker    livenessChecker
	livenessLog        livenessLog
}

// NewManager returns a Manager with no clusters. Call Close to release its
// connections and goroutines.
func NewManager(o Options) *Manager {
	if o.Dialer == nil {
		o.Dialer = &net.Dialer{KeepAlive: -1} // dialTCP sets the cluster's values
	}
	if o.Resolver == nil {
		o.Resolver = NewResolver(nil)
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	m := &Manager{opts: o, shortIdle: map[*Cluster]bool{}}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.livenessLog.manager = m
	m.hboneConnPool = newPool(m)
	m.clusters.Store(&map[string]*Cluster{})
	m.static = map[string]*Cluster{}
	for _, cfg := range o.Static {
		c := m.newCluster(cfg.Name)
		c.applyConfig(cfg)
		m.static[cfg.Name] = c
	}
	go m.idleConnSweepLoop()
	return m
}

// Get returns the cluster with the given name, or nil if there is none.
func (m *Manager) Get(name string) *Cluster {
	if c := (*m.clusters.Load())[name]; c != nil {
		return c
	}
	return m.static[name]
}

// All returns the configured clusters by name, without the static ones. The
// caller must not modify the map.
func (m *Manager) All() map[string]*Cluster { return *m.clusters.Load() }

// TunnelConnCount returns the number of pooled HBONE connections to endpoints.
func (m *Manager) TunnelConnCount() int { return m.hboneConnPool.NumConns() }

// Update applies the cluster configurations in config. Existing clusters get their
// new configuration and keep their hosts and connections. Clusters that are
// missing from config stay until [Manager.PruneRemovedClusters], because requests
// that started with the previous configuration may still need them.
func (m *Manager) Update(config *compiled.Config) {
	m.UpdateNamedClusters(config, maps.Keys(config.Clusters))
}

// UpdateNamedClusters is like [Manager.Update], but applies only the named
// clusters. The caller must know that no other cluster has changed since the
// last update. The cost is proportional to the number of names.
func (m *Manager) UpdateNamedClusters(config *compiled.Config, names iter.Seq[string]) {
	m.mu.Lock()
	defer m.mu.Unlock()
	clusters := config.Clusters
	m.configuredClusters = clusters
	known := *m.clusters.Load()
	shared := true // known is still visible to readers
	for name := range names {
		cfg := clusters[name]
		if cfg == nil {
			continue // removed; PruneRemovedClusters handles it
		}
		c := known[name]
		if c == nil {
			if shared {
				shared = false
				bigger := make(map[string]*Cluster, max(len(clusters), len(known)))
				maps.Copy(bigger, known)
				known = bigger
			}
			c = m.newCluster(name)
			known[name] = c
		}
		c.applyConfig(cfg)
		if cfg.IdleTimeout > 0 && cfg.IdleTimeout <= shortIdleTimeout {
			m.shortIdle[c] = true
			m.scheduleFastSweepLocked()
		} else {
			delete(m.shortIdle, c)
		}
	}
	if !shared {
		m.clusters.Store(&known)
	}
}

func (m *Manager) newCluster(name string) *Cluster {
	c := &Cluster{Name: name, manager: m, hosts: map[string]*Host{}}
	c.snapshot.Store(&snapshot{cfg: &compiled.Cluster{Name: name}})
	return c
}

// PruneRemovedClusters removes the clusters that were missing from the last
// update and closes their idle connections. In-flight requests finish. Call it
// some time after the new configuration has replaced the previous one.
func (m *Manager) PruneRemovedClusters() {
	m.mu.Lock()
	defer m.mu.Unlock()
	old := *m.clusters.Load()
	if len(old) == len(m.configuredClusters) { // old is a superset, so they are equal
		return
	}
	next := make(map[string]*Cluster, len(m.configuredClusters))
	for name, c := range old {
		if m.configuredClusters[name] != nil {
			next[name] = c
		}
	}
	m.clusters.Store(&next)
	for name, c := range old {
		if next[name] == nil {
			delete(m.shortIdle, c)
			c.close()
		}
	}
}

// Close closes all clusters and their connections, and stops the background
// goroutines.
func (m *Manager) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cancel()
	for _, c := range *m.clusters.Load() {
		c.close()
	}
	for _, c := range m.static {
		c.close()
	}
	m.googleGRPCClusters.close()
	m.hboneConnPool.close()
}

// These constants control how often the proxy looks for expired idle upstream
// connections. It normally does so every idleConnSweepInterval. It uses
// fastSweepInterval for clusters whose idle timeout is at most
// shortIdleTimeout.
//
// A connection may be closed up to two intervals before its timeout, but never
// after it, because a short timeout usually means that the endpoint closes idle
// connections soon.
const (
	idleConnSweepInterval = 10 * time.Second
	fastSweepInterval     = time.Second
	shortIdleTimeout      = 2 * time.Minute
)

// idleConnSweepLoop closes the expired idle connections of clusters with a long
// idle timeout, until the Manager is closed.
func (m *Manager) idleConnSweepLoop() {
	tick := time.Tick(idleConnSweepInterval)
	for {
		select {
		case <-m.ctx.Done():
			return
		case now := <-tick:
			m.googleGRPCClusters.evictIdleConnsAndClusters(now, idleConnSweepInterval)
			for _, c := range m.All() {
				if d := c.Config().IdleTimeout; d == 0 || d > shortIdleTimeout {
					c.closeExpired(now, idleConnSweepInterval)
				}
			}
		}
	}
}

// scheduleFastSweepLocked schedules sweepShortIdle if a cluster needs it. Most
// meshes have no such cluster, and their proxies should not wake up every
// second. The caller must hold m.mu.
func (m *Manager) scheduleFastSweepLocked() {
	if !m.sweepScheduled && len(m.shortIdle) > 0 && m.ctx.Err() == nil {
		m.sweepScheduled = true
		time.AfterFunc(fastSweepInterval, m.sweepShortIdle)
	}
}

// sweepShortIdle closes the expired idle connections of clusters with a short
// idle timeout, and schedules its next call.
func (m *Manager) sweepShortIdle() {
	m.mu.Lock()
	clusters := slices.Collect(maps.Keys(m.shortIdle))
	m.sweepScheduled = false
	m.scheduleFastSweepLocked()
	m.mu.Unlock()
	now := time.Now()
	for _, c := range clusters {
		c.closeExpired(now, fastSweepInterval)
	}
}
