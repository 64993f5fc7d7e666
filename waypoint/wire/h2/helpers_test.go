package h2

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

var testCertificate = sync.OnceValue(func() tls.Certificate {
	return testpki.SelfSigned(x509.Certificate{DNSNames: []string{"waypoint"}}).TLS()
})

func serverTLS() *tls.Config {
	return &tls.Config{
		Certificates:                []tls.Certificate{testCertificate()},
		NextProtos:                  []string{"h2"},
		MinVersion:                  tls.VersionTLS13,
		CurvePreferences:            []tls.CurveID{tls.X25519},
		DynamicRecordSizingDisabled: true,
		SessionTicketsDisabled:      true,
	}
}

func clientTLS() *tls.Config {
	return &tls.Config{
		InsecureSkipVerify:          true,
		NextProtos:                  []string{"h2"},
		MinVersion:                  tls.VersionTLS13,
		DynamicRecordSizingDisabled: true,
	}
}

// listenTLS listens on a loopback port, calls serve for each accepted TLS
// connection, and returns the address.
func listenTLS(t testing.TB, serve func(net.Conn)) string {
	t.Helper()
	l, err := tls.Listen("tcp", "127.0.0.1:0", serverTLS())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			go serve(nc)
		}
	}()
	return l.Addr().String()
}

// startServer starts a server from this package with default options and
// returns its address.
func startServer(t testing.TB, handler func(*Stream)) string {
	return startServerWithOptions(t, Options{}, handler)
}

func startServerWithOptions(t testing.TB, o Options, handler func(*Stream)) string {
	return listenTLS(t, func(nc net.Conn) {
		c := NewServer(nc, o, handler)
		t.Cleanup(func() { c.Close(nil) })
		_ = c.Serve()
	})
}

// dialClient connects a client from this package to addr and starts serving the
// connection.
func dialClient(t testing.TB, addr string, o Options) *Conn {
	t.Helper()
	nc, err := tls.Dial("tcp", addr, clientTLS())
	if err != nil {
		t.Fatal(err)
	}
	c := NewClient(nc, o)
	go func() { _ = c.Serve() }()
	t.Cleanup(func() { c.Close(nil) })
	return c
}

func openStream(t testing.TB, c *Conn, h *message.Head, end bool) *Stream {
	t.Helper()
	s, err := c.Open()
	if err != nil {
		t.Fatal(err)
	}
	if err := s.WriteHead(h, end); err != nil {
		t.Fatal(err)
	}
	return s
}

func readHead(t testing.TB, s *Stream) (*message.Head, bool) {
	t.Helper()
	var h message.Head
	end, err := s.ReadHead(&h)
	if err != nil {
		t.Fatal(err)
	}
	return &h, end
}

func getRequest(path string) *message.Head {
	return &message.Head{Method: "GET", Scheme: "https", Authority: "waypoint", Path: path}
}

func okResponse() *message.Head { return &message.Head{Status: 200} }

// echoHandler responds with 200 and echoes the request body and trailers.
func echoHandler(s *Stream) {
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		return
	}
	if err := s.WriteHead(okResponse(), false); err != nil {
		return
	}
	buf := make([]byte, 16<<10)
	for {
		n, err := s.Read(buf)
		if _, werr := s.Write(buf[:n]); werr != nil {
			return
		}
		if err == io.EOF {
			_ = s.CloseWrite(s.Trailer())
			return
		}
		if err != nil {
			return
		}
	}
}
