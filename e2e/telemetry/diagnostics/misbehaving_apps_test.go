package diagnostics

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
)

// misbehavingPodApps holds applications that misbehave or that use a different
// protocol than their port's name declares.
var misbehavingPodApps = map[string]fake.Image{
	"http1": func(_ *fake.Pod, l net.Listener) {
		// Returns when the listener is closed.
		_ = (&http.Server{Handler: http.NotFoundHandler()}).Serve(l)
	},
	"https": func(p *fake.Pod, l net.Listener) {
		s := httptest.NewTLSServer(nil) // only to borrow its certificate
		defer s.Close()
		tlsServerImage(s.TLS.Certificates[0])(p, l)
	},
	// The kernel accepts the connections, but the application never reads them.
	"hangs": func(*fake.Pod, net.Listener) {},
	// A TLS server's alert for a plaintext request.
	"alert":   fixedReplyPodApp("\x15\x03\x01\x00\x02\x02\x46"),
	"closes":  fixedReplyPodApp(""),
	"garbage": fixedReplyPodApp("this is no HTTP\r\n\r\n"),
	"long":    fixedReplyPodApp("HTTP/1.1 200 OK\r\nx: " + strings.Repeat("y", 100<<10) + "\r\n\r\n"),
	"old":     fixedReplyPodApp("HTTP/1.0 502 Bad Gateway\r\n\r\nit ends with the connection"),
	"twice-chunked": fixedReplyPodApp(
		"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n"),
	"cookies": fixedReplyPodApp("HTTP/1.1 200 OK\r\n" + strings.Repeat("set-cookie: a=b\r\n", 120) + "\r\n"),
	"http2-only": func(_ *fake.Pod, l net.Listener) {
		s := &http.Server{Handler: http.NotFoundHandler(), Protocols: new(http.Protocols)}
		s.Protocols.SetUnencryptedHTTP2(true)
		_ = s.Serve(l) // returns when the listener is closed
	},
	"one-request": closeOnSecondRequest,
	"endless": newAppThatRepliesWithoutClosing(
		"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n3\r\nhi\n\r\n"),
	"cut": fixedReplyPodApp("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nhalf"),
}

func tlsServerImage(c tls.Certificate) fake.Image {
	return func(_ *fake.Pod, l net.Listener) {
		_ = (&http.Server{Handler: http.NotFoundHandler()}).Serve(tls.NewListener(l,
			&tls.Config{
				Certificates: []tls.Certificate{c},
				MinVersion:   tls.VersionTLS12,
			})) // returns when the listener is closed
	}
}

// fixedReplyPodApp returns an application that reads a request, writes text and
// closes the connection.
func fixedReplyPodApp(text string) fake.Image {
	return func(_ *fake.Pod, l net.Listener) {
		serveEachConn(l, func(c net.Conn) {
			if _, err := c.Read(make([]byte, 4096)); err == nil {
				_, _ = io.WriteString(c, text)
			}
		})
	}
}

// closeOnSecondRequest responds to the first request on a connection and closes
// the connection when the second one arrives, like a server whose keep-alive
// timeout expires at that moment.
func closeOnSecondRequest(_ *fake.Pod, l net.Listener) {
	serveEachConn(l, func(c net.Conn) {
		requests := bufio.NewReader(c)
		if _, err := http.ReadRequest(requests); err == nil {
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
			_, _ = http.ReadRequest(requests)
		}
	})
}

// newAppThatRepliesWithoutClosing returns an application that sends text after
// a request and then keeps the connection open.
func newAppThatRepliesWithoutClosing(text string) fake.Image {
	return func(_ *fake.Pod, l net.Listener) {
		serveEachConn(l, func(c net.Conn) {
			if _, err := c.Read(make([]byte, 4096)); err == nil {
				_, _ = io.WriteString(c, text)
				_, _ = io.Copy(io.Discard, c)
			}
		})
	}
}

// serveEachConn calls serve for each connection of l, and then closes the
// connection.
func serveEachConn(l net.Listener, serve func(net.Conn)) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer func() { _ = c.Close() }()
			serve(c)
		}()
	}
}
