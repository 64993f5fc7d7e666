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
//
// All resolved addresses are used for both STRICT_DNS and LOGICAL_DNS. This
// spreads the load, whereas Envoy's LOGICAL_DNS uses only the first address.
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
		cfg: cfg, cancel: cancel, initialResolutionDone: first,
		endpointsByName: make([][]*compiled.Endpoint, len(cfg.Names)),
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
	if c.dnsRefresher == r &&
		!slices.EqualFunc(r.endpointsByName[i], eps, func(a, b *compiled.Endpoint) bool { return a.Key == b.Key }) {
		r.endpointsByName[i] = eps
		c.setEndpointsLocked(c.Config(), slices.Concat(r.endpointsByName...))
	}
}

// waitForFirstDNSLookup waits, for at most the connect timeout, until a new DNS
// cluster has resolved its names once. It reports whether it had to wait. This
// keeps requests from failing just because the latest push added their cluster.
func (c *Cluster) waitForFirstDNSLookup() bool {
	c.mu.Lock()
	r := c.dnsRefresher
	c.mu.Unlock()
	if r == nil {
		return false
	}
	select {
	case <-r.initialResolutionDone:
		return false
	default:
	}
	select {
	case <-r.initialResolutionDone:
	case <-time.After(c.ConnectTimeout()):
	}
	return true
}

// lookupAddrs resolves host and returns the sorted addresses that family
// selects, together with their TTL.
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
	slices.SortFunc(addrs, netip.Addr.Compare) // IPv4 sorts first
	if six := slices.IndexFunc(addrs, netip.Addr.Is6); six > 0 {
		switch family { // both families exist; keep the preferred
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
