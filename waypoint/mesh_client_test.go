package waypoint_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
)

// client is a pod's ztunnel: one HBONE connection.
type client struct {
	m    *mesh
	conn *h2.Conn
}

func (m *mesh) client(sa string) *client {
	m.t.Helper()
	return m.connect(sa, *m.addr.Load())
}

// directly is a client that has no waypoint between itself and a pod behind HBONE.
func (m *mesh) directly(pod string) *client {
	m.t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.connect("sleep", m.hosts[pod+":15008"])
}

func (m *mesh) connect(sa, addr string) *client {
	m.t.Helper()
	cfg := m.tlsConfig("spiffe://cluster.local/ns/default/sa/"+sa, tls.NoClientCert)
	cfg.InsecureSkipVerify = true
	raw, err := tls.Dial("tcp", addr, cfg)
	testutil.NoError(m.t, err)
	c := &client{m: m, conn: h2.NewClient(raw, h2.Options{})}
	go func() { _ = c.conn.Serve() }()
	m.t.Cleanup(func() { c.conn.Close(nil) })
	return c
}

// tunnel opens a CONNECT to authority.
func (c *client) tunnel(authority string) (net.Conn, error) {
	s, err := c.conn.Open()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	conn, err := hbone.Connect(ctx, s, authority, nil, false)
	if err != nil {
		return nil, err
	}
	return hbone.NetConn(conn), nil
}

// http is an HTTP/1.1 client whose connections are tunnels to authority.
func (c *client) http(authority string) *http.Client {
	dial := func(context.Context, string, string) (net.Conn, error) {
		conn, err := c.tunnel(authority)
		if err != nil {
			return nil, err
		}
		return ignoreWriteErrors{conn}, nil
	}
	tr := &http.Transport{DialContext: dial, DisableCompression: true}
	c.m.t.Cleanup(tr.CloseIdleConnections)
	return &http.Client{Transport: tr, Timeout: 10 * time.Second, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}

// http2 is an HTTP/2 prior-knowledge client.
func (c *client) http2(authority string) *http.Client {
	p := new(http.Protocols)
	p.SetUnencryptedHTTP2(true)
	tr := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return c.tunnel(authority) }, Protocols: p}
	c.m.t.Cleanup(tr.CloseIdleConnections)
	return &http.Client{Transport: tr, Timeout: 10 * time.Second}
}

// do makes a request and returns status and body.
func do(t *testing.T, c *http.Client, method, url, body string) (int, string) {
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

// ignoreWriteErrors is a connection whose writes always succeed. If the proxy
// responds during an upload and closes the connection, net/http returns either
// the response or the write error, whichever it sees first. A connection that
// really failed still fails the next read.
type ignoreWriteErrors struct{ net.Conn }

func (c ignoreWriteErrors) Write(b []byte) (int, error) {
	_, _ = c.Conn.Write(b)
	return len(b), nil
}
