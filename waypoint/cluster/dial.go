package cluster

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// defaultKeepalive applies to clusters without tcp_keepalive. Envoy sends no
// probes then, but they keep NAT entries alive and detect dead peers. The
// values are Go's defaults.
var defaultKeepalive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 15 * time.Second, Count: 9}

// fallbackDelay is how long a connection attempt runs alone before the
// endpoint's next address is tried too. It is Envoy's value.
const fallbackDelay = 300 * time.Millisecond

// A forbiddenError is a rejection by the [DialPolicy].
type forbiddenError struct{ error }

// A keepAliveConn is a TCP connection.
type keepAliveConn interface {
	SetKeepAliveConfig(net.KeepAliveConfig) error
}

// dialTCP opens a TCP connection to hop.Dial. An address that was resolved from
// a client-chosen host name must be allowed by the [DialPolicy].
func (m *Manager) dialTCP(ctx context.Context, hop *compiled.Hop, p dialParams) (c net.Conn, err error) {
	if hop.ClientChosen {
		to, err := netip.ParseAddrPort(hop.Dial)
		if err == nil {
			err = m.opts.DialPolicy.checkAddr(to.Addr())
		}
		if err != nil {
			return nil, forbiddenError{err}
		}
	}
	// An HTTP/2 connection always drains its socket. Any other is read only as
	// fast as the client accepts the data.
	if p.carriesTunnels || p.alpnProtocol == "h2" {
		c, err = m.opts.Dialer.DialContext(ctx, "tcp", hop.Dial)
	} else {
		c, err = hbone.DialWithSmallBuffers(ctx, m.opts.Dialer, hop.Dial, m.opts.HTTP2Options.Budget)
	}
	if tcp, ok := c.(keepAliveConn); ok {
		// The compiler has checked the values. The call can still fail if the
		// peer has already reset the connection, which the first read reports.
		_ = tcp.SetKeepAliveConfig(*cmp.Or(p.keepalive, &defaultKeepalive))
	}
	return c, err
}

// dialAnyAddress establishes the connection layers in hops to the first of the
// endpoint's addresses that accepts them (RFC 8305, Happy Eyeballs). The next
// address is tried when an attempt fails or is slow. As in Envoy, an attempt
// includes the TLS handshake.
func (m *Manager) dialAnyAddress(
	ctx context.Context, hops []compiled.Hop, p dialParams,
) (message.TransportConn, error) {
	if len(hops) == 0 || len(hops[0].FallbackAddrs) == 0 {
		return m.dialHops(ctx, hops, p)
	}
	addrs := interleaveFamilies(allAddresses(&hops[0]))
	delay := fallbackDelay
	if deadline, ok := ctx.Deadline(); ok { // leave time for every address
		delay = min(delay, time.Until(deadline)/time.Duration(len(addrs)))
	}
	type result struct {
		conn message.TransportConn
		err  error
	}
	results := make(chan result)
	running := 0
	attempts, cancel := context.WithCancel(ctx)
	defer func() {
		// Wait for the other attempts, because they read the caller's p.
		cancel()
		for range running {
			if r := <-results; r.err == nil {
				r.conn.Reset(message.Cancel)
			}
		}
	}()
	var err error
	for {
		var next <-chan time.Time
		if len(addrs) > 0 && ((err == nil && running == 0) || ctx.Err() == nil) {
			one := slices.Clone(hops)
			one[0].Dial = addrs[0]
			one[0].FallbackAddrs = nil
			addrs = addrs[1:]
			running++
			go func() {
				conn, err := m.dialHops(attempts, one, p)
				results <- result{conn, err}
			}()
			next = time.After(delay)
		}
		if running == 0 {
			return nil, err
		}
		select {
		case <-next:
		case r := <-results:
			running--
			if r.err == nil {
				return r.conn, nil
			}
			// The failure of an address that was dialed says more than one that
			// was not.
			if _, forbidden := errors.AsType[forbiddenError](r.err); err == nil || !forbidden {
				err = r.err
			}
		}
	}
}

// allAddresses returns a new slice with the addresses of the dial hop h.
func allAddresses(h *compiled.Hop) []string { return append([]string{h.Dial}, h.FallbackAddrs...) }

// interleaveFamilies reorders addrs so that IPv4 and IPv6 alternate, starting
// with the first address. A broken family then delays a connection only once.
func interleaveFamilies(addrs []string) []string {
	var same, other []string
	for _, a := range addrs {
		if strings.HasPrefix(a, "[") == strings.HasPrefix(addrs[0], "[") {
			same = append(same, a)
		} else {
			other = append(other, a)
		}
	}
	out := make([]string, 0, len(addrs))
	for i := range max(len(same), len(other)) {
		if i < len(same) {
			out = append(out, same[i])
		}
		if i < len(other) {
			out = append(out, other[i])
		}
	}
	return out
}

// dialHop returns the hop that dials port on any of addrs, which must not be
// empty.
func dialHop(addrs []netip.Addr, port uint16) compiled.Hop {
	hop := compiled.Hop{Dial: netip.AddrPortFrom(addrs[0], port).String()}
	for _, a := range addrs[1:] {
		hop.FallbackAddrs = append(hop.FallbackAddrs, netip.AddrPortFrom(a, port).String())
	}
	return hop
}
