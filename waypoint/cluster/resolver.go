package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// A Resolver resolves DNS names.
type Resolver interface {
	// Lookup returns the addresses of host for the network "ip", "ip4" or
	// "ip6", and the shortest TTL in the DNS response. The TTL is 0 if it is
	// unknown, as for names in /etc/hosts. A *net.DNSError with IsNotFound
	// means that every query got a response and the name has no addresses.
	Lookup(ctx context.Context, network, host string) (addrs []netip.Addr, ttl time.Duration, err error)
}

// NewResolver returns a Resolver that resolves names as r does, using its Dial
// function, if any, and the search list and servers in /etc/resolv.conf.
// Package net does not expose TTLs, so the Resolver reads them from the DNS
// responses that net receives. If r is nil, [net.DefaultResolver] is used.
func NewResolver(r *net.Resolver) Resolver {
	if r == nil {
		r = net.DefaultResolver
	}
	return &ttlReportingDNSResolver{dial: r.Dial, strictErrors: r.StrictErrors}
}

type ttlReportingDNSResolver struct {
	dial         func(ctx context.Context, network, address string) (net.Conn, error)
	strictErrors bool
}

func (r *ttlReportingDNSResolver) Lookup(
	ctx context.Context, network, host string,
) ([]netip.Addr, time.Duration, error) {
	recorder := &ttlRecorder{}
	addrs, ttl, err := r.lookup(ctx, network, host, r.strictErrors, recorder)
	if !isNameNotFound(err) || recorder.unanswered.Load() == 0 {
		return addrs, ttl, err
	}
	// Package net may report "not found" even though a query for one address
	// family or search domain got no response. Confirm with strict lookups.
	for _, family := range []string{"ip4", "ip6"} {
		if network != "ip" && network != family {
			continue
		}
		if addrs, ttl, err = r.lookup(ctx, family, host, true, &ttlRecorder{}); !isNameNotFound(err) {
			break
		}
	}
	return addrs, ttl, err
}

func (r *ttlReportingDNSResolver) lookup(
	ctx context.Context, network, host string, strict bool, recorder *ttlRecorder,
) ([]netip.Addr, time.Duration, error) {
	one := net.Resolver{
		PreferGo:     true,
		StrictErrors: strict,
		Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			dial := r.dial
			if dial == nil {
				dial = (&net.Dialer{}).DialContext
			}
			recorder.unanswered.Add(1) // package net dials for each query
			c, err := dial(ctx, network, address)
			if err != nil {
				return nil, err
			}
			if p, ok := c.(net.PacketConn); ok { // how package net detects UDP
				return &dnsPacketConn{dnsConn: dnsConn{Conn: c, ttlRecorder: recorder}, PacketConn: p}, nil
			}
			return &dnsConn{Conn: c, ttlRecorder: recorder, isTCP: true}, nil
		},
	}
	addrs, err := one.LookupNetIP(ctx, network, host)
	return addrs, recorder.shortestTTL(), err
}

// A ttlRecorder records the shortest TTL among the responses to one lookup. The
// IPv4 and IPv6 responses may arrive concurrently.
type ttlRecorder struct {
	unanswered atomic.Int32 // queries without a definite response

	mu                 sync.Mutex
	hasTTL             bool
	shortestTTLSeconds uint32
}

func (t *ttlRecorder) shortestTTL() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Duration(t.shortestTTLSeconds) * time.Second
}

// recordResponseTTL records the TTL of the DNS message b. It ignores messages
// that contain no addresses, such as responses for other search domains.
func (t *ttlRecorder) recordResponseTTL(b []byte) {
	var p dnsmessage.Parser
	h, err := p.Start(b)
	if err != nil || !h.Response {
		return
	}
	if h.RCode == dnsmessage.RCodeNameError ||
		(h.RCode == dnsmessage.RCodeSuccess && (h.Authoritative || h.RecursionAvailable)) {
		t.unanswered.Add(-1)
	}
	if h.RCode != dnsmessage.RCodeSuccess || p.SkipAllQuestions() != nil {
		return
	}
	shortest, addresses := ^uint32(0), false
	for {
		r, err := p.AnswerHeader()
		if err != nil { // no more records, or a malformed one
			break
		}
		addresses = addresses || r.Type == dnsmessage.TypeA || r.Type == dnsmessage.TypeAAAA
		shortest = min(shortest, r.TTL)
		if p.SkipAnswer() != nil {
			break
		}
	}
	if !addresses {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.hasTTL || shortest < t.shortestTTLSeconds {
		t.hasTTL = true
		t.shortestTTLSeconds = shortest
	}
}

// A dnsConn is a connection to a DNS server that records the TTLs of the
// responses read from it.
type dnsConn struct {
	net.Conn
	ttlRecorder    *ttlRecorder
	isTCP          bool
	partialMessage []byte // an incomplete message read over TCP
}

func (c *dnsConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if !c.isTCP {
		c.ttlRecorder.recordResponseTTL(b[:n])
		return n, err
	}
	c.partialMessage = append(c.partialMessage, b[:n]...)
	for len(c.partialMessage) >= 2 { // length-prefixed (RFC 1035, 4.2.2)
		end := 2 + int(binary.BigEndian.Uint16(c.partialMessage))
		if len(c.partialMessage) < end {
			break
		}
		c.ttlRecorder.recordResponseTTL(c.partialMessage[2:end])
		c.partialMessage = c.partialMessage[end:]
	}
	return n, err
}

// A dnsPacketConn is a dnsConn over UDP. It retransmits a query every second
// until a response arrives, whereas package net waits for five seconds. Nodes
// are known to drop one of the simultaneous IPv4 and IPv6 queries when both
// create a conntrack entry.
type dnsPacketConn struct {
	dnsConn
	net.PacketConn
	lastQuery []byte
	deadline  time.Time
}

const dnsRetransmitInterval = time.Second

func (c *dnsPacketConn) Write(b []byte) (int, error) {
	c.lastQuery = append(c.lastQuery[:0], b...)
	return c.Conn.Write(b)
}

func (c *dnsPacketConn) Read(b []byte) (int, error) {
	for {
		retryAt := time.Now().Add(dnsRetransmitInterval)
		last := !c.deadline.IsZero() && !retryAt.Before(c.deadline)
		if last {
			retryAt = c.deadline
		}
		if err := c.Conn.SetReadDeadline(retryAt); err != nil {
			return 0, err
		}
		n, err := c.dnsConn.Read(b)
		if last || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		if _, err := c.Conn.Write(c.lastQuery); err != nil {
			return 0, err
		}
	}
}

func (c *dnsPacketConn) SetDeadline(t time.Time) error {
	c.deadline = t
	return c.Conn.SetDeadline(t)
}
