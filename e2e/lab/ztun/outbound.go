package ztun

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// OutboundPort is where [Capture] leads what programs of a pod send.
	OutboundPort = 15001
	// OwnMark is on the packets of whoever sends them on.
	BypassMark = 0x539
)

// redirection leads the TCP connections that leave a pod to OutboundPort, but for those with OwnMark, and those that come to it from elsewhere to
// InboundPort, but for tunnels and for what the node sends, which are probes.
const captureAllRules = `*nat
-A PREROUTING -s %[4]v -j ACCEPT
-A PREROUTING -p tcp ! --dport %[5]d -j REDIRECT --to-ports %[3]d
-A OUTPUT -o lo -j ACCEPT
-A OUTPUT -p tcp -m mark --mark %[1]d -j ACCEPT
-A OUTPUT -p tcp -j REDIRECT --to-ports %[2]d
COMMIT
`

// Capture redirects the connections of programs in the current network namespace, those that they open and those that they get. It may be called again.
// It needs iptables.
func Capture(node netip.Addr) error {
	return restoreIptables(fmt.Sprintf(captureAllRules, BypassMark, OutboundPort, InboundPort, node, HBONEPort))
}

// outbound leads those TCP connections to OutboundPort that go to a block of addresses, but for those with OwnMark.
const capturePrefixRules = `*nat
-A OUTPUT -p tcp -d %[3]v -m mark ! --mark %[1]d -j REDIRECT --to-ports %[2]d
COMMIT
`

// CaptureTo redirects the connections that programs in the current network namespace open to a block of addresses, as [Capture] does with all.
func CapturePrefix(block netip.Prefix) error {
	return restoreIptables(fmt.Sprintf(capturePrefixRules, BypassMark, OutboundPort, block))
}

// restore puts rules in force in the place of those that are there.
func restoreIptables(rules string) error {
	cmd := exec.Command("iptables-restore") //nolint:noctx // it takes milliseconds
	cmd.Stdin = strings.NewReader(rules)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("iptables-restore (Debian: package iptables): %w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}

// Marked makes a dialer whose connections are not redirected.
func BypassDialer() *net.Dialer {
	return &net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		var sockErr error
		err := raw.Control(func(fd uintptr) {
			sockErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, BypassMark)
		})
		return errors.Join(err, sockErr)
	}}
}

// Outbound is a source's side for programs that know nothing of the mesh: it takes the connections that a pod opens, and sends each where a
// [Directory] says, with the pod's identity.
type Outbound struct {
	Identity  *Identity
	Directory *Directory
	// Dial connects from the pod's network, past the redirection; see [Marked].
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Logf is told of connections that fail.
	Logf func(format string, args ...any)

	mu    sync.Mutex
	pools map[Hop]*Pool // by next hop, without an authority
}

// Serve accepts redirected connections until the listener is closed, then cuts them.
func (o *Outbound) Serve(listener net.Listener) error {
	defer o.close()
	return acceptLoop(listener, func(ctx context.Context, conn net.Conn) {
		if err := o.serve(ctx, conn); err != nil && ctx.Err() == nil {
			o.Logf("%s: %v", o.Identity.SPIFFE, err)
		}
	})
}

func (o *Outbound) serve(ctx context.Context, conn net.Conn) error {
	to, err := originalDestination(conn)
	if err != nil {
		return errors.Join(err, resetConn(conn))
	}
	next, err := o.Connect(ctx, to)
	if err != nil {
		return errors.Join(err, resetConn(conn))
	}
	relay(conn, next)
	return nil
}

// Connect opens a connection to an address as a program in the pod would: it goes where the directory says at this moment.
func (o *Outbound) Connect(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	hop, err := o.Directory.Route(to)
	if err != nil {
		return nil, err
	}
	next, err := o.connect(ctx, hop)
	if err != nil {
		return nil, fmt.Errorf("to %v by %s: %w", to, hop.Address, err)
	}
	return next, nil
}

// Close cuts all connections.
func (o *Outbound) Close() { o.close() }

func (o *Outbound) connect(ctx context.Context, hop Hop) (net.Conn, error) {
	if hop.Authority == "" {
		return o.Dial(ctx, hop.Address)
	}
	by := Hop{Address: hop.Address, Peer: hop.Peer}
	o.mu.Lock()
	pool := o.pools[by]
	if pool == nil {
		pool = &Pool{
			Identity: o.Identity, Peer: hop.Peer, Dial: o.Dial,
			Address: func(context.Context) (string, error) { return hop.Address, nil },
		}
		if o.pools == nil {
			o.pools = map[Hop]*Pool{}
		}
		o.pools[by] = pool
	}
	o.mu.Unlock()
	return pool.Connect(ctx, hop.Authority)
}

func (o *Outbound) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, pool := range o.pools {
		pool.Close()
	}
}

// original is where a connection was to go before it was redirected.
func originalDestination(conn net.Conn) (to netip.AddrPort, err error) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return to, fmt.Errorf("%T is not a TCP connection", conn)
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return to, err
	}
	var address *unix.IPv6Mreq // as large as the address that comes
	var sockErr error
	err = raw.Control(func(fd uintptr) {
		address, sockErr = unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, unix.SO_ORIGINAL_DST)
	})
	if err := errors.Join(err, sockErr); err != nil {
		return to, fmt.Errorf("where a connection was to go: %w", err)
	}
	m := address.Multiaddr
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(m[4:8])), uint16(m[2])<<8|uint16(m[3])), nil
}
