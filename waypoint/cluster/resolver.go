package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// Resolver looks names up.
type Resolver interface {
	// Lookup returns the addresses of a name, of network "ip", "ip4" or "ip6", and for how long they hold: the shortest TTL of the
	// answer. 0: nobody said, as for names of /etc/hosts. A *net.DNSError with IsNotFound says that the name has no addresses: every question
	// about it was answered.
	Lookup(ctx context.Context, network, host string) (addrs []netip.Addr, ttl time.Duration, err error)
}

// NewResolver makes a Resolver that looks names up as r does: with its Dial, if it has one, and by the search list and the servers of
// /etc/resolv.conf. Package net tells no TTL; this one listens to the answers that net reads. nil: as [net.DefaultResolver].
func NewResolver(r *net.Resolver) Resolver {
	if r == nil {
		r = net.DefaultResolver
	}
	return &ttlResolver{dial: r.Dial, strictErrors: r.StrictErrors}
}

type ttlResolver struct {
	dial         func(ctx context.Context, network, address string) (net.Conn, error)
	strictErrors bool
}

func (r *ttlResolver) Lookup(ctx context.Context, network, host string) ([]netip.Addr, time.Duration, error) {
	addrs, ttl, err := r.lookup(ctx, network, host, r.strictErrors)
	if !isNameNotFound(err) {
		return addrs, ttl, err
	}
	// Package net may say so when one question was answered, and another one, for IPv4 or for a name of the search list, was not.
	for _, family := range []string{"ip4", "ip6"} {
		if network != "ip" && network != family {
			continue
		}
		if addrs, ttl, err = r.lookup(ctx, family, host, true); !isNameNotFound(err) {
			break
		}
	}
	return addrs, ttl, err
}

func (r *ttlResolver) lookup(
	ctx context.Context, network, host string, strict bool,
) ([]netip.Addr, time.Duration, error) {
	recorder := &ttlRecorder{}
	one := net.Resolver{PreferGo: true, StrictErrors: strict,
		Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			dial := r.dial
			if dial == nil {
				dial = (&net.Dialer{}).DialContext
			}
			c, err := dial(ctx, network, address)
			if err != nil {
				return nil, err
			}
			if p, ok := c.(net.PacketConn); ok { // by this package net tells UDP from TCP
				return &dnsPacketConn{dnsConn: dnsConn{Conn: c, ttl: recorder}, PacketConn: p}, nil
			}
			return &dnsConn{Conn: c, ttl: recorder, isStream: true}, nil
		}}
	addrs, err := one.LookupNetIP(ctx, network, host)
	return addrs, recorder.get(), err
}

// ttl is the shortest one of the answers to a look-up: there is one for IPv4 and one for IPv6, at the same time.
type ttlRecorder struct {
	mu       sync.Mutex
	known    bool
	shortest uint32 // in seconds
}

func (t *ttlRecorder) get() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Duration(t.shortest) * time.Second
}

// hear takes a message of a server. Those that are no answer with addresses, such as those for other names of the search list, say nothing.
func (t *ttlRecorder) recordMessage(b []byte) {
	var p dnsmessage.Parser
	h, err := p.Start(b)
	if err != nil || !h.Response || h.RCode != dnsmessage.RCodeSuccess || p.SkipAllQuestions() != nil {
		return
	}
	shortest, addresses := ^uint32(0), false
	for {
		r, err := p.AnswerHeader()
		if err != nil { // the end, or what package net will not take either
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
	if !t.known || shortest < t.shortest {
		t.known, t.shortest = true, shortest
	}
}

// listening is a connection to a DNS server.
type dnsConn struct {
	net.Conn
	ttl      *ttlRecorder
	isStream bool
	partial  []byte // of a stream, until a message is whole
}

func (c *dnsConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if !c.isStream {
		c.ttl.recordMessage(b[:n])
		return n, err
	}
	c.partial = append(c.partial, b[:n]...)
	for len(c.partial) >= 2 { // each message follows its length (RFC 1035, 4.2.2)
		end := 2 + int(binary.BigEndian.Uint16(c.partial))
		if len(c.partial) < end {
			break
		}
		c.ttl.recordMessage(c.partial[2:end])
		c.partial = c.partial[end:]
	}
	return n, err
}

// packets is a connection over UDP. A question without an answer is sent again every second: package net waits for five. Nodes are known to lose one of the
// questions for IPv4 and IPv6, which leave at the same time, when both make an entry in the table of connections.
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
