package conformance

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/hboneclient"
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

	mu             sync.Mutex
	connByIdentity map[string]*h2.Conn
}

// Close closes all connections to the waypoint.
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
	cert, err := c.Issuer.Issue(identity)
	if err != nil {
		return nil, err
	}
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
	if c.connByIdentity == nil {
		c.connByIdentity = map[string]*h2.Conn{}
	}
	c.connByIdentity[identity] = conn
	return conn, nil
}

// A waypointResponse holds the parts of an HTTP response that reveal the
// waypoint's decision.
type waypointResponse struct {
	isHEAD bool // a response to HEAD has no body
	status int
	// fromUpstream is true if the waypoint forwarded the request to an
	// application or tried to connect to one.
	fromUpstream bool
	bodyPrefix   string
}

// deniedBody is the response body that Envoy and compatible proxies send when a
// policy denies a request.
const deniedBody = "RBAC: access denied"

// isPolicyDenial reports whether a policy denied the request. A 403 from the
// application behind the waypoint does not count as a denial.
func (r *waypointResponse) isPolicyDenial() bool {
	return r.status == http.StatusForbidden && !r.fromUpstream &&
		(r.isHEAD || strings.HasPrefix(r.bodyPrefix, deniedBody))
}

// isRejectedBeforePolicy reports whether the waypoint rejected the request as
// invalid or unauthenticated before evaluating any policy.
func (r *waypointResponse) isRejectedBeforePolicy() bool {
	return !r.fromUpstream && (r.status == http.StatusBadRequest || r.status == http.StatusUnauthorized ||
		r.status == http.StatusRequestHeaderFieldsTooLarge)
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

// sendRequest sends r through the waypoint and returns the response, with only
// the start of its body.
func (c *Client) sendRequest(ctx context.Context, r *Request) (*waypointResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	tunnel, err := c.openTunnel(ctx, r)
	if err != nil {
		return nil, err
	}
	t := hbone.ToNetConn(tunnel)
	defer context.AfterFunc(ctx, func() { _ = t.Close() })()
	defer func() { _ = t.Close() }() // the response was read, or there is none
	if _, err := io.WriteString(t, formatRequest(r)); err != nil {
		return nil, err
	}
	resp, err := http.ReadResponse(bufio.NewReader(t), &http.Request{Method: r.Query.Method})
	if err != nil {
		return nil, fmt.Errorf("no response: %w", err)
	}
	defer func() { _ = resp.Body.Close() }()
	// A partial body is enough to compare.
	body, _ := io.ReadAll(io.LimitReader(resp.Body, int64(len(deniedBody))))
	return &waypointResponse{
		r.Query.Method == http.MethodHead, resp.StatusCode,
		resp.Header.Get("X-Envoy-Upstream-Service-Time") != "", string(body),
	}, nil
}

// formatRequest returns r as raw HTTP/1.1. It does not use net/http, which
// would normalize the path and the headers.
func formatRequest(r *Request) string {
	q := &r.Query
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s HTTP/1.1\r\nHost: %s\r\n%s: %s\r\nX-Request-Id: %s%s\r\n", q.Method, q.Path, q.Host,
		TestRequestMarkerHeader, r.ID, requestIDPrefix, r.ID)
	for _, h := range q.Headers {
		fmt.Fprintf(&b, "%s: %s\r\n", h.Name, h.Value)
	}
	if !slices.ContainsFunc(q.Headers, func(h query.Header) bool {
		return strings.EqualFold(h.Name, "content-length")
	}) {
		b.WriteString("Content-Length: 0\r\n")
	}
	b.WriteString("Connection: close\r\n\r\n")
	return b.String()
}
