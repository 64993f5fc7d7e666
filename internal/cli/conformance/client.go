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
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Marker is a header of all requests that are sent: by it, logs and applications know them.
const MarkerHeader = "x-waypoint-conformance"

// patience is how long an answer may take. A waypoint decides in less than a millisecond; an application that it asks may be slower.
const requestTimeout = 10 * time.Second

// Issuer gives out identities of the mesh. It is safe for concurrent use.
type Issuer interface {
	// Issue makes a certificate for spiffe://<trust domain>/ns/<namespace>/sa/<service account>. ErrNotOurs: the caller may not have that one.
	Issue(identity string) (tls.Certificate, error)
	// Pool has the roots that a waypoint's certificate is verified with.
	Pool() *x509.CertPool
}

// ErrNotOurs says that an identity cannot be had. Requests of such clients are not tried.
var ErrIdentityUnavailable = errors.New("cannot obtain a client certificate")

// Client sends requests through a waypoint as the ztunnel of their client's node would.
type Client struct {
	Waypoint string // host:port of its HBONE port
	// Identity that the waypoint has to prove, as ztunnel.Connect takes it; "" is any of the mesh.
	Identity string
	Issuer   Issuer
	// Dial connects; nil: TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)

	mu    sync.Mutex
	conns map[string]*h2.Conn // by the client's identity
}

// Close ends all connections.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		conn.Close(nil)
	}
	clear(c.conns)
}

// conn is the connection of a client, which all its tunnels share.
func (c *Client) connFor(ctx context.Context, identity string) (*h2.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn := c.conns[identity]; conn != nil && conn.CanOpen() {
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
	raw, err := dial(ctx, c.Waypoint)
	if err != nil {
		return nil, err
	}
	conn, err := hboneclient.Connect(ctx, raw, cert, c.Issuer.Pool(), c.Identity)
	if err != nil {
		return nil, err
	}
	if c.conns == nil {
		c.conns = map[string]*h2.Conn{}
	}
	c.conns[identity] = conn
	return conn, nil
}

// answer is what a client sees of the waypoint's verdict.
type response struct {
	isHEAD       bool // it has no body
	status       int
	fromUpstream bool // an application was asked, or a connection to it tried
	body         string
}

// deniedBody is what Envoy and all that act as it say to a request that policy refuses.
const deniedBody = "RBAC: access denied"

// denied tells whether policy has refused the request: an application that says 403 itself is behind the waypoint.
func (a *response) isPolicyDenial() bool {
	return a.status == http.StatusForbidden && !a.fromUpstream && (a.isHEAD || strings.HasPrefix(a.body, deniedBody))
}

// unread tells that the waypoint has refused the request for another reason, before any policy.
func (a *response) isRejectedBeforePolicy() bool {
	return !a.fromUpstream && (a.status == http.StatusBadRequest || a.status == http.StatusUnauthorized ||
		a.status == http.StatusRequestHeaderFieldsTooLarge)
}

// tunnel opens one to where a request goes.
func (c *Client) openTunnel(ctx context.Context, r *Request) (message.Conn, error) {
	conn, err := c.connFor(ctx, r.Query.Identity())
	if err != nil {
		return nil, err
	}
	stream, err := conn.Open()
	if err != nil {
		return nil, err
	}
	t, err := hbone.Connect(ctx, stream, r.Address.String(), nil, false)
	if err != nil {
		return nil, fmt.Errorf("failed to open a tunnel to %s: %w", r.Address, err)
	}
	return t, nil
}

// ask sends a request and returns the answer's beginning.
func (c *Client) sendRequest(ctx context.Context, r *Request) (*response, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	tunnel, err := c.openTunnel(ctx, r)
	if err != nil {
		return nil, err
	}
	t := hbone.NetConn(tunnel)
	defer context.AfterFunc(ctx, func() { _ = t.Close() })()
	defer func() { _ = t.Close() }() // the answer has been read, or there is none
	if _, err := io.WriteString(t, formatRequest(r)); err != nil {
		return nil, err
	}
	resp, err := http.ReadResponse(bufio.NewReader(t), &http.Request{Method: r.Query.Method})
	if err != nil {
		return nil, fmt.Errorf("no response: %w", err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, _ := io.ReadAll(io.LimitReader(resp.Body, int64(len(deniedBody)))) // what counts has come, or is not there
	return &response{
		r.Query.Method == http.MethodHead, resp.StatusCode,
		resp.Header.Get("X-Envoy-Upstream-Service-Time") != "", string(body),
	}, nil
}

// lines is the request as it is sent: package http would put its path and its headers in order.
func formatRequest(r *Request) string {
	q := &r.Query
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s HTTP/1.1\r\nHost: %s\r\n%s: %s\r\nX-Request-Id: %s%s\r\n", q.Method, q.Path, q.Host,
		MarkerHeader, r.ID, requestIDPrefix, r.ID)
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
