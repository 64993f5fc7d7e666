package conformance

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/hboneclient"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestRequestMarkerHeader is a header that every test request carries, so that
// logs and applications can recognize these requests.
const TestRequestMarkerHeader = "x-waypoint-conformance"

// requestTimeout is the time limit for one request. A waypoint decides in less
// than a millisecond, but the application behind it may be slower.
const requestTimeout = 10 * time.Second

// A CertIssuer issues client certificates for mesh identities. It must be safe
// for concurrent use.
type CertIssuer interface {
	// Issue returns a certificate for identity, which has the form
	// spiffe://<trust domain>/ns/<namespace>/sa/<service account>. The error
	// wraps [ErrIdentityUnavailable] if the caller is not permitted to use that
	// identity.
	Issue(identity string) (tls.Certificate, error)
	// RootCertPool returns the root certificates that verify the waypoint's
	// certificate.
	RootCertPool() *x509.CertPool
}

// ErrIdentityUnavailable indicates that no certificate can be obtained for a
// client identity. Requests from that client are not sent.
var ErrIdentityUnavailable = errors.New("cannot obtain a client certificate")

// A Client sends test requests to a waypoint over HBONE. It uses a separate
// mTLS connection for each client identity, as ztunnel does.
type Client struct {
	WaypointAddr string // host:port of the waypoint's HBONE port
	// WaypointIdentity is the identity that the waypoint's certificate must
	// have, in the form that [hboneclient.Connect] accepts. If empty, any mesh
	// identity is accepted.
	WaypointIdentity string
	Issuer           CertIssuer
	// Dial opens the connection to the waypoint. If nil, a plain TCP dialer is
	// used.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Progress, if not nil, is called after each request, one call at a time.
	Progress func(done, total int)

	mu             sync.Mutex
	certByIdentity map[string]func() (tls.Certificate, error)
	connByIdentity map[string]*h2.Conn
}

// Close closes all connections to the waypoint. The next request opens new ones.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.connByIdentity {
		conn.Close(nil)
	}
	clear(c.connByIdentity)
}

// connFor returns the HBONE connection for the given client identity, dialing
// one if needed. All tunnels of that client share the connection.
func (c *Client) connFor(ctx context.Context, identity string) (*h2.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn := c.connByIdentity[identity]; conn != nil && conn.CanOpenStream() {
		return conn, nil
	}
	if c.connByIdentity == nil {
		c.connByIdentity = map[string]*h2.Conn{}
		c.certByIdentity = map[string]func() (tls.Certificate, error){}
	}
	if c.certByIdentity[identity] == nil {
		c.certByIdentity[identity] = sync.OnceValues(func() (tls.Certificate, error) {
			return c.Issuer.Issue(identity)
		})
	}
	cert, err := c.certByIdentity[identity]()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	dial := c.Dial
	if dial == nil {
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	}
	raw, err := dial(ctx, c.WaypointAddr)
	if err != nil {
		return nil, err
	}
	conn, err := hboneclient.Connect(ctx, raw, cert, c.Issuer.RootCertPool(), c.WaypointIdentity)
	if err != nil {
		return nil, err
	}
	c.connByIdentity[identity] = conn
	return conn, nil
}

// openTunnel opens an HBONE tunnel to the destination of r, using r's client
// identity.
func (c *Client) openTunnel(ctx context.Context, r *Request) (message.TransportConn, error) {
	conn, err := c.connFor(ctx, r.Query.Identity())
	if err != nil {
		return nil, err
	}
	stream, err := conn.Open()
	if err != nil {
		return nil, err
	}
	t, err := hbone.Connect(ctx, stream, r.ServiceAddr.String(), nil, false)
	if err != nil {
		return nil, fmt.Errorf("failed to open a tunnel to %s: %w", r.ServiceAddr, err)
	}
	return t, nil
}
