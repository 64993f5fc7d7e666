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
type names struct {
	cluster *Cluster
	cfg     *compiled.Dynamic

	mu      sync.Mutex
	all     map[string]*name // by "host:port"
	waiting int
	closed  bool
}

type name struct {
	*Host
	host string
	port uint16

	looking chan struct{} // closed when the look-up that is under way has ended; nil: none is
	known   bool          // there are addresses
	err     error         // of the last look-up
	until   time.Time     // for as long as its outcome holds
	used    time.Time
}

// pick returns the endpoint for an authority, which may have a port. port is for one that has none; 0: that of the configuration.
func (n *names) pick(authority string, port uint16) (*Host, error) {
	host, text := splitAuthority(authority)
	host = strings.TrimSuffix(host, ".")
	port = cmp.Or(port, n.cfg.Port)
	if text != "" {
		p, err := strconv.ParseUint(text, 10, 16)
		if err != nil || p == 0 {
			return nil, &NameError{Name: authority, Err: fmt.Errorf("invalid port %q", text)}
		}
		port = uint16(p)
	}
	if !under(n.cfg.Under, host) {
		return nil, &NameError{Name: host, Err: fmt.Errorf("does not match %s", n.cfg.Under)}
	}
	now := time.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	e, err := n.entry(host, port)
	if err != nil {
		return nil, err
	}
	e.used = now
	if now.Before(e.until) {
		return e.outcome()
	}
	if e.looking == nil {
		e.looking = make(chan struct{})
		go n.look(e)
	}
	if e.known && now.Before(e.until.Add(n.cfg.MinRefresh)) {
		return e.outcome()
	}
	if n.waiting >= n.cfg.MaxWaiting {
		return nil, &NameError{Name: host, Overflow: true, Err: fmt.Errorf("too many pending DNS lookups (%d requests are waiting)", n.waiting)}
	}
	looked := e.looking
	n.waiting++
	n.mu.Unlock()
	<-looked // for no longer than cfg.Timeout
	n.mu.Lock()
	n.waiting--
	return e.outcome()
}

func (e *name) outcome() (*Host, error) {
	if !e.known {
		return nil, &NameError{Name: e.host, Err: e.err}
	}
	if e.Ejected() {
		e.cluster.Stats.NoneHealthy.Add(1)
		return nil, ErrNoHealthyHost
	}
	return e.Host, nil
}

// contains reports whether h is the host of a cached name.
func (n *names) contains(h *Host) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	e := n.all[h.Key]
	return e != nil && e.Host == h
}

// hosts returns the hosts of all names that have been resolved.
func (n *names) hosts() []*Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	hosts := make([]*Host, 0, len(n.all))
	for _, e := range n.all {
		if e.known {
			hosts = append(hosts, e.Host)
		}
	}
	return hosts
}

// entry finds or makes the entry of a name, under the lock.
func (n *names) entry(host string, port uint16) (*name, error) {
	key := host + ":" + strconv.Itoa(int(port))
	if e := n.all[key]; e != nil {
		return e, nil
	}
	if len(n.all) >= n.cfg.MaxNames && !n.forgetOldest() {
		return nil, &NameError{Name: host, Overflow: true, Err: fmt.Errorf("DNS cache is full (%d names)", len(n.all))}
	}
	e := &name{Host: &Host{cluster: n.cluster, Key: key, born: time.Now()}, host: key[:len(host)], port: port}
	n.all[key] = e
	return e, nil
}

// forgetOldest makes room for a name, under the lock. Names that have requests stay.
func (n *names) forgetOldest() bool {
	var oldest *name
	for _, e := range n.all {
		if e.looking == nil && e.Active() == 0 && (oldest == nil || e.used.Before(oldest.used)) {
			oldest = e
		}
	}
	if oldest == nil {
		return false
	}
	n.forget(oldest)
	return true
}

func (n *names) forget(e *name) {
	delete(n.all, e.Key)
	go e.close() // takes the host's lock
}

// look looks a name up, and tells those who wait.
func (n *names) look(e *name) {
	var addrs []netip.Addr
	var ttl time.Duration
	ip, err := netip.ParseAddr(e.host)
	if err == nil {
		addrs = []netip.Addr{ip.Unmap()}
	} else {
		// Absolute: a name that a client chose is not looked for in the search list of this pod.
		addrs, ttl, err = lookup(context.Background(), n.cluster.m.opts.Resolver, n.cfg.Family, e.host+".", n.cfg.Timeout)
	}
	if err == nil && len(addrs) == 0 {
		err = errors.New("DNS returned no addresses")
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	hold := n.cfg.Refresh
	if err == nil {
		e.setEndpoint(n.endpoint(e, addrs), false)
		e.known = true
		if ttl > 0 {
			hold = max(ttl, n.cfg.MinRefresh)
		}
	} // else the last addresses stay in force, as in Envoy
	e.err, e.until = err, time.Now().Add(hold)
	close(e.looking)
	e.looking = nil
	if n.closed {
		go e.close()
	}
}

func (n *names) endpoint(e *name, addrs []netip.Addr) *compiled.Endpoint {
	dial := compiled.Hop{Chosen: true}
	for i, a := range addrs {
		address := netip.AddrPortFrom(a, e.port).String()
		if i == 0 {
			dial.Dial = address
		} else {
			dial.Also = append(dial.Also, address)
		}
	}
	return &compiled.Endpoint{
		Key: e.Key, Display: dial.Dial, Address: netip.AddrPortFrom(addrs[0], e.port), Weight: 1, Hostname: e.host,
		Hops: append([]compiled.Hop{dial}, n.cfg.Hops...),
	}
}

// under tells whether a wildcard such as "*.example.com" has a name in it.
func under(wildcard, host string) bool {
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
func (n *names) sweep(now time.Time, interval time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, e := range n.all {
		if e.looking == nil && e.Active() == 0 && now.Sub(e.used) > n.cfg.Forget {
			n.forget(e)
		} else if e.known {
			e.Host.sweep(now, interval)
		}
	}
}

func (n *names) close(tightened bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	for _, e := range n.all {
		if e.known {
			e.Host.retire(tightened)
		}
	}
}
