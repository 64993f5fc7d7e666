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
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/sockbuf"
)

// Options are what a Manager needs from the rest of the process.
type Options struct {
	// WarmTimeout is how long after an EDS cluster is added its requests wait for
	// the first endpoints. If it is zero, they fail immediately.
	WarmTimeout time.Duration
	// SocketBuffers limits the kernel buffers of connections that do not use HBONE.
	// If it is nil, they are not limited.
	SocketBuffers *sockbuf.Budget
	// ClientTLS makes the tls.Config for an upstream context and the names of one connection. It is asked once per connection;
	// certificates and roots are those in force at that moment.
	ClientTLS func(*compiled.ClientTLS, identity.ConnectionOptions) (*tls.Config, error)
	// Dialer dials TCP; nil: a net.Dialer with keep-alive.
	Dialer interface {
		DialContext(ctx context.Context, network, address string) (net.Conn, error)
	}
	// Resolver looks names up for DNS clusters; nil: as net.DefaultResolver does.
	Resolver Resolver
	// Reach bounds where names lead that clients choose.
	DialPolicy DialPolicy
	Logger     *slog.Logger
	H2         h2.Options // of all HTTP/2 connections; what a hop or a cluster says of its connections comes before it
}

// Manager holds the runtime state of all clusters. All methods may be called from any goroutine.
type Manager struct {
	opts       Options
	tunnelPool *Pool // HTTP/2 connections that carry CONNECT tunnels, by hops

	mu                sync.Mutex
	lastLinkID        atomic.Uint64                // connections to endpoints so far
	configured        map[string]*compiled.Cluster // of the Program that was adopted last
	clusters          atomic.Pointer[map[string]*Cluster]
	shortIdleClusters map[*Cluster]bool // those whose idle connections are looked at each second
	ctx               context.Context   // of what nobody waits for; ends with the manager
	cancel            context.CancelFunc

	direct      directClusters
	checker     livenessChecker
	livenessLog livenessLog
}

// NewManager makes a Manager without clusters. Close it to end its connections and goroutines.
func NewManager(o Options) *Manager {
	if o.Dialer == nil {
		// 15 s is Go's and Linux-friendly; a dead pod's tunnels are found out earlier, by HTTP/2 pings.
		o.Dialer = &net.Dialer{KeepAlive: 15 * time.Second}
	}
	if o.Resolver == nil {
		o.Resolver = NewResolver(nil)
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	m := &Manager{opts: o, shortIdleClusters: map[*Cluster]bool{}}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.livenessLog.manager = m
	m.tunnelPool = newPool(m)
	m.clusters.Store(&map[string]*Cluster{})
	go m.sweepLoop()
	return m
}

// Get returns the state of a cluster; nil: the current configuration has none of that name.
func (m *Manager) Get(name string) *Cluster { return (*m.clusters.Load())[name] }

// All returns the current clusters by name; the map must not be changed.
func (m *Manager) All() map[string]*Cluster { return *m.clusters.Load() }

// TunnelConns is the number of open HBONE connections to endpoints.
func (m *Manager) TunnelConns() int { return m.tunnelPool.NumConns() }

// Update adopts a Program's clusters: known ones get the new configuration and keep their state. Clusters that the Program does
// not have stay until Prune, because requests that began with the Program before may still be on their way to them.
func (m *Manager) Update(p *compiled.Config) { m.UpdateOnly(p, maps.Keys(p.Clusters)) }

// UpdateOnly is [Manager.Update] for a caller who knows that no other cluster differs from the last Program that was adopted. It
// costs what it is given.
func (m *Manager) UpdateOnly(p *compiled.Config, names iter.Seq[string]) {
	m.mu.Lock()
	defer m.mu.Unlock()
	clusters := p.Clusters
	m.configured = clusters
	known := *m.clusters.Load()
	shared := true // with readers
	for name := range names {
		cfg := clusters[name]
		if cfg == nil {
			continue // gone: Prune's business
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
		c.update(cfg)
		if cfg.IdleTimeout > 0 && cfg.IdleTimeout <= shortIdleTimeout {
			m.shortIdleClusters[c] = true
		} else {
			delete(m.shortIdleClusters, c)
		}
	}
	if !shared {
		m.clusters.Store(&known)
	}
}

func (m *Manager) newCluster(name string) *Cluster {
	c := &Cluster{Name: name, manager: m, hosts: map[string]*Host{}}
	c.snapshot.Store(&clusterSnapshot{cfg: &compiled.Cluster{Name: name}})
	return c
}

// Prune drops the clusters that the Program adopted last does not have, with their idle connections; requests in flight finish. Call
// it some time after that Program has replaced the one before it.
func (m *Manager) Prune() {
	m.mu.Lock()
	defer m.mu.Unlock()
	old := *m.clusters.Load()
	if len(old) == len(m.configured) { // all of these are among those
		return
	}
	next := make(map[string]*Cluster, len(m.configured))
	for name, c := range old {
		if m.configured[name] != nil {
			next[name] = c
		}
	}
	m.clusters.Store(&next)
	for name, c := range old {
		if next[name] == nil {
			delete(m.shortIdleClusters, c)
			c.close()
		}
	}
}

// Close ends all connections.
func (m *Manager) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cancel()
	for _, c := range *m.clusters.Load() {
		c.close()
	}
	m.direct.close()
	m.tunnelPool.close()
}

// Idle connections are looked at every sweepInterval, and those of clusters whose idle timeout is no more than shortIdle every second. They
// are closed up to two intervals too early rather than late: who sets a short timeout does so because the endpoints close their side soon.
const (
	sweepInterval     = 10 * time.Second
	fastSweepInterval = time.Second
	shortIdleTimeout  = 2 * time.Minute
)

func (m *Manager) sweepLoop() {
	tick := time.Tick(fastSweepInterval)
	for n := 1; ; n++ {
		select {
		case <-m.ctx.Done():
			return
		case now := <-tick:
			m.mu.Lock()
			shortIdleList := slices.Collect(maps.Keys(m.shortIdleClusters))
			m.mu.Unlock()
			for _, c := range shortIdleList {
				c.closeIdle(now, fastSweepInterval)
			}
			if n%int(sweepInterval/fastSweepInterval) != 0 {
				continue
			}
			m.direct.sweep(now, sweepInterval)
			for _, c := range m.All() {
				if d := c.Config().IdleTimeout; d == 0 || d > shortIdleTimeout {
					c.closeIdle(now, sweepInterval)
				}
			}
		}
	}
}
