package ztun

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
)

const (
	// OutboundPort is the port to which [CaptureTraffic] redirects a pod's
	// outbound connections.
	OutboundPort = 15001
	// RedirectBypassMark is the packet mark that exempts the proxy's own
	// connections from redirection.
	RedirectBypassMark = 0x539
)

// captureAllIptablesRules is the iptables template that redirects a pod's TCP
// connections. Outbound connections go to OutboundPort unless they have
// RedirectBypassMark. Inbound connections go to InboundPort, except for HBONE
// connections and the node's probes.
const captureAllIptablesRules = `*nat
-A PREROUTING -s %[4]v -j ACCEPT
-A PREROUTING -p tcp ! --dport %[5]d -j REDIRECT --to-ports %[3]d
-A OUTPUT -o lo -j ACCEPT
-A OUTPUT -p tcp -m mark --mark %[1]d -j ACCEPT
-A OUTPUT -p tcp -j REDIRECT --to-ports %[2]d
COMMIT
`

// CaptureTraffic redirects the inbound and outbound TCP connections of the
// current network namespace, except for connections from node. It may be called
// more than once. It requires iptables.
func CaptureTraffic(node netip.Addr) error {
	return netns.RestoreIptables(fmt.Sprintf(captureAllIptablesRules, RedirectBypassMark, OutboundPort, InboundPort,
		node, HBONEPort))
}

// iptablesTemplateToRedirectCIDR is the iptables template that redirects
// outbound TCP connections for one address prefix to OutboundPort, unless they
// have RedirectBypassMark.
const iptablesTemplateToRedirectCIDR = `*nat
-A OUTPUT -p tcp -d %[3]v -m mark ! --mark %[1]d -j REDIRECT --to-ports %[2]d
COMMIT
`

// CaptureOutboundTrafficForCIDR is like [CaptureTraffic] but redirects only
// outbound connections to addresses in block.
func CaptureOutboundTrafficForCIDR(block netip.Prefix) error {
	return netns.RestoreIptables(fmt.Sprintf(iptablesTemplateToRedirectCIDR, RedirectBypassMark, OutboundPort, block))
}

// NewDialerThatBypassesIptables returns a dialer whose connections carry
// [RedirectBypassMark] and are therefore not redirected.
func NewDialerThatBypassesIptables() *net.Dialer {
	return &net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		var sockErr error
		err := raw.Control(func(fd uintptr) {
			sockErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, RedirectBypassMark)
		})
		return errors.Join(err, sockErr)
	}}
}

// Outbound is the client-side part of a simulated ztunnel, for programs that
// are unaware of the mesh. It accepts the redirected connections of a pod and
// forwards each, with the pod's identity, to the next hop that the
// [MeshConfigStore] chooses.
type Outbound struct {
	Identity   *Identity
	MeshConfig *MeshConfigStore
	// IP is the pod's address. It is needed only to describe the pod to peers in
	// other networks.
	IP netip.Addr
	// Dial connects from the pod's network namespace and must bypass the
	// redirection; see [NewDialerThatBypassesIptables].
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Logf logs failed connections.
	Logf func(format string, args ...any)

	mu            sync.Mutex
	poolByNextHop map[OutboundRoute]*Pool // keyed by next hop, with Authority empty
}

// Serve accepts redirected connections until listener is closed, and then
// closes them.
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

// Connect opens a connection to the given address, as a program in the pod
// would. The route follows the current mesh configuration.
func (o *Outbound) Connect(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	hop, err := o.MeshConfig.NextHop(to)
	if err != nil {
		return nil, err
	}
	next, err := o.connect(ctx, hop)
	if err != nil {
		return nil, fmt.Errorf("connecting to %v through %s: %w", to, hop.Address, err)
	}
	return next, nil
}

// Close closes all pooled HBONE connections.
func (o *Outbound) Close() { o.close() }

func (o *Outbound) connect(ctx context.Context, hop OutboundRoute) (net.Conn, error) {
	if hop.Authority == "" {
		return o.Dial(ctx, hop.Address)
	}
	by := OutboundRoute{Address: hop.Address, PeerIdentity: hop.PeerIdentity}
	o.mu.Lock()
	pool := o.poolByNextHop[by]
	if pool == nil {
		pool = &Pool{
			Identity:       o.Identity,
			PeerIdentity:   hop.PeerIdentity,
			Dial:           o.Dial,
			ResolveNextHop: func(context.Context) (string, error) { return hop.Address, nil },
		}
		if o.poolByNextHop == nil {
			o.poolByNextHop = map[OutboundRoute]*Pool{}
		}
		o.poolByNextHop[by] = pool
	}
	o.mu.Unlock()
	conn, err := pool.Connect(ctx, hop.Authority)
	if err != nil || !hop.Nested {
		return conn, err
	}
	return o.Identity.ConnectNested(ctx, conn, hop.Authority, strings.Fields(hop.NestedIdentities),
		append(o.MeshConfig.baggage(o.IP), [2]string{"x-forwarded-network", o.MeshConfig.Network})...)
}

func (o *Outbound) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, pool := range o.poolByNextHop {
		pool.Close()
	}
}

// originalDestination returns the address that conn was sent to before it was
// redirected.
func originalDestination(conn net.Conn) (to netip.AddrPort, err error) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return to, fmt.Errorf("%T is not a TCP connection", conn)
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return to, err
	}
	var address *unix.IPv6Mreq // large enough to hold a sockaddr_in
	var sockErr error
	err = raw.Control(func(fd uintptr) {
		address, sockErr = unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, unix.SO_ORIGINAL_DST)
	})
	if err := errors.Join(err, sockErr); err != nil {
		return to, fmt.Errorf("reading the original destination: %w", err)
	}
	m := address.Multiaddr
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(m[4:8])), uint16(m[2])<<8|uint16(m[3])), nil
}
