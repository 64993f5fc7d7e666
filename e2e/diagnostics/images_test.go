package diagnostics

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
)

// images are applications that are not what their port's name says, or that misbehave.
var images = map[string]fake.Image{
	"http1": func(_ *fake.Pod, l net.Listener) {
		_ = (&http.Server{Handler: http.NotFoundHandler()}).Serve(l) //nolint:gosec // until the listener is closed
	},
	"https": func(p *fake.Pod, l net.Listener) {
		s := httptest.NewTLSServer(nil) // for its certificate
		defer s.Close()
		serveTLS(s.TLS.Certificates[0])(p, l)
	},
	// The kernel takes its connections, and nobody reads them.
	"hangs":   func(*fake.Pod, net.Listener) {},
	"alert":   answers("\x15\x03\x01\x00\x02\x02\x46"), // what a server of TLS says to a request
	"closes":  answers(""),
	"garbage": answers("this is no HTTP\r\n\r\n"),
	"long":    answers("HTTP/1.1 200 OK\r\nx: " + strings.Repeat("y", 100<<10) + "\r\n\r\n"),
	"old":     answers("HTTP/1.0 502 Bad Gateway\r\n\r\nit ends with the connection"),
	"cut":     answers("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nhalf"),
}

func serveTLS(c tls.Certificate) fake.Image {
	return func(_ *fake.Pod, l net.Listener) {
		_ = (&http.Server{Handler: http.NotFoundHandler()}).Serve(tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{c}, MinVersion: tls.VersionTLS12})) //nolint:gosec // until the listener is closed
	}
}

// answers reads a request, says something and leaves.
func answers(text string) fake.Image {
	return func(_ *fake.Pod, l net.Listener) {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer func() { _ = c.Close() }()
				if _, err := c.Read(make([]byte, 4096)); err == nil {
					_, _ = io.WriteString(c, text)
				}
			}()
		}
	}
}
