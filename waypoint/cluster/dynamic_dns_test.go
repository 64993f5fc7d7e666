package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// A fakeResolver is a Resolver with a fixed set of names that counts its
// lookups.
type fakeResolver struct {
	mu             sync.Mutex
	addrsByName    map[string][]string
	ttl            time.Duration
	lookupCounts   map[string]int
	unblockLookups chan struct{} // if non-nil, lookups wait for it
	err            error         // if non-nil, all lookups fail
}

func (r *fakeResolver) Lookup(ctx context.Context, _, host string) ([]netip.Addr, time.Duration, error) {
	r.mu.Lock()
	host = strings.TrimSuffix(host, ".")
	r.lookupCounts[host]++
	slow, list, ttl, fails := r.unblockLookups, r.addrsByName[host], r.ttl, r.err
	r.mu.Unlock()
	if slow != nil {
		select {
		case <-slow:
		case <-ctx.Done():
			return nil, 0, ctx.Err()
		}
	}
	if fails != nil {
		return nil, 0, fails
	}
	if list == nil {
		return nil, 0, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	var addrs []netip.Addr
	for _, a := range list {
		addrs = append(addrs, netip.MustParseAddr(a))
	}
	return addrs, ttl, nil
}

func (r *fakeResolver) setAddrs(host string, addrs ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.addrsByName[host] = addrs
}

func (r *fakeResolver) setError(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
}

func (r *fakeResolver) lookupCount(host string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lookupCounts[host]
}

func newFakeResolver(names map[string][]string) *fakeResolver {
	return &fakeResolver{addrsByName: names, lookupCounts: map[string]int{}, ttl: time.Hour}
}

// newWildcardCluster returns a dynamic DNS cluster for *.example.com with
// limits low enough for a test to reach.
func newWildcardCluster(t *testing.T, r *fakeResolver, o Options, change func(*compiled.DynamicDNS)) *Cluster {
	t.Helper()
	o.Resolver = r
	m := NewManager(o)
	t.Cleanup(m.Close)
	d := &compiled.DynamicDNS{
		HostWildcard:       "*.example.com",
		DefaultPort:        80,
		Refresh:            time.Hour,
		MinRefresh:         time.Millisecond,
		Timeout:            time.Second,
		HostTTL:            time.Hour,
		MaxNames:           3,
		MaxPendingRequests: 2,
	}
	if change != nil {
		change(d)
	}
	m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": {
		Name:       "c",
		DynamicDNS: d,
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: noCircuitBreakerLimit,
			MaxPending:     noCircuitBreakerLimit,
			MaxRequests:    noCircuitBreakerLimit,
		},
	}}})
	return m.Get("c")
}

// TestDynamicDNSResolvesAuthority verifies the endpoint or error that results
// from various request authorities.
func TestDynamicDNSResolvesAuthority(t *testing.T) {
	r := newFakeResolver(map[string][]string{
		"a.example.com": {"198.51.100.1", "198.51.100.2"}, "example.org": {"198.51.100.3"},
	})
	c := newWildcardCluster(t, r, Options{}, func(d *compiled.DynamicDNS) { d.MaxNames = 100 })
	for authority, want := range map[string]string{
		"a.example.com":       "198.51.100.1:80 and [198.51.100.2:80]",
		"A.Example.com.":      "198.51.100.1:80 and [198.51.100.2:80]",
		"a.example.com:8080":  "198.51.100.1:8080 and [198.51.100.2:8080]",
		"a.example.com:0":     `name "a.example.com:0": invalid port "0"`,
		"a.example.com:65536": `name "a.example.com:65536": invalid port "65536"`,
		"b.example.com":       `name "b.example.com": lookup b.example.com: no such host`,
		"example.org":         `name "example.org": does not match *.example.com`,
		".example.com":        `name ".example.com": does not match *.example.com`,
		"198.51.100.1":        `name "198.51.100.1": does not match *.example.com`,
		"":                    `name "": does not match *.example.com`,
	} {
		got := ""
		h, err := c.PickHost(&PickContext{DynamicDNSHost: authority})
		if err != nil {
			got = err.Error()
		} else {
			got = fmt.Sprintf("%s and %v", h.Endpoint().Hops[0].Dial, h.Endpoint().Hops[0].FallbackAddrs)
		}
		if got != want {
			t.Errorf("%q leads to %s, want %s", authority, got, want)
		}
	}
	if n := r.lookupCount("a.example.com"); n != 2 { // one for each port
		t.Errorf("the name was looked up %d times within its TTL, want 2", n)
	}
	if n := r.lookupCount("example.org"); n != 0 {
		t.Error("a name outside of the wildcard was looked up")
	}
}

// TestDNSCacheEntriesExpire verifies that a result is cached for its TTL and a
// failure for the refresh rate, and that known addresses are kept when a later
// lookup fails.
func TestDNSCacheEntriesExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFakeResolver(map[string][]string{"a.example.com": {"198.51.100.1"}})
		r.ttl = 20 * time.Millisecond
		c := newWildcardCluster(t, r, Options{}, func(d *compiled.DynamicDNS) { d.Refresh = 20 * time.Millisecond })
		dial := func(name string) string {
			time.Sleep(40 * time.Millisecond)
			h, err := c.PickHost(&PickContext{DynamicDNSHost: name})
			if err != nil {
				return "nowhere"
			}
			return h.Endpoint().Hops[0].Dial
		}
		if got := dial("a.example.com"); got != "198.51.100.1:80" {
			t.Errorf("dial(a.example.com) = %q, want 198.51.100.1:80", got)
		}
		r.setAddrs("a.example.com", "198.51.100.9")
		if got := dial("a.example.com"); got != "198.51.100.9:80" {
			t.Errorf("dial() after the TTL = %s, want 198.51.100.9:80", got)
		}
		r.mu.Lock()
		delete(r.addrsByName, "a.example.com")
		r.mu.Unlock()
		if got := dial("a.example.com"); got != "198.51.100.9:80" {
			t.Errorf("dial() during a DNS failure = %s, want the cached 198.51.100.9:80", got)
		}
		if got := dial("b.example.com"); got != "nowhere" {
			t.Errorf(`dial(b.example.com) = %q, want "nowhere"`, got)
		}
		r.setAddrs("b.example.com", "198.51.100.5")
		if got := dial("b.example.com"); got != "198.51.100.5:80" {
			t.Errorf("dial() of a newly added name = %s, want 198.51.100.5:80", got)
		}
	})
}

// TestDNSCacheFullOfBogusNamesStillAdmitsRealOnes verifies that the cache stays
// within max_hosts, still admits real names, and never evicts a name with an
// active request.
func TestDNSCacheFullOfBogusNamesStillAdmitsRealOnes(t *testing.T) {
	r := newFakeResolver(map[string][]string{"a.example.com": {"198.51.100.1"}, "b.example.com": {"198.51.100.2"}})
	c := newWildcardCluster(t, r, Options{}, nil)
	busy, err := c.PickHost(&PickContext{DynamicDNSHost: "a.example.com"})
	testutil.NoError(t, err)
	busy.BeginRequest()
	for i := range 50 {
		if _, err := c.PickHost(&PickContext{DynamicDNSHost: fmt.Sprintf("x%d.example.com", i)}); err == nil {
			t.Fatal("PickHost() for an unknown name succeeded, want an error")
		}
	}
	if n := len(c.snapshot.Load().dnsCache.entries); n > 3 {
		t.Errorf("the cache has %d names, want at most 3", n)
	}
	if h, err := c.PickHost(&PickContext{DynamicDNSHost: "a.example.com"}); h != busy || err != nil {
		t.Errorf("PickHost() for the name in use = %v, %v, want the cached host", h, err)
	}
	if _, err := c.PickHost(&PickContext{DynamicDNSHost: "b.example.com"}); err != nil {
		t.Errorf("PickHost() for a real name failed: %v", err)
	}
}

// TestPendingLookupsAreSharedAndLimited verifies that requests for one name
// share a lookup, and that the circuit breaker limits how many may wait.
func TestPendingLookupsAreSharedAndLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFakeResolver(map[string][]string{"a.example.com": {"198.51.100.1"}})
		r.unblockLookups = make(chan struct{})
		c := newWildcardCluster(t, r, Options{}, func(d *compiled.DynamicDNS) { d.Timeout = time.Minute })
		done := make(chan error, 2)
		for range 2 {
			go func() {
				_, err := c.PickHost(&PickContext{DynamicDNSHost: "a.example.com"})
				done <- err
			}()
		}
		synctest.Wait() // both requests now wait for the lookup
		var ne *DNSNameError
		_, err := c.PickHost(&PickContext{DynamicDNSHost: "a.example.com"})
		if !errors.As(err, &ne) || !ne.IsDNSCacheOverflow {
			t.Errorf("third PickHost() = %v, want a DNS cache overflow", err)
		}
		close(r.unblockLookups)
		for range 2 {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		if r.lookupCount("a.example.com") != 1 {
			t.Errorf("got %d lookups, want 1", r.lookupCount("a.example.com"))
		}
	})
}

// A recordingDialer records the addresses that would have been dialed. Only its
// reachable address succeeds.
type recordingDialer struct {
	reachableAddr string
	dialedAddrs   []string
}

func (d *recordingDialer) DialContext(_ context.Context, _, address string) (net.Conn, error) {
	d.dialedAddrs = append(d.dialedAddrs, address)
	if address != d.reachableAddr {
		return nil, errors.New("connection refused")
	}
	c, _ := net.Pipe()
	return c, nil
}

// TestDialPolicyBlocksLocalAddresses verifies that the proxy does not dial a
// local address, such as 127.0.0.1, when a client requests a host name that
// resolves to it. Explicitly allowed ranges are exempt. If a name has several
// addresses, the proxy uses the first one that it may dial.
func TestDialPolicyBlocksLocalAddresses(t *testing.T) {
	own := DialPolicy{
		ForbiddenLocalAddrs: []netip.Addr{netip.MustParseAddr("10.0.0.9")},
		AllowedRanges:       []netip.Prefix{netip.MustParsePrefix("127.0.0.2/32")},
	}
	for _, e := range []struct {
		addresses string
		seen      string
	}{
		{"127.0.0.1", ""},
		{"127.0.0.2", "127.0.0.2:80"},
		{"::1", ""},
		{"::ffff:127.0.0.1", ""},
		{"0.0.0.0", ""},
		{"::", ""},
		{"169.254.169.254", ""},
		{"fe80::1", ""},
		{"224.0.0.1", ""},
		{"10.0.0.9", ""},
		{"10.0.0.8", "10.0.0.8:80"},
		{"127.0.0.1 198.51.100.1 198.51.100.2", "198.51.100.1:80 198.51.100.2:80"},
	} {
		d := &recordingDialer{reachableAddr: "198.51.100.2:80"}
		c := newWildcardCluster(t, newFakeResolver(map[string][]string{"a.example.com": strings.Fields(e.addresses)}),
			Options{Dialer: d, DialPolicy: own}, nil)
		h, err := c.PickHost(&PickContext{DynamicDNSHost: "a.example.com"})
		testutil.NoError(t, err)
		conn, err := h.Connect(t.Context(), nil)
		got := strings.Join(d.dialedAddrs, " ")
		if got != e.seen || (err == nil) != strings.HasSuffix(e.seen, d.reachableAddr) {
			t.Errorf("%s: dialled %q, want %q; %v", e.addresses, got, e.seen, err)
		}
		if err == nil {
			_ = conn.Close()
		}
	}
}
