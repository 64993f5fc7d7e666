package cluster

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
)

// defaultRefresh is Envoy's dns_refresh_rate. It is also the pause after a failure, when the last answer stays in force.
const defaultDNSRefresh = 5 * time.Second

// lookupTimeout bounds one look-up: the usual two tries of five seconds, and a moment more. A server that leaves the question for IPv6 without an answer uses up
// both, and the IPv4 addresses count all the same.
const dnsLookupTimeout = 11 * time.Second

// resolution keeps the endpoints of a DNS cluster up to date: each of its names is followed by a goroutine of its own, so that one that
// can't be resolved holds up no other. STRICT_DNS and LOGICAL_DNS differ in Envoy in how many of the addresses are used; ours uses all
// of them for both, which spreads load where Envoy's LOGICAL_DNS sends it to the first.
type dnsRefresher struct {
	cfg    *compiled.DNS
	cancel context.CancelFunc
	// first is closed when each name has been looked up once, or the resolution has ended.
	firstLookupDone <-chan struct{}

	endpointsByName [][]*compiled.Endpoint // by name; under Cluster.mu
}

func startDNSRefresher(c *Cluster, cfg *compiled.DNS) *dnsRefresher {
	ctx, cancel := context.WithCancel(context.Background())
	first := make(chan struct{})
	r := &dnsRefresher{
		cfg: cfg, cancel: cancel, firstLookupDone: first, endpointsByName: make([][]*compiled.Endpoint, len(cfg.Names)),
	}
	var firstLookup sync.WaitGroup
	firstLookup.Add(len(cfg.Names))
	for i := range cfg.Names {
		go r.refreshLoop(ctx, c, i, sync.OnceFunc(firstLookup.Done))
	}
	go func() {
		firstLookup.Wait()
		close(first)
	}()
	return r
}

func (r *dnsRefresher) hasConfig(cfg *compiled.DNS) bool {
	return r.cfg == cfg || reflect.DeepEqual(r.cfg, cfg)
}

func (r *dnsRefresher) stop() {
	if r != nil {
		r.cancel()
	}
}

// follow looks name i up, again and again. looked is called after the first time.
func (r *dnsRefresher) refreshLoop(ctx context.Context, c *Cluster, i int, firstLookup func()) {
	defer firstLookup()
	n := &r.cfg.Names[i]
	for {
		addrs, ttl, err := lookupAddrs(ctx, c.manager.opts.Resolver, r.cfg.Family, n.Host, dnsLookupTimeout)
		if ctx.Err() != nil {
			return
		}
		switch {
		case len(addrs) > 0:
			r.publishEndpoints(c, i, endpointsForAddrs(n, addrs))
		case !r.cfg.KeepLastAddresses && (err == nil || isNameNotFound(err)):
			c.manager.opts.Logger.Warn("DNS name no longer resolves to any address", "cluster", c.Name, "name", n.Host)
			r.publishEndpoints(c, i, nil)
		default:
			c.manager.opts.Logger.Warn("DNS lookup failed; keeping the previous addresses", "cluster", c.Name, "name",
				n.Host, "error", err)
		}
		firstLookup()
		select {
		case <-ctx.Done():
			return
		case <-time.After(r.refreshDelay(ttl)):
		}
	}
}

// gone tells whether name servers have said that a name has no addresses. Everything else that fails says nothing of the name.
func isNameNotFound(err error) bool {
	e, ok := errors.AsType[*net.DNSError](err)
	return ok && e.IsNotFound
}

// pause is the time until a name is looked up again.
func (r *dnsRefresher) refreshDelay(ttl time.Duration) time.Duration {
	pause := cmp.Or(r.cfg.RefreshRate, defaultDNSRefresh)
	if r.cfg.RespectTTL && ttl > 0 {
		pause = ttl
	}
	if r.cfg.Jitter > 0 {
		pause += rand.N(r.cfg.Jitter) //nolint:gosec // nothing secret hangs on it
	}
	return pause
}

func (r *dnsRefresher) publishEndpoints(c *Cluster, i int, eps []*compiled.Endpoint) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dns == r &&
		!slices.EqualFunc(r.endpointsByName[i], eps, func(a, b *compiled.Endpoint) bool { return a.Key == b.Key }) {
		r.endpointsByName[i] = eps
		c.setEndpointsLocked(c.Config(), slices.Concat(r.endpointsByName...))
	}
}

// awaitNames waits for the first answers of a DNS cluster that is new, and tells whether it had to: a request must not fail because its
// cluster came with the last push.
func (c *Cluster) waitForFirstLookup() bool {
	c.mu.Lock()
	r := c.dns
	c.mu.Unlock()
	if r == nil {
		return false
	}
	select {
	case <-r.firstLookupDone:
		return false
	default:
	}
	select {
	case <-r.firstLookupDone:
	case <-time.After(c.ConnectTimeout()):
	}
	return true
}

// lookup returns the addresses of a name that the family wants, and their TTL.
func lookupAddrs(
	ctx context.Context, res Resolver, family clusterv3.Cluster_DnsLookupFamily, host string, timeout time.Duration,
) ([]netip.Addr, time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	network := "ip"
	switch family {
	case clusterv3.Cluster_V4_ONLY:
		network = "ip4"
	case clusterv3.Cluster_V6_ONLY:
		network = "ip6"
	}
	addrs, ttl, err := res.Lookup(ctx, network, host)
	if err != nil {
		return nil, 0, err
	}
	for i := range addrs {
		addrs[i] = addrs[i].Unmap()
	}
	slices.SortFunc(addrs, netip.Addr.Compare) // IPv4 comes first
	if six := slices.IndexFunc(addrs, netip.Addr.Is6); six > 0 {
		switch family { // the other family counts only if it is alone
		case clusterv3.Cluster_V4_PREFERRED:
			addrs = addrs[:six]
		case clusterv3.Cluster_AUTO: // Envoy's AUTO prefers IPv6
			addrs = addrs[six:]
		}
	}
	return slices.Compact(addrs), ttl, nil
}

func endpointsForAddrs(n *compiled.DNSName, addrs []netip.Addr) []*compiled.Endpoint {
	eps := make([]*compiled.Endpoint, 0, len(addrs))
	for _, a := range addrs {
		ep := n.Template
		ep.Address = netip.AddrPortFrom(a, n.Port)
		ep.DisplayName = ep.Address.String()
		ep.Key = ep.DisplayName
		ep.Hops = append([]compiled.Hop{{Dial: ep.DisplayName}}, n.Template.Hops...)
		eps = append(eps, &ep)
	}
	return eps
}
