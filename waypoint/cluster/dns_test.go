package cluster

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// pickAddressOrError returns the address that c picks for name, or the error
// text.
func pickAddressOrError(c *Cluster, name string) string {
	h, err := c.PickHost(&PickContext{DynamicDNSHost: name})
	if err != nil {
		return err.Error()
	}
	return h.DisplayName()
}

// TestDynamicDNSRefreshTiming verifies how long a DNS result is cached. A
// result is cached for its TTL or the minimum refresh interval, whichever is
// longer. Without a TTL, the regular refresh interval applies. A request that
// arrives just after expiry uses the old result and starts a new lookup. A
// request that arrives much later waits for the new lookup.
func TestDynamicDNSRefreshTiming(t *testing.T) {
	for ttl, holds := range map[time.Duration]time.Duration{
		30 * time.Second: 30 * time.Second, time.Second: 5 * time.Second, 0: time.Minute,
	} {
		for _, c := range []struct {
			after   time.Duration // time since the result expired
			lookups int
			want    string
		}{
			{-1, 1, "198.51.100.1:80"}, {0, 2, "198.51.100.1:80"}, {5*time.Second - 1, 2, "198.51.100.1:80"},
			{5 * time.Second, 2, "198.51.100.2:80"},
		} {
			synctest.Test(t, func(t *testing.T) {
				r := newFakeResolver(map[string][]string{"a.example.com": {"198.51.100.1"}})
				r.ttl = ttl
				cluster := newWildcardCluster(t, r, Options{}, func(d *compiled.DynamicDNS) {
					d.Refresh = time.Minute
					d.MinRefresh = 5 * time.Second
					d.MaxPendingRequests = 1
				})
				pickAddressOrError(cluster, "a.example.com")
				r.setAddrs("a.example.com", "198.51.100.2")
				time.Sleep(holds + c.after)
				r.unblockLookups = make(chan struct{})
				time.AfterFunc(time.Millisecond, func() { close(r.unblockLookups) })
				got := pickAddressOrError(cluster, "a.example.com")
				time.Sleep(time.Second)
				if got != c.want || r.lookupCount("a.example.com") != c.lookups {
					t.Errorf("TTL %v, %v after expiry: got %s after %d lookups, want %v after %v",
						ttl, c.after, got, r.lookupCount("a.example.com"), c.want, c.lookups)
				}
			})
		}
	}
}

// TestDNSCacheEviction verifies that a new name evicts the least recently used
// one and that unused names expire. A name with an active request is never
// removed.
func TestDNSCacheEviction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newWildcardCluster(t, newFakeResolver(nil), Options{}, func(d *compiled.DynamicDNS) {
			d.HostWildcard = ""
			d.HostTTL = time.Minute
		})
		hosts := map[int]*Host{}
		use := func(numbers ...int) (err error) {
			for _, n := range numbers {
				time.Sleep(time.Second)
				hosts[n], err = c.PickHost(&PickContext{DynamicDNSHost: fmt.Sprint("192.0.2.", n), DynamicDNSPort: 443})
			}
			return err
		}
		want := func(when, names string) {
			t.Helper()
			synctest.Wait()
			n := c.snapshot.Load().dnsCache
			n.mu.Lock()
			defer n.mu.Unlock()
			got := strings.NewReplacer("192.0.2.", "", ":443",
				"").Replace(fmt.Sprint(slices.Sorted(maps.Keys(n.entries))))
			if got != names {
				t.Errorf("%s: cached names = %s, want %s", when, got, names)
			}
		}
		testutil.NoError(t, use(1, 2, 3, 1, 4))
		want("a fourth", "[1 3 4]")
		e := hosts[4].Endpoint()
		if !hosts[2].closed {
			t.Error("the evicted host is open, want it closed")
		}
		if e.Hostname != "192.0.2.4" {
			t.Errorf(`new endpoint's hostname = %q, want "192.0.2.4"`, e.Hostname)
		}
		if got := e.Address.String(); got != "192.0.2.4:443" {
			t.Errorf(`new endpoint's address = %q, want "192.0.2.4:443"`, got)
		}
		if e.Weight != 1 {
			t.Errorf("new endpoint's weight = %d, want 1", e.Weight)
		}
		for _, n := range []int{1, 3, 4} {
			hosts[n].BeginRequest()
		}
		if e, ok := errors.AsType[*DNSNameError](use(5)); !ok || !e.IsDNSCacheOverflow {
			t.Errorf("error with every cached host busy = %v, want a DNS cache overflow", e)
		}
		hosts[1].EndRequest()
		hosts[4].EndRequest()
		time.Sleep(time.Minute - time.Second)
		want("before their time", "[1 3 4]")
		testutil.NoError(t, use(1))
		time.Sleep(10 * time.Second)
		want("after it", "[1 3]")
	})
}

func TestMatchesWildcard(t *testing.T) {
	for _, c := range []struct {
		wildcard, host string
		want           bool
	}{
		{"*.Example.com", "a.example.com", true}, {"*.example.com", "a.b.example.com", true},
		{"*.example.com", "example.com", false}, {"*.example.com", "a.example.com.evil", false},
		{"Example.com", "example.com", true}, {"example.com", "a.example.com", false}, {"", "a", true}, {"", "", false},
		{"*", "a", true},
	} {
		if matchesWildcard(c.wildcard, c.host) != c.want {
			t.Errorf("matchesWildcard(%q, %q) = %v, want %v", c.wildcard, c.host, !c.want, c.want)
		}
	}
}

// TestEmptyDNSResponseIsAnError verifies that a DNS response without addresses
// results in an error.
func TestEmptyDNSResponseIsAnError(t *testing.T) {
	c := newWildcardCluster(t, newFakeResolver(map[string][]string{"a.example.com": {}}), Options{}, nil)
	if got := pickAddressOrError(c, "a.example.com"); got != `name "a.example.com": DNS returned no addresses` {
		t.Errorf(`picked address = %q, want the error "DNS returned no addresses"`, got)
	}
}

// TestDNSRefreshFollowsConfig verifies that a cluster's names are refreshed for
// as long as they are configured, and that a push that does not change them
// causes no lookup.
func TestDNSRefreshFollowsConfig(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFakeResolver(map[string][]string{"a": {"192.0.2.2", "192.0.2.1"}, "b": {"192.0.2.3"}})
		m := NewManager(Options{Resolver: r, Logger: slog.New(slog.DiscardHandler)})
		defer m.Close()
		tls := compiled.Hop{TLS: &compiled.ClientTLS{Key: "tls"}}
		push := func(names ...string) {
			cfg := &compiled.Cluster{Endpoints: makeEndpoints(1)}
			if len(names) > 0 {
				cfg.DNS = &compiled.DNS{RefreshRate: time.Minute}
			}
			for _, n := range names {
				cfg.DNS.Names = append(cfg.DNS.Names, compiled.DNSName{
					Host:     n,
					Port:     443,
					Template: compiled.Endpoint{Hostname: n, Hops: []compiled.Hop{tls}},
				})
			}
			m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": cfg}})
		}
		want := func(when, endpoints string, a, b int) {
			t.Helper()
			synctest.Wait()
			got := ""
			for _, h := range m.Get("c").Hosts() {
				e := h.Endpoint()
				got += e.Hostname + "@" + e.Key + " "
				if e.DisplayName != e.Key {
					t.Errorf("%s: DisplayName = %q, want %q", when, e.DisplayName, e.Key)
				}
				if got := e.Address.String(); got != e.Key {
					t.Errorf("%s: Address = %q, want %q", when, got, e.Key)
				}
				if e.Hops[0].Dial != e.Key {
					t.Errorf("%s: Hops[0].Dial = %q, want %q", when, e.Hops[0].Dial, e.Key)
				}
				if key := endpointTLSKey(e.Hops); (key == "") != (e.Hostname == "") {
					t.Errorf("%s: TLS key = %q with hostname %q, want both or neither", when, key, e.Hostname)
				}
			}
			if got := strings.TrimSpace(got); got != endpoints {
				t.Errorf("%s: endpoints = %q, want %q", when, got, endpoints)
			}
			if got := r.lookupCount("a"); got != a {
				t.Errorf("%s: lookups of a = %d, want %d", when, got, a)
			}
			if got := r.lookupCount("b"); got != b {
				t.Errorf("%s: lookups of b = %d, want %d", when, got, b)
			}
		}
		push("a", "b")
		want("at first", "a@192.0.2.1:443 a@192.0.2.2:443 b@192.0.2.3:443", 1, 1)
		push("a", "b")
		before := m.Get("c").snapshot.Load()
		want("the same again", "a@192.0.2.1:443 a@192.0.2.2:443 b@192.0.2.3:443", 1, 1)
		time.Sleep(time.Minute)
		want("a minute later", "a@192.0.2.1:443 a@192.0.2.2:443 b@192.0.2.3:443", 2,
			2)
		if m.Get("c").snapshot.Load() != before {
			t.Error("identical DNS responses rebuilt the snapshot, want it unchanged")
		}
		push("b")
		time.Sleep(time.Minute)
		want("without a", "b@192.0.2.3:443", 2, 4)
		push()
		time.Sleep(time.Minute)
		want("without names", "@10.0.0.1:80", 2, 4)
		push("b")
		want("with one again", "b@192.0.2.3:443", 2, 5)
		m.Close()
		time.Sleep(time.Minute)
		want("at the end", "", 2, 5)
	})
}

// TestRequestWaitsForFirstLookup verifies that a request waits for the first
// lookup of a new cluster, for at most the connect timeout.
func TestRequestWaitsForFirstLookup(t *testing.T) {
	for takes, want := range map[time.Duration]string{
		time.Second: "192.0.2.1:80 after 1s", 9 * time.Second: "no healthy upstream after 5s",
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newFakeResolver(map[string][]string{"a": {"192.0.2.1"}})
			r.unblockLookups = make(chan struct{})
			time.AfterFunc(takes, func() { close(r.unblockLookups) })
			m := NewManager(Options{Resolver: r})
			defer m.Close()
			m.Update(&compiled.Config{
				Clusters: map[string]*compiled.Cluster{
					"c": {DNS: &compiled.DNS{Names: []compiled.DNSName{{Host: "a", Port: 80}}}},
				},
			})
			start := time.Now()
			if got := pickAddressOrError(m.Get("c"), "") + " after " + time.Since(start).String(); got != want {
				t.Errorf("picked address = %s, want %s", got, want)
			}
		})
	}
}

// TestShortestAddressTTLIsRecorded verifies that a lookup's TTL is the shortest
// among the responses that contain addresses, however a TCP stream is split
// into reads.
func TestShortestAddressTTLIsRecorded(t *testing.T) {
	message := func(h dnsmessage.Header, ttl uint32, body dnsmessage.ResourceBody) []byte {
		m := dnsmessage.Message{
			Header: h,
			Answers: []dnsmessage.Resource{
				{
					Header: dnsmessage.ResourceHeader{
						Name:  dnsmessage.MustNewName("a."),
						Class: dnsmessage.ClassINET,
						TTL:   ttl,
					},
					Body: body,
				},
			},
		}
		b, err := m.Pack()
		testutil.NoError(t, err)
		return append([]byte{0, byte(len(b))}, b...)
	}
	good, four, six := dnsmessage.Header{Response: true}, &dnsmessage.AResource{}, &dnsmessage.AAAAResource{}
	for name, c := range map[string]struct {
		second []byte // follows a response with a TTL of 30 s
		want   time.Duration
	}{
		"a shorter one": {message(good, 7, six), 7 * time.Second},
		"a longer one":  {message(good, 99, six), 30 * time.Second},
		"a question":    {message(dnsmessage.Header{}, 7, four), 30 * time.Second},
		"an error": {
			message(dnsmessage.Header{Response: true, RCode: dnsmessage.RCodeNameError}, 7, four), 30 * time.Second,
		},
		"only an alias": {
			message(good, 7, &dnsmessage.CNAMEResource{CNAME: dnsmessage.MustNewName("b.")}), 30 * time.Second,
		},
		"not a message": {[]byte{0, 1, 0}, 30 * time.Second},
	} {
		for _, readSize := range []int{1, 512} {
			l := &dnsConn{
				Conn: readOnlyConn{
					source: strings.NewReader(string(message(good, 30, four)) + string(c.second)),
				},
				ttlRecorder: &ttlRecorder{},
				isTCP:       true,
			}
			for err := error(nil); err == nil; {
				_, err = l.Read(make([]byte, readSize))
			}
			if got := l.ttlRecorder.shortestTTL(); got != c.want {
				t.Errorf("%s, in reads of %d bytes: shortestTTL() = %v, want %v", name, readSize, got, c.want)
			}
		}
	}
}

// A readOnlyConn is a net.Conn that implements only Read.
type readOnlyConn struct {
	net.Conn
	source io.Reader
}

func (r readOnlyConn) Read(p []byte) (int, error) { return r.source.Read(p) }

// TestDNSQueryIsRetransmitted verifies that a query without a response is sent
// again every second until its deadline.
func TestDNSQueryIsRetransmitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		start, received := time.Now(), make(chan string)
		go func() {
			all := ""
			for b := make([]byte, 9); ; {
				n, err := theirs.Read(b)
				if err != nil {
					received <- all
					return
				}
				all += fmt.Sprint(string(b[:n]), " at ", time.Since(start), ", ")
			}
		}()
		c := &dnsPacketConn{dnsConn: dnsConn{Conn: ours, ttlRecorder: &ttlRecorder{}}}
		_ = c.SetDeadline(start.Add(2500 * time.Millisecond))
		_, _ = c.Write([]byte("one"))
		_, _ = c.Write([]byte("two"))
		_, err := c.Read(make([]byte, 9))
		_ = ours.Close()
		got := fmt.Sprint(<-received, errors.Is(err, os.ErrDeadlineExceeded), " at ", time.Since(start))
		if got != "one at 0s, two at 0s, two at 1s, two at 2s, true at 2.5s" {
			t.Errorf("queries = %q, want one and two at 0s, two again at 1s and 2s, and a timeout at 2.5s", got)
		}
	})
}
