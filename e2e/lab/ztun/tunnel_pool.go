package ztun

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// A Pool opens HBONE tunnels over a shared HTTP/2 connection, imitating
// ztunnel's connection pool. It serves one client identity and one next hop,
// such as a waypoint. A Pool is safe for concurrent use.
//
// The pool reuses its connection while the connection accepts new streams.
// After that it dials a new one, and concurrent callers wait for that dial. The
// pool never retries: a CONNECT fails if a GOAWAY or a closed connection
// interrupts it.
//
// The real ztunnel has one race that Pool omits, because a waypoint cannot
// prevent it. In ztunnel, a tunnel also fails if a GOAWAY arrives in the
// microseconds between checking a connection and using it.
type Pool struct {
	Identity *Identity
	// PeerIdentity is the identity that the next hop must have. If it is empty,
	// any identity in the mesh is accepted.
	PeerIdentity string
	// ResolveNextHop returns the IP:15008 address of the next hop. It is called
	// for every tunnel, because ztunnel learns immediately when an endpoint is
	// removed. Connections are pooled by address.
	ResolveNextHop func(context.Context) (string, error)
	// Dial opens a TCP connection from the pod's network namespace.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// TunnelOpenDelay is how long a new tunnel waits before its CONNECT is
	// sent, as on a busy node. The delay exposes a peer that treats a PING
	// acknowledgment as proof that no request is in transit.
	TunnelOpenDelay time.Duration

	dialMu sync.Mutex // held while dialing

	mu            sync.Mutex
	connByAddress map[string]*pooledConn // connections for new tunnels, by address
	conns         []*pooledConn
}

type pooledConn struct {
	*hbonepeer.Conn
	peerCert *x509.Certificate
}

// Connect opens a tunnel to authority, an IP:port. If ctx is done before the
// response arrives, the tunnel stays open and the next hop is not notified. If
// the next hop rejects the CONNECT, the error is an [hbonepeer.StatusError].
func (p *Pool) Connect(ctx context.Context, authority string) (net.Conn, error) {
	return p.ConnectWithHeaders(ctx, authority)
}

// ConnectWithHeaders is like [Pool.Connect], and adds headers to the CONNECT.
func (p *Pool) ConnectWithHeaders(ctx context.Context, authority string, headers ...[2]string) (net.Conn, error) {
	s, err := p.openStream(ctx, authority, headers)
	if err == nil {
		err = s.AwaitResponse()
	}
	if err != nil {
		return nil, err
	}
	return tunnelConn{hbonepeer.Tunnel{Stream: s}, authority}, nil
}

func (p *Pool) openStream(ctx context.Context, authority string, headers [][2]string) (*hbonepeer.Stream, error) {
	address, err := p.ResolveNextHop(ctx)
	if err != nil {
		return nil, err
	}
	if s := p.openOnExistingConn(address, authority, headers); s != nil {
		return s, nil
	}
	p.dialMu.Lock()
	defer p.dialMu.Unlock()
	// Another caller dialed in the meantime.
	if s := p.openOnExistingConn(address, authority, headers); s != nil {
		return s, nil
	}
	c, err := p.connect(ctx, address)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.connByAddress == nil {
		p.connByAddress = map[string]*pooledConn{}
	}
	p.connByAddress[address] = c
	p.conns = append(p.conns, c)
	return c.Open(authority, headers...)
}

// openOnExistingConn opens a stream on the current connection to address. It
// returns nil if there is no such connection or the connection accepts no more
// streams.
func (p *Pool) openOnExistingConn(address, authority string, headers [][2]string) *hbonepeer.Stream {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.connByAddress[address]
	if c == nil {
		return nil
	}
	s, err := c.Open(authority, headers...)
	if err != nil { // like ztunnel, never reuse a full connection
		delete(p.connByAddress, address)
		return nil
	}
	return s
}

func (p *Pool) connect(ctx context.Context, address string) (*pooledConn, error) {
	raw, err := p.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	secured := tls.Client(raw, p.Identity.tlsConfig(p.PeerIdentity))
	if err := secured.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("HBONE handshake with %s: %w", address, err), raw.Close())
	}
	_, leaf := peerIdentityAndCert(secured)
	c, err := hbonepeer.NewClientConn(secured)
	if err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	c.HeadersFrameDelay = p.TunnelOpenDelay
	return &pooledConn{c, leaf}, nil
}

// PeerCertificate returns the certificate that the next hop presented on the
// most recent connection, or nil if there is no connection.
func (p *Pool) PeerCertificate() *x509.Certificate {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.conns) == 0 {
		return nil
	}
	return p.conns[len(p.conns)-1].peerCert
}

// ConnCounts returns the number of connections that have received a GOAWAY and
// the total number of connections opened.
func (p *Pool) ConnCounts() (goneAway, all int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		if c.GoAwayReceived() {
			goneAway++
		}
	}
	return goneAway, len(p.conns)
}

// StopReusingConns stops using the current connections for new tunnels, so that
// the next tunnel performs a new handshake.
func (p *Pool) StopReusingConns() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.connByAddress = nil
}

// Close closes all connections and their tunnels.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		c.Close()
	}
	p.connByAddress = nil
	p.conns = nil
}

// HTTPClient returns a client that sends every request through a tunnel to
// authority, regardless of the host in its URL. If reuseTunnels is false, each
// request opens a new tunnel.
func (p *Pool) HTTPClient(authority string, reuseTunnels bool) *http.Client {
	return NewHTTPClient(p.Connect, authority, reuseTunnels)
}

// NewHTTPClient returns a client that sends every request to authority, over
// connections that the function connect opens. If reuseTunnels is false, each
// request opens a new connection.
func NewHTTPClient(
	connect func(ctx context.Context, authority string) (net.Conn, error), authority string, reuseTunnels bool,
) *http.Client {
	return &http.Client{
		Timeout: 10 * time.Second,
		Transport: &http.Transport{
			DisableKeepAlives: !reuseTunnels,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return connect(ctx, authority)
			},
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
