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

// defaultDNSRefreshRate is Envoy's default dns_refresh_rate. It is also the
// delay after a failed lookup, during which the previous addresses stay in use.
const defaultDNSRefreshRate = 5 * time.Second

// dnsLookupTimeout limits one DNS lookup. It covers the resolver's usual two
// attempts of five seconds, plus a margin. If a DNS server never responds to
// the IPv6 query, both attempts time out, and the lookup must last long enough
// to still return the IPv4 addresses.
const dnsLookupTimeout = 11 * time.Second

// A dnsRefresher keeps the endpoints of a DNS cluster up to date. Each name is
// refreshed by a separate goroutine, so that a name that cannot be resolved
// does not delay the others.
type dnsRefresher struct {
	cfg    *compiled.DNS
	cancel context.CancelFunc
	// initialResolutionDone is closed when every name has been looked up once,
	// or the refresher has stopped.
	initialResolutionDone <-chan struct{}

	endpointsByName [][]*compiled.Endpoint // guarded by Cluster.mu
}

func startDNSRefresher(c *Cluster, cfg *compiled.DNS) *dnsRefresher {
	ctx, cancel := context.WithCancel(context.Background())
	first := make(chan struct{})
	r := &dnsRefresher{
		cfg:                   cfg,
		cancel:                cancel,
		initialResolutionDone: first,
		endpointsByName:       make([][]*compiled.Endpoint, len(cfg.Names)),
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

func (r *dnsRefresher) usesSameDNSConfig(cfg *compiled.DNS) bool {
	return r.cfg == cfg || reflect.DeepEqual(r.cfg, cfg)
}

func (r *dnsRefresher) stop() {
	if r != nil {
		r.cancel()
	}
}

// refreshLoop keeps the endpoints for the cluster's i-th DNS name up to date,
// by resolving the name repeatedly until ctx is canceled. The callback
// firstLookup signals that the first lookup is over. It must be idempotent,
// because refreshLoop calls it after every lookup and again on return.
func (r *dnsRefresher) refreshLoop(ctx context.Context, c *Cluster, i int, firstLookup func()) {
	defer firstLookup()
	n := &r.cfg.Names[i]
	for {
		addrs, ttl, err := lookupAddrs(ctx, c.manager.opts.Resolver, r.cfg.Family, n.Host, dnsLookupTimeout)
		if ctx.Err() != nil {
			return
		}
		switch {
		case len(addrs) > 0 && r.cfg.Logical:
			r.publishEndpoints(c, i, []*compiled.Endpoint{logicalEndpoint(n, addrs)})
		case len(addrs) > 0:
			r.publishEndpoints(c, i, endpointsForAddrs(n, addrs))
		case !r.cfg.Logical && (err == nil || isNameNotFound(err)):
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

// isNameNotFound reports whether err is a definite DNS response that the name
// has no addresses. Any other error leaves open whether the name exists.
func isNameNotFound(err error) bool {
	e, ok := errors.AsType[*net.DNSError](err)
	return ok && e.IsNotFound
}

// refreshDelay returns the time until the next lookup of a name whose last
// result had the given TTL.
func (r *dnsRefresher) refreshDelay(ttl time.Duration) time.Duration {
	pause := cmp.Or(r.cfg.RefreshRate, defaultDNSRefreshRate)
	if r.cfg.RespectTTL && ttl > 0 {
		pause = ttl
	}
	if r.cfg.Jitter > 0 {
		pause += rand.N(r.cfg.Jitter) // jitter is not security-sensitive
	}
	return pause
}

func (r *dnsRefresher) publishEndpoints(c *Cluster, i int, eps []*compiled.Endpoint) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dnsRefresher == r && !slices.EqualFunc(r.endpointsByName[i], eps, sameAddresses) {
		r.endpointsByName[i] = eps
		c.setEndpointsLocked(c.Config(), slices.Concat(r.endpointsByName...))
	}
}

func sameAddresses(a, b *compiled.Endpoint) bool {
	return slices.Equal(allAddresses(&a.Hops[0]), allAddresses(&b.Hops[0]))
}

// waitForFirstDNSLookup waits until a new DNS cluster has resolved its names
// once. This keeps requests from failing just because the latest push added
// their cluster. The wait is limited by the connect timeout, but that of a
// DestinationRule may be too short for a lookup.
//
// It reports whether c is a DNS cluster. If so, the caller must pick again even
// without a wait, because the lookup may have ended since its last pick.
func (c *Cluster) waitForFirstDNSLookup() bool {
	c.mu.Lock()
	r := c.dnsRefresher
	c.mu.Unlock()
	if r == nil {
		return false
	}
	select {
	case <-r.initialResolutionDone:
		return true
	default:
	}
	select {
	case <-r.initialResolutionDone:
	case <-time.After(max(c.Config().ConnectTimeout, defaultConnectTimeout)):
	}
	return true
}

// lookupAddrs resolves host and returns the addresses that family selects, in
// the resolver's order and without duplicates, together with their TTL.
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
	var all, four, six []netip.Addr
	seen := make(map[netip.Addr]bool, len(addrs))
	for _, a := range addrs {
		a = a.Unmap()
		if seen[a] {
			continue
		}
		seen[a] = true
		all = append(all, a)
		if a.Is4() {
			four = append(four, a)
		} else {
			six = append(six, a)
		}
	}
	switch {
	case family == clusterv3.Cluster_V4_PREFERRED && len(four) > 0:
		return four, ttl, nil
	case family == clusterv3.Cluster_AUTO && len(six) > 0: // Envoy's AUTO prefers IPv6
		return six, ttl, nil
	}
	return all, ttl, nil
}

// endpointsForAddrs returns one endpoint per address. It sorts addrs, so that a
// DNS server that rotates them causes no update.
func endpointsForAddrs(n *compiled.DNSName, addrs []netip.Addr) []*compiled.Endpoint {
	slices.SortFunc(addrs, netip.Addr.Compare)
	eps := make([]*compiled.Endpoint, 0, len(addrs))
	for i := range addrs {
		ep := logicalEndpoint(n, addrs[i:i+1])
		ep.Key = ep.DisplayName
		eps = append(eps, ep)
	}
	return eps
}

// logicalEndpoint returns one endpoint that prefers the first of addrs and
// falls back to the others. Its key depends on the set of addresses, but not on
// their order. The host therefore keeps its state when a DNS server rotates
// them, and new addresses do not inherit the failures of the old ones.
func logicalEndpoint(n *compiled.DNSName, addrs []netip.Addr) *compiled.Endpoint {
	ep := n.Template
	ep.Address = netip.AddrPortFrom(addrs[0], n.Port)
	ep.DisplayName = ep.Address.String()
	ep.Hops = append([]compiled.Hop{dialHop(addrs, n.Port)}, n.Template.Hops...)
	ep.Key = n.Host + computeConnPoolKey(ep.Hops[:1])
	return &ep
}
