package waypoint_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// An hboneClient imitates the ztunnel of a client pod. It has one HBONE
// connection.
type hboneClient struct {
	mesh *fakeMeshEnvironment
	conn *h2.Conn
}

func (m *fakeMeshEnvironment) newHBONEClient(sa string) *hboneClient {
	m.t.Helper()
	return m.dialHBONE(sa, *m.hboneAddr.Load())
}

func (m *fakeMeshEnvironment) dialHBONE(sa, addr string) *hboneClient {
	m.t.Helper()
	cfg := m.tlsConfig("spiffe://cluster.local/ns/default/sa/"+sa, tls.NoClientCert)
	cfg.InsecureSkipVerify = true
	raw, err := tls.Dial("tcp", addr, cfg)
	testutil.NoError(m.t, err)
	c := &hboneClient{mesh: m, conn: h2.NewClient(raw, h2.Options{})}
	go func() { _ = c.conn.Serve() }()
	m.t.Cleanup(func() { c.conn.Close(nil) })
	return c
}

// openTunnel sends a CONNECT request for authority and returns the tunnel.
func (c *hboneClient) openTunnel(authority string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), testutil.WaitLimit)
	defer cancel()
	s, err := c.conn.Open()
	// An earlier tunnel's upload may still fill the client's own output buffer.
	for errors.Is(err, h2.ErrOutputBlocked) && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
		s, err = c.conn.Open()
	}
	if err != nil {
		return nil, err
	}
	conn, err := hbone.Connect(ctx, s, authority, nil, false)
	if err != nil {
		return nil, err
	}
	return hbone.ToNetConn(conn), nil
}

// http1Client returns an HTTP/1.1 client whose connections are tunnels to
// authority.
func (c *hboneClient) http1Client(authority string) *http.Client {
	dial := func(context.Context, string, string) (net.Conn, error) {
		conn, err := c.openTunnel(authority)
		if err != nil {
			return nil, err
		}
		return writeErrorIgnoringConn{conn}, nil
	}
	tr := &http.Transport{DialContext: dial, DisableCompression: true}
	c.mesh.t.Cleanup(tr.CloseIdleConnections)
	return &http.Client{
		Transport:     tr,
		Timeout:       testutil.WaitLimit,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// singleTunnelClient returns an HTTP/1.1 client that sends all of its requests on
// one tunnel to the HTTP Service, and fails once that has closed. An http.Transport
// may open another connection whenever a goroutine is delayed by 50 ms.
func (c *hboneClient) singleTunnelClient(t *testing.T) *http.Client {
	conn, err := c.openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return &http.Client{Transport: connTransport{conn, bufio.NewReader(conn)}}
}

// A connTransport sends one request at a time on its connection.
type connTransport struct {
	conn net.Conn
	in   *bufio.Reader
}

func (c connTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	_ = c.conn.SetDeadline(time.Now().Add(testutil.WaitLimit))
	defer func() { _ = c.conn.SetDeadline(time.Time{}) }()
	if err := req.Write(c.conn); err != nil {
		return nil, err
	}
	resp, err := http.ReadResponse(c.in, req)
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, err
	}
	resp.Body = io.NopCloser(bytes.NewReader(body))
	return resp, nil
}

// http2Client returns an HTTP/2 prior-knowledge client whose connections are
// tunnels to authority.
func (c *hboneClient) http2Client(authority string) *http.Client {
	p := new(http.Protocols)
	p.SetUnencryptedHTTP2(true)
	tr := &http.Transport{
		DialContext: func(context.Context, string, string) (net.Conn, error) { return c.openTunnel(authority) },
		Protocols:   p,
	}
	c.mesh.t.Cleanup(tr.CloseIdleConnections)
	return &http.Client{Transport: tr, Timeout: testutil.WaitLimit}
}

// doRequest sends a request with c and returns the status and body of the
// response. It fails the test on error.
func doRequest(t *testing.T, c *http.Client, method, url, body string) (int, string) {
	t.Helper()
	req, err := http.NewRequest(method, url, bytes.NewReader([]byte(body)))
	testutil.NoError(t, err)
	resp, err := c.Do(req)
	testutil.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(resp.Body)
	testutil.NoError(t, err)
	return resp.StatusCode, string(b)
}

// writeErrorIgnoringConn is a connection whose Write never returns an error. It
// makes tests deterministic when the proxy responds and closes the connection
// during an upload. Without it, net/http could return the write error instead
// of the response. A broken connection is still detected by the next Read.
type writeErrorIgnoringConn struct{ net.Conn }

func (c writeErrorIgnoringConn) Write(b []byte) (int, error) {
	_, _ = c.Conn.Write(b)
	return len(b), nil
}
