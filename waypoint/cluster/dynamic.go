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

// NameError says why the name that a client asked for led nowhere: 503.
type NameError struct {
	Name string
	Err  error
	// Overflow: it was not looked up, because there are too many names, or too many requests that wait for one.
	Overflow bool
}

func (e *NameError) Error() string { return fmt.Sprintf("name %q: %v", e.Name, e.Err) }
func (e *NameError) Unwrap() error { return e.Err }

// names are the endpoints of a cluster that clients choose by name (program.Dynamic). A name is looked up when it is asked for. Its answer
// holds for as long as its TTL says; then the next request has it looked up again, and waits for that unless the answer was good until a
// moment ago. Failures are remembered, too.
//
// Clients make names up. There are at most MaxNames: a new one takes the place of that which was used last the longest time ago, so that
// made-up names do not lock out real ones. Envoy refuses new names until old ones have been idle for five minutes.
type dnsCache struct {
	cluster *Cluster
	cfg     *compiled.DynamicDNS

	mu              sync.Mutex
	entries         map[string]*dnsCacheEntry // by "host:port"
	pendingRequests int
	closed          bool
}

type dnsCacheEntry struct {
	*Host
	hostname string
	port     uint16

	lookupDone chan struct{} // closed when the look-up that is under way has ended; nil: none is
	resolved   bool          // there are addresses
	err        error         // of the last look-up
	expiresAt  time.Time     // for as long as its outcome holds
	lastPicked time.Time
}

// pick returns the endpoint for an authority, which may have a port. port is for one that has none; 0: that of the configuration.
func (n *dnsCache) pick(authority string, port uint16) (*Host, error) {
	host, text := splitAuthority(authority)
	host = strings.TrimSuffix(host, ".")
	port = cmp.Or(port, n.cfg.DefaultPort)
	if text != "" {
		p, err := strconv.ParseUint(text, 10, 16)
		if err != nil || p == 0 {
			return nil, &NameError{Name: authority, Err: fmt.Errorf("invalid port %q", text)}
		}
		port = uint16(p)
	}
	if !matchesWildcard(n.cfg.HostWildcard, host) {
		return nil, &NameError{Name: host, Err: fmt.Errorf("does not match %s", n.cfg.HostWildcard)}
	}
	now := time.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	e, err := n.entryLocked(host, port)
	if err != nil {
		return nil, err
	}
	e.lastPicked = now
	if now.Before(e.expiresAt) {
		return e.hostOrError()
	}
	if e.lookupDone == nil {
		e.lookupDone = make(chan struct{})
		go n.resolveEntry(e)
	}
	if e.resolved && now.Before(e.expiresAt.Add(n.cfg.MinRefresh)) {
		return e.hostOrError()
	}
	if n.pendingRequests >= n.cfg.MaxPendingRequests {
		return nil, &NameError{
			Name: host, Overflow: true,
			Err: fmt.Errorf("too many pending DNS lookups (%d requests are waiting)", n.pendingRequests),
		}
	}
	done := e.lookupDone
	n.pendingRequests++
	n.mu.Unlock()
	<-done // for no longer than cfg.Timeout
	n.mu.Lock()
	n.pendingRequests--
	return e.hostOrError()
}

func (e *dnsCacheEntry) hostOrError() (*Host, error) {
	if !e.resolved {
		return nil, &NameError{Name: e.hostname, Err: e.err}
	}
	if e.Ejected() {
		e.cluster.Stats.NoneHealthy.Add(1)
		return nil, ErrNoHealthyHost
	}
	return e.Host, nil
}

// contains reports whether h is the host of a cached name.
func (n *dnsCache) contains(h *Host) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	e := n.entries[h.Key]
	return e != nil && e.Host == h
}

// hosts returns the hosts of all names that have been resolved.
func (n *dnsCache) hosts() []*Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	hosts := make([]*Host, 0, len(n.entries))
	for _, e := range n.entries {
		if e.resolved {
			hosts = append(hosts, e.Host)
		}
	}
	return hosts
}

// entry finds or makes the entry of a name, under the lock.
func (n *dnsCache) entryLocked(host string, port uint16) (*dnsCacheEntry, error) {
	key := host + ":" + strconv.Itoa(int(port))
	if e := n.entries[key]; e != nil {
		return e, nil
	}
	if len(n.entries) >= n.cfg.MaxNames && !n.evictOldestLocked() {
		return nil, &NameError{
			Name: host, Overflow: true, Err: fmt.Errorf("DNS cache is full (%d names)", len(n.entries)),
		}
	}
	e := &dnsCacheEntry{
		Host: &Host{cluster: n.cluster, Key: key, createdAt: time.Now()}, hostname: key[:len(host)], port: port,
	}
	n.entries[key] = e
	return e, nil
}

// forgetOldest makes room for a name, under the lock. Names that have requests stay.
func (n *dnsCache) evictOldestLocked() bool {
	var oldest *dnsCacheEntry
	for _, e := range n.entries {
		if e.lookupDone == nil && e.Active() == 0 && (oldest == nil || e.lastPicked.Before(oldest.lastPicked)) {
			oldest = e
		}
	}
	if oldest == nil {
		return false
	}
	n.evictLocked(oldest)
	return true
}

func (n *dnsCache) evictLocked(e *dnsCacheEntry) {
	delete(n.entries, e.Key)
	go e.close() // takes the host's lock
}

// look looks a name up, and tells those who wait.
func (n *dnsCache) resolveEntry(e *dnsCacheEntry) {
	var addrs []netip.Addr
	var ttl time.Duration
	ip, err := netip.ParseAddr(e.hostname)
	if err == nil {
		addrs = []netip.Addr{ip.Unmap()}
	} else {
		// Absolute: a name that a client chose is not looked for in the search list of this pod.
		addrs, ttl, err = lookupAddrs(context.Background(), n.cluster.manager.opts.Resolver, n.cfg.Family,
			e.hostname+".", n.cfg.Timeout)
	}
	if err == nil && len(addrs) == 0 {
		err = errors.New("DNS returned no addresses")
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	validFor := n.cfg.Refresh
	if err == nil {
		e.setEndpoint(n.newEndpoint(e, addrs), false)
		e.resolved = true
		if ttl > 0 {
			validFor = max(ttl, n.cfg.MinRefresh)
		}
	} // else the last addresses stay in force, as in Envoy
	e.err, e.expiresAt = err, time.Now().Add(validFor)
	close(e.lookupDone)
	e.lookupDone = nil
	if n.closed {
		go e.close()
	}
}

func (n *dnsCache) newEndpoint(e *dnsCacheEntry, addrs []netip.Addr) *compiled.Endpoint {
	dial := compiled.Hop{ClientChosen: true}
	for i, a := range addrs {
		address := netip.AddrPortFrom(a, e.port).String()
		if i == 0 {
			dial.Dial = address
		} else {
			dial.FallbackAddrs = append(dial.FallbackAddrs, address)
		}
	}
	return &compiled.Endpoint{
		Key: e.Key, DisplayName: dial.Dial, Address: netip.AddrPortFrom(addrs[0], e.port), Weight: 1,
		Hostname: e.hostname,
		Hops:     append([]compiled.Hop{dial}, n.cfg.Hops...),
	}
}

// under tells whether a wildcard such as "*.example.com" has a name in it.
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

// sweep closes idle connections, and forgets names that nobody has asked for.
func (n *dnsCache) sweep(now time.Time, interval time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, e := range n.entries {
		if e.lookupDone == nil && e.Active() == 0 && now.Sub(e.lastPicked) > n.cfg.HostTTL {
			n.evictLocked(e)
		} else if e.resolved {
			e.Host.sweep(now, interval)
		}
	}
}

func (n *dnsCache) close(tightened bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	for _, e := range n.entries {
		if e.resolved {
			e.Host.retire(tightened)
		}
	}
}
