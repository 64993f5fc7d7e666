package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// A DNSNameError describes why a DNS name requested by a client could not be
// resolved to an endpoint. The request fails with a 503.
type DNSNameError struct {
	Name string
	Err  error
	// IsDNSCacheOverflow is true if the request was rejected because the DNS
	// cache is full or too many requests are waiting for lookups.
	IsDNSCacheOverflow bool
}

func (e *DNSNameError) Error() string { return fmt.Sprintf("name %q: %v", e.Name, e.Err) }
func (e *DNSNameError) Unwrap() error { return e.Err }

// A dnsCache holds the hosts of a cluster whose endpoints are DNS names chosen
// by clients (compiled.DynamicDNS).
//
// A name is resolved on first use, and the result is valid for its TTL. After
// that, the next request triggers a new lookup and waits for it, unless the
// result expired only a moment ago. Failures are cached too.
//
// Clients can request arbitrary names, so the cache holds at most MaxNames. A
// new name evicts the least recently used one, so that bogus names cannot lock
// out real ones. Envoy instead rejects new names until old ones have been idle
// for five minutes.
type dnsCache struct {
	cluster *Cluster
	cfg     *compiled.DynamicDNS

	mu              sync.Mutex
	entries         map[string]*dnsCacheEntry // keyed by "host:port"
	pendingRequests int
	closed          bool
}

type dnsCacheEntry struct {
	*Host
	hostname string
	port     uint16

	// lookupDone is closed when the lookup in progress ends. It is nil if no
	// lookup is in progress.
	lookupDone   chan struct{}
	hasAddresses bool
	err          error
	expiresAt    time.Time
	lastUsedAt   time.Time
}

// pickHost returns the host for the DNS name in authority, and resolves the
// name if necessary. The destination port is the one in authority, if any.
// Otherwise port applies, or the cluster's default port if port is 0.
func (c *dnsCache) pickHost(authority string, port uint16) (*Host, error) {
	host, text := splitAuthority(authority)
	host = strings.TrimSuffix(host, ".")
	port = cmp.Or(port, c.cfg.DefaultPort)
	if text != "" {
		p, err := strconv.ParseUint(text, 10, 16)
		if err != nil || p == 0 {
			return nil, &DNSNameError{Name: authority, Err: fmt.Errorf("invalid port %q", text)}
		}
		port = uint16(p)
	}
	if !matchesWildcard(c.cfg.HostWildcard, host) {
		return nil, &DNSNameError{Name: host, Err: fmt.Errorf("does not match %s", c.cfg.HostWildcard)}
	}
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	e, err := c.getOrCreateEntryLocked(host, port)
	if err != nil {
		return nil, err
	}
	e.lastUsedAt = now
	if now.Before(e.expiresAt) {
		return e.hostOrError()
	}
	if e.lookupDone == nil {
		e.lookupDone = make(chan struct{})
		go c.resolveEntry(e)
	}
	if e.hasAddresses && now.Before(e.expiresAt.Add(c.cfg.MinRefresh)) {
		return e.hostOrError()
	}
	if c.pendingRequests >= c.cfg.MaxPendingRequests {
		return nil, &DNSNameError{
			Name:               host,
			IsDNSCacheOverflow: true,
			Err:                fmt.Errorf("too many pending DNS lookups (%d requests are waiting)", c.pendingRequests),
		}
	}
	done := e.lookupDone
	c.pendingRequests++
	c.mu.Unlock()
	<-done // limited by cfg.Timeout
	c.mu.Lock()
	c.pendingRequests--
	return e.hostOrError()
}

func (e *dnsCacheEntry) hostOrError() (*Host, error) {
	if !e.hasAddresses {
		return nil, &DNSNameError{Name: e.hostname, Err: e.err}
	}
	if e.Ejected() {
		e.cluster.Stats.NoHealthyHostErrors.Add(1)
		return nil, ErrNoHealthyHost
	}
	return e.Host, nil
}

// containsHost reports whether h is the host of a cached name.
func (c *dnsCache) containsHost(h *Host) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[h.EndpointKey]
	return e != nil && e.Host == h
}

// hosts returns the hosts of all names that have been resolved.
func (c *dnsCache) hosts() []*Host {
	c.mu.Lock()
	defer c.mu.Unlock()
	hosts := make([]*Host, 0, len(c.entries))
	for _, e := range c.entries {
		if e.hasAddresses {
			hosts = append(hosts, e.Host)
		}
	}
	return hosts
}

// getOrCreateEntryLocked returns the cache entry for host and port, creating it
// if necessary. The caller must hold c.mu.
func (c *dnsCache) getOrCreateEntryLocked(host string, port uint16) (*dnsCacheEntry, error) {
	key := host + ":" + strconv.Itoa(int(port))
	if e := c.entries[key]; e != nil {
		return e, nil
	}
	if len(c.entries) >= c.cfg.MaxNames && !c.evictOldestLocked() {
		return nil, &DNSNameError{
			Name:               host,
			IsDNSCacheOverflow: true,
			Err:                fmt.Errorf("DNS cache is full (%d names)", len(c.entries)),
		}
	}
	e := &dnsCacheEntry{
		Host:     &Host{cluster: c.cluster, EndpointKey: key, createdAt: time.Now()},
		hostname: key[:len(host)],
		port:     port,
	}
	c.entries[key] = e
	return e, nil
}

// evictOldestLocked removes the least recently used entry that has no active
// request or lookup. It returns false if there is none. The caller must hold
// c.mu.
func (c *dnsCache) evictOldestLocked() bool {
	var oldest *dnsCacheEntry
	for _, e := range c.entries {
		if e.lookupDone == nil && e.InFlightCount() == 0 && (oldest == nil || e.lastUsedAt.Before(oldest.lastUsedAt)) {
			oldest = e
		}
	}
	if oldest == nil {
		return false
	}
	c.evictLocked(oldest)
	return true
}

func (c *dnsCache) evictLocked(e *dnsCacheEntry) {
	delete(c.entries, e.EndpointKey)
	go e.close() // acquires the host's lock
}

// resolveEntry looks up the name of e, stores the result, and wakes the waiting
// requests.
func (c *dnsCache) resolveEntry(e *dnsCacheEntry) {
	var addrs []netip.Addr
	var ttl time.Duration
	ip, err := netip.ParseAddr(e.hostname)
	if err == nil {
		addrs = []netip.Addr{ip.Unmap()}
	} else {
		// Use a fully qualified name, so that a name chosen by a client is not
		// expanded with this pod's DNS search list.
		addrs, ttl, err = lookupAddrs(context.Background(), c.cluster.manager.opts.Resolver, c.cfg.Family,
			e.hostname+".", c.cfg.Timeout)
	}
	if err == nil && len(addrs) == 0 {
		err = errors.New("DNS returned no addresses")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	validFor := c.cfg.Refresh
	if err == nil {
		e.setEndpoint(c.newEndpointFromResolvedIPs(e, addrs), false)
		e.hasAddresses = true
		if ttl > 0 {
			validFor = max(ttl, c.cfg.MinRefresh)
		}
	} // on error, keep the addresses, like Envoy
	e.err = err
	e.expiresAt = time.Now().Add(validFor)
	close(e.lookupDone)
	e.lookupDone = nil
	if c.closed {
		go e.close()
	}
}

func (c *dnsCache) newEndpointFromResolvedIPs(e *dnsCacheEntry, addrs []netip.Addr) *compiled.Endpoint {
	dial := dialHop(addrs, e.port)
	dial.ClientChosen = true
	return &compiled.Endpoint{
		Key:         e.EndpointKey,
		DisplayName: dial.Dial,
		Address:     netip.AddrPortFrom(addrs[0], e.port),
		Weight:      1,
		Hostname:    e.hostname,
		Hops:        append([]compiled.Hop{dial}, c.cfg.Hops...),
	}
}

// matchesWildcard reports whether host matches a pattern such as
// "*.example.com". An empty pattern matches any non-empty host.
func matchesWildcard(wildcard, host string) bool {
	suffix, ok := strings.CutPrefix(strings.ToLower(wildcard), "*")
	switch {
	case host == "":
		return false
	case ok:
		return len(host) > len(suffix) && strings.HasSuffix(host, suffix)
	}
	return wildcard == "" || strings.EqualFold(wildcard, host)
}

// removeIdleConnsAndEntries closes idle connections and removes the DNS names
// that no client has requested within the cache's configured expiry time.
func (c *dnsCache) removeIdleConnsAndEntries(now time.Time, interval time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.entries {
		if e.lookupDone == nil && e.InFlightCount() == 0 && now.Sub(e.lastUsedAt) > c.cfg.HostTTL {
			c.evictLocked(e)
		} else if e.hasAddresses {
			e.Host.closeExpired(now, interval)
		}
	}
}

func (c *dnsCache) close(tightened bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, e := range c.entries {
		if e.hasAddresses {
			e.Host.closeReplaced(tightened)
		}
	}
}
