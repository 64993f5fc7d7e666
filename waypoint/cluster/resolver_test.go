package cluster

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// startDNSServer starts a DNS server on loopback and returns a resolver that
// uses it. The server resolves long.example through a CNAME record whose TTL is
// shorter than that of the address. If truncate is set, UDP responses are
// truncated, so that the client retries over TCP.
func startDNSServer(t *testing.T, truncate bool) *net.Resolver {
	t.Helper()
	respond := func(query []byte, cut bool) []byte {
		var m dnsmessage.Message
		if err := m.Unpack(query); err != nil {
			t.Error(err)
			return nil
		}
		m.Response = true
		m.Truncated = cut
		m.Additionals = nil
		q := m.Questions[0]
		head := dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class, TTL: 7}
		other := dnsmessage.MustNewName("other.example.")
		switch {
		case q.Name.String() != "long.example.":
			m.RCode = dnsmessage.RCodeNameError
		case q.Type == dnsmessage.TypeA && !cut:
			m.Answers = []dnsmessage.Resource{{Header: head, Body: &dnsmessage.CNAMEResource{CNAME: other}},
				{
					Header: dnsmessage.ResourceHeader{Name: other, Class: q.Class, TTL: 300},
					Body:   &dnsmessage.AResource{A: [4]byte{192, 0, 2, 1}},
				}}
		}
		b, err := m.Pack()
		if err != nil {
			t.Error(err)
		}
		return b
	}
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	testutil.NoError(t, err)
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	t.Cleanup(func() { _, _ = udp.Close(), tcp.Close() })
	go func() {
		b := make([]byte, 1500)
		for {
			n, from, err := udp.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = udp.WriteTo(respond(b[:n], truncate), from) // the client retries after a failure
		}
	}()
	go func() {
		for {
			c, err := tcp.Accept()
			if err != nil {
				return
			}
			go func() {
				defer func() { _ = c.Close() }()
				var length [2]byte
				if _, err := io.ReadFull(c, length[:]); err != nil {
					return
				}
				query := make([]byte, binary.BigEndian.Uint16(length[:]))
				if _, err := io.ReadFull(c, query); err != nil {
					return
				}
				a := respond(query, false)
				_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(a))),
					a...))
			}()
		}
	}()
	return &net.Resolver{Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		address := udp.LocalAddr().String()
		if network[:3] == "tcp" {
			address = tcp.Addr().String()
		}
		return (&net.Dialer{}).DialContext(ctx, network, address)
	}}
}

func TestResolverReturnsShortestTTL(t *testing.T) {
	for _, truncate := range []bool{false, true} {
		r := NewResolver(startDNSServer(t, truncate))
		addrs, ttl, err := r.Lookup(t.Context(), "ip4", "long.example.")
		if err != nil {
			t.Errorf("truncated = %v: Lookup(): %v", truncate, err)
			continue
		}
		if ttl != 7*time.Second {
			t.Errorf("truncated = %v: TTL = %v, want 7s", truncate, ttl)
		}
		if want := []netip.Addr{netip.MustParseAddr("192.0.2.1")}; !slices.Equal(addrs, want) {
			t.Errorf("truncated = %v: addresses = %v, want %v", truncate, addrs, want)
		}
		if _, ttl, err := r.Lookup(t.Context(), "ip4", "short.example."); err == nil || ttl != 0 {
			t.Errorf("Lookup() of an unknown name = TTL %v, %v, want 0 and an error", ttl, err)
		}
	}
}

// A dropFirstPacketConn drops the first packet written to it.
type dropFirstPacketConn struct {
	*net.UDPConn
	firstPacketDropped bool
}

func (c *dropFirstPacketConn) Write(b []byte) (int, error) {
	if !c.firstPacketDropped {
		c.firstPacketDropped = true
		return len(b), nil
	}
	return c.UDPConn.Write(b)
}

// A connDroppingARecordQueries drops every query for an A record.
type connDroppingARecordQueries struct{ *net.UDPConn }

func (c connDroppingARecordQueries) Write(b []byte) (int, error) {
	var m dnsmessage.Message
	if m.Unpack(b) == nil && m.Questions[0].Type == dnsmessage.TypeA {
		return len(b), nil
	}
	return c.UDPConn.Write(b)
}

// TestResolverTimeoutIsNotNameNotFound verifies that a name is reported as not
// found only if every query for it got a response.
func TestResolverTimeoutIsNotNameNotFound(t *testing.T) {
	r := startDNSServer(t, false)
	if _, _, err := NewResolver(r).Lookup(t.Context(), "ip", "nobody.example."); !isNameNotFound(err) {
		t.Errorf("Lookup() of an unknown name = %v, want not found", err)
	}
	dial := r.Dial
	r.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return connDroppingARecordQueries{c.(*net.UDPConn)}, nil
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, _, err := NewResolver(r).Lookup(ctx, "ip", "nobody.example."); err == nil || isNameNotFound(err) {
		t.Errorf("Lookup() without an IPv4 response = %v, want an error other than not found", err)
	}
}

// TestResolverRetransmitsLostQuery verifies that a lost query is sent again
// after a second.
func TestResolverRetransmitsLostQuery(t *testing.T) {
	r := startDNSServer(t, false)
	dial := r.Dial
	r.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &dropFirstPacketConn{UDPConn: c.(*net.UDPConn)}, nil
	}
	start := time.Now()
	addrs, _, err := NewResolver(r).Lookup(t.Context(), "ip", "long.example.")
	took := time.Since(start)
	if err != nil {
		t.Fatalf("Lookup() failed after %v: %v", took, err)
	}
	if len(addrs) != 1 {
		t.Errorf("Lookup() = %v, want one address", addrs)
	}
	if took > 4*time.Second {
		t.Errorf("Lookup() took %v, want at most 4s", took)
	}
}

// TestDNSClusterRespectsTTL verifies that respect_dns_ttl refreshes a name
// after its TTL instead of dns_refresh_rate, and that a request to a new
// cluster waits for the first lookup.
func TestDNSClusterRespectsTTL(t *testing.T) {
	r := newFakeResolver(map[string][]string{"a.example": {"192.0.2.1"}})
	r.ttl = 30 * time.Millisecond
	m := NewManager(Options{Resolver: r})
	t.Cleanup(m.Close)
	cluster := func(name string, respect bool) *compiled.Cluster {
		return &compiled.Cluster{Name: name,
			DNS: &compiled.DNS{
				RefreshRate: time.Hour,
				RespectTTL:  respect,
				Names: []compiled.DNSName{
					{Host: "a.example", Port: 80, Template: compiled.Endpoint{Weight: 1}},
					{Host: "nobody.example", Port: 80}},
			}}
	}
	m.Update(&compiled.Config{
		Clusters: map[string]*compiled.Cluster{
			"respects": cluster("respects", true), "does not": cluster("does not", false),
		},
	})
	dial := func(name string) string {
		h, err := m.Get(name).PickHost(&PickContext{})
		if err != nil {
			return err.Error()
		}
		return h.Endpoint().Hops[0].Dial
	}
	for _, name := range []string{"respects", "does not"} {
		if got := dial(name); got != "192.0.2.1:80" {
			t.Errorf("first dial(%s) = %s, want 192.0.2.1:80", name, got)
		}
	}
	r.setAddrs("a.example", "192.0.2.2")
	for end := time.Now().Add(10 * time.Second); dial("respects") != "192.0.2.2:80"; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("timed out waiting for the new address")
		}
	}
	if got := dial("does not"); got != "192.0.2.1:80" {
		t.Errorf("dial() without respect_dns_ttl = %s, want 192.0.2.1:80", got)
	}
}

// TestDeletedNameRemovesEndpoints verifies that a name that no longer exists
// loses its endpoints, except with LOGICAL_DNS, and that a DNS server failure
// keeps them.
func TestDeletedNameRemovesEndpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFakeResolver(map[string][]string{"a.example": {"192.0.2.1"}})
		m := NewManager(Options{Resolver: r})
		t.Cleanup(m.Close)
		cluster := func(name string, keeps bool) *compiled.Cluster {
			return &compiled.Cluster{
				Name: name,
				DNS: &compiled.DNS{
					RefreshRate: 5 * time.Millisecond,
					Logical:     keeps,
					Names: []compiled.DNSName{
						{Host: "a.example", Port: 80, Template: compiled.Endpoint{Weight: 1}}},
				},
			}
		}
		m.Update(&compiled.Config{
			Clusters: map[string]*compiled.Cluster{
				"strict": cluster("strict", false), "logical": cluster("logical", true),
			},
		})
		reaches := func(name string) bool {
			_, err := m.Get(name).PickHost(&PickContext{})
			return err == nil
		}
		// waitForLookups waits until each cluster has looked the name up again.
		waitForLookups := func() {
			before := r.lookupCount("a.example")
			time.Sleep(50 * time.Millisecond)
			synctest.Wait()
			if r.lookupCount("a.example") < before+6 {
				t.Fatal("the name was not looked up again, want at least six more lookups")
			}
		}
		if !reaches("strict") || !reaches("logical") {
			t.Fatal("a cluster has no endpoint at the start, want both reachable")
		}
		r.setError(&net.DNSError{Err: "server misbehaving", Name: "a.example", IsTemporary: true})
		waitForLookups()
		if !reaches("strict") {
			t.Error("a DNS server failure removed the endpoint, want it kept")
		}
		r.setError(nil)
		r.setAddrs("a.example")
		waitForLookups()
		if reaches("strict") || !reaches("logical") {
			t.Errorf("after the name's deletion, reachable: strict = %v, logical = %v, want false, true",
				reaches("strict"), reaches("logical"))
		}
		r.setAddrs("a.example", "192.0.2.2")
		waitForLookups()
		if !reaches("strict") {
			t.Error("the restored name is unreachable, want its endpoint back")
		}
	})
}

// TestUnknownNameIsQueriedOnce verifies that the resolver does not repeat a
// query (A, AAAA or both) that has a definite response.
func TestUnknownNameIsQueriedOnce(t *testing.T) {
	for network, want := range map[string][2]int32{"ip": {1, 1}, "ip4": {1, 0}, "ip6": {0, 1}} {
		r := startDNSServer(t, false)
		dial, queries := r.Dial, new([2]atomic.Int32)
		r.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			c, err := dial(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return &queryCountingConn{UDPConn: c.(*net.UDPConn), queryCountByIPFamily: queries}, nil
		}
		_, _, err := NewResolver(r).Lookup(t.Context(), network, "nobody.example.")
		for i, family := range []string{"IPv4", "IPv6"} {
			if !isNameNotFound(err) {
				t.Errorf("%s: Lookup() error = %v, want name not found", network, err)
			}
			if n := queries[i].Load(); n != want[i] {
				t.Errorf("%s: %s queries = %d, want %d", network, family, n, want[i])
			}
		}
	}
}

// A queryCountingConn counts the IPv4 and IPv6 queries written to it, without
// retransmissions.
type queryCountingConn struct {
	*net.UDPConn
	queryCountByIPFamily *[2]atomic.Int32
	counted              bool
}

func (c *queryCountingConn) Write(b []byte) (int, error) {
	var m dnsmessage.Message
	if !c.counted && m.Unpack(b) == nil {
		c.counted = true
		c.queryCountByIPFamily[map[dnsmessage.Type]int{dnsmessage.TypeAAAA: 1}[m.Questions[0].Type]].Add(1)
	}
	return c.UDPConn.Write(b)
}
