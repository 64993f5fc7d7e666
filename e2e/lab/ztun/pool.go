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

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
)

// Pool opens tunnels with one identity through one next hop, as ztunnel's pool does for a workload: on the connection that it has, as long as that
// takes new streams, else on a new one, which all wait for who want a tunnel meanwhile. Nothing is tried twice: a CONNECT that a GOAWAY or the end
// of the connection turns away has failed. Safe for concurrent use.
//
// In one thing it is kinder. Between the look at a connection and its use ztunnel leaves a few microseconds, in which a GOAWAY fails the tunnel and
// against which a waypoint can do nothing.
type Pool struct {
	Identity *Identity
	// Peer is the only identity that the next hop may have; empty for any of
	// the mesh.
	Peer string
	// Address returns IP:15008 of the next hop. It is asked for every tunnel, since ztunnel knows at once when an endpoint has gone;
	// connections are kept by address.
	Address func(context.Context) (string, error)
	// Dial connects, from the pod's network.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Busy is how long new tunnels wait until they are sent, as on a node that has more to do. A peer that takes the answer to a PING for a
	// sign that nothing is on its way is found out by it.
	OpenDelay time.Duration

	dialMu sync.Mutex // held while a connection is made

	mu     sync.Mutex
	active map[string]*pooledConn // for new tunnels, by address
	conns  []*pooledConn
}

type pooledConn struct {
	*hbonepeer.Conn
	leaf *x509.Certificate
}

// Connect opens a tunnel to authority, an IP:port. When the context ends first, the tunnel is left open: nobody tells the next hop. A next hop that
// refuses is a [peer.StatusError].
func (p *Pool) Connect(ctx context.Context, authority string) (net.Conn, error) {
	s, err := p.open(ctx, authority)
	if err == nil {
		err = s.AwaitResponse()
	}
	if err != nil {
		return nil, err
	}
	return tunnelConn{s, authority}, nil
}

func (p *Pool) open(ctx context.Context, authority string) (*hbonepeer.Stream, error) {
	address, err := p.Address(ctx)
	if err != nil {
		return nil, err
	}
	if s := p.openOnExisting(address, authority); s != nil {
		return s, nil
	}
	p.dialMu.Lock()
	defer p.dialMu.Unlock()
	if s := p.openOnExisting(address, authority); s != nil { // made by another one
		return s, nil
	}
	c, err := p.connect(ctx, address)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.active == nil {
		p.active = map[string]*pooledConn{}
	}
	p.active[address] = c
	p.conns = append(p.conns, c)
	return c.Open(authority)
}

// onExisting opens a stream on the connection that there is, if that can take one.
func (p *Pool) openOnExisting(address, authority string) *hbonepeer.Stream {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.active[address]
	if c == nil {
		return nil
	}
	s, err := c.Open(authority)
	if err != nil { // once it is full, ztunnel opens another for good
		delete(p.active, address)
		return nil
	}
	return s
}

func (p *Pool) connect(ctx context.Context, address string) (*pooledConn, error) {
	raw, err := p.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	secured := tls.Client(raw, p.Identity.tlsConfig(p.Peer))
	if err := secured.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("HBONE handshake with %s: %w", address, err), raw.Close())
	}
	_, leaf := peerOf(secured)
	c, err := hbonepeer.NewClientConn(secured)
	if err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	c.HeadersDelay = p.OpenDelay
	return &pooledConn{c, leaf}, nil
}

// Certificate is what the next hop showed on the last connection, nil without one.
func (p *Pool) Certificate() *x509.Certificate {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.conns) == 0 {
		return nil
	}
	return p.conns[len(p.conns)-1].leaf
}

// Draining tells how many connections have been sent a GOAWAY, and how many there have been in all.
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

// Reset drops the connections in use for new tunnels, so that the next one
// makes a handshake.
func (p *Pool) Reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.active = nil
}

// Close cuts everything.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		c.Close()
	}
	p.active, p.conns = nil, nil
}

// HTTP returns a client whose every request goes through tunnels to authority,
// whatever host its URL names. With keep, a tunnel carries many requests;
// without, each has its own.
func (p *Pool) HTTP(authority string, keep bool) *http.Client {
	return NewHTTPClient(p.Connect, authority, keep)
}

// Client is [Pool.HTTP] for connections that are made in another way.
func NewHTTPClient(
	connect func(ctx context.Context, authority string) (net.Conn, error), authority string, keep bool,
) *http.Client {
	return &http.Client{
		Timeout: 10 * time.Second,
		Transport: &http.Transport{
			DisableKeepAlives: !keep,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return connect(ctx, authority)
			},
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
