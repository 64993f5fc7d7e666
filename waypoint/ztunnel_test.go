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
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// An hboneClient is the ztunnel of a client pod. It has one HBONE
// connection.
type hboneClient struct {
	mesh *fakeMeshEnvironment
	conn *hbonepeer.Conn
}

func (m *fakeMeshEnvironment) newHBONEClient(sa string) *hboneClient {
	m.t.Helper()
	return m.dialHBONE(sa, *m.hboneAddr.Load())
}

// dialHBONE connects to addr. The test fails if the proxy exceeds a flow control
// window.
func (m *fakeMeshEnvironment) dialHBONE(sa, addr string) *hboneClient {
	m.t.Helper()
	conn, err := hbonepeer.NewClientConn(m.dialTLS(sa, addr), m.hboneOptions...)
	testutil.NoError(m.t, err)
	m.t.Cleanup(func() {
		conn.Close()
		if err := conn.Err(); errors.Is(err, hbonepeer.ErrFlowControl) {
			m.t.Error(err)
		}
	})
	return &hboneClient{mesh: m, conn: conn}
}

// dialTLS connects to addr with a certificate for the service account sa.
func (m *fakeMeshEnvironment) dialTLS(sa, addr string) net.Conn {
	m.t.Helper()
	config := m.tlsConfig("spiffe://cluster.local/ns/default/sa/"+sa, tls.NoClientCert)
	config.InsecureSkipVerify = true
	conn, err := tls.Dial("tcp", addr, config)
	testutil.NoError(m.t, err)
	return conn
}

// openTunnel sends a CONNECT request for authority and returns the tunnel.
func (c *hboneClient) openTunnel(authority string) (hbonepeer.Tunnel, error) {
	return c.conn.OpenTunnel(authority, testutil.WaitLimit)
}

// http1Client returns an HTTP/1.1 client whose connections are tunnels to
// authority.
func (c *hboneClient) http1Client(authority string) *http.Client {
	client := hbonepeer.NewHTTPClient(func(context.Context) (net.Conn, error) {
		conn, err := c.openTunnel(authority)
		return writeErrorIgnoringConn{conn}, err
	}, false)
	c.mesh.t.Cleanup(client.CloseIdleConnections)
	return client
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
