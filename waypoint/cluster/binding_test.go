package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// What auto_sni and auto_san_validation make of an authority.
func TestNamesOfTLS(t *testing.T) {
	_, c := single(t, &compiled.Cluster{AutoSNI: true, AutoSANValidation: true, SNIHeader: "x-name", Service: telemetry.Service{Host: "db.example.com"}})
	for _, e := range []struct{ authority, header, sni, verify string }{
		{"api.example.com", "", "api.example.com", "api.example.com"},
		{"API.Example.com:8443", "", "api.example.com", "api.example.com"},
		{"api.example.com", "other.example.com:80", "other.example.com", "other.example.com"},
		{"192.0.2.1:443", "", "", "192.0.2.1"},
		{"[2001:db8::1]:443", "", "", "2001:db8::1"},
		{"[2001:db8::1]", "", "", "2001:db8::1"},
		{"", "", "", ""}, // a name that no certificate has
	} {
		q := &message.Head{Authority: e.authority}
		if e.header != "" {
			q.Fields.Append("x-name", e.header)
		}
		got := c.Bind(q, netip.AddrPort{}, netip.AddrPort{}).names("")
		if got.SNI != e.sni || len(got.VerifyHosts) != 1 || got.VerifyHosts[0] != e.verify {
			t.Errorf("%+v: SNI %q, certificate %q", e, got.SNI, got.VerifyHosts)
		}
	}
	if got := c.BindSession(netip.AddrPort{}, netip.AddrPort{}).names(""); got.SNI != "db.example.com" || got.VerifyHosts[0] != "db.example.com" {
		t.Errorf("a TCP session: %+v", got)
	}
	if _, plain := single(t, &compiled.Cluster{}); plain.Bind(&message.Head{Authority: "a"}, netip.AddrPort{}, netip.AddrPort{}) != nil {
		t.Error("connections of a cluster without such options belong to nobody")
	}
}

// A connection that was made for one name carries no request for another, whichever protocol it speaks.
func TestConnectionsBelongToNames(t *testing.T) {
	for _, version := range []message.Version{message.HTTP11, message.HTTP2} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("x-sni", r.TLS.ServerName)
			w.Header().Set("x-connection", r.RemoteAddr)
		}))
		server.EnableHTTP2 = true
		server.StartTLS()
		t.Cleanup(server.Close)
		m := NewManager(Options{ClientTLS: func(_ *compiled.ClientTLS, names identity.ConnectionOptions) (*tls.Config, error) {
			next := "http/1.1"
			if version == message.HTTP2 {
				next = "h2"
			}
			return &tls.Config{ServerName: names.SNI, InsecureSkipVerify: true, NextProtos: []string{next}}, nil //nolint:gosec // names are what is tested
		}})
		t.Cleanup(m.Close)
		ep := endpoint(server.Listener.Addr().String(), 1, 0, 0)
		ep.Hops = append(ep.Hops, compiled.Hop{TLS: &compiled.ClientTLS{Key: "tls"}})
		m.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"c": {
			Name: "c", Protocol: compiled.UseDownstream, AutoSNI: true, Endpoints: []*compiled.Endpoint{ep},
			Limits: compiled.CircuitBreakers{MaxConnections: unlimited, MaxPending: unlimited, MaxRequests: unlimited},
		}}})
		c := m.Get("c")
		made := map[string]string{} // connections by name
		for range 3 {
			for _, name := range []string{"a.example", "b.example"} {
				sni, conn := ask(t, c, version, name)
				if sni != name {
					t.Errorf("version %v: a request for %s went on a connection for %s", version, name, sni)
				}
				if made[name] != "" && made[name] != conn {
					t.Errorf("version %v: %s has got another connection", version, name)
				}
				made[name] = conn
			}
		}
	}
}

// A server over TLS learns which protocol the requests have, unless the configuration names others.
func TestProtocolIsOffered(t *testing.T) {
	for configured, want := range map[string]map[compiled.Protocol]string{
		"":         {compiled.UpstreamHTTP1: "http/1.1", compiled.UpstreamHTTP2: "h2"},
		"istio-h1": {compiled.UpstreamHTTP1: "istio-h1"},
	} {
		for protocol, offered := range want {
			hellos := make(chan []string, 1)
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
			server.EnableHTTP2 = true
			server.TLS = &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
				hellos <- hello.SupportedProtos
				return nil, errors.New("the test has what it wants")
			}}
			server.Config.ErrorLog = log.New(io.Discard, "", 0)
			server.StartTLS()
			t.Cleanup(server.Close)
			m := NewManager(Options{ClientTLS: func(*compiled.ClientTLS, identity.ConnectionOptions) (*tls.Config, error) {
				cfg := &tls.Config{InsecureSkipVerify: true} //nolint:gosec // as above
				if configured != "" {
					cfg.NextProtos = []string{configured}
				}
				return cfg, nil
			}})
			t.Cleanup(m.Close)
			ep := endpoint(server.Listener.Addr().String(), 1, 0, 0)
			ep.Hops = append(ep.Hops, compiled.Hop{TLS: &compiled.ClientTLS{Key: "tls"}})
			m.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"c": {
				Name: "c", Protocol: protocol, Endpoints: []*compiled.Endpoint{ep},
				Limits: compiled.CircuitBreakers{MaxConnections: unlimited, MaxPending: unlimited, MaxRequests: unlimited},
			}}})
			if _, err := m.Get("c").Hosts()[0].Acquire(t.Context(), message.HTTP11, nil); err == nil {
				t.Error("the server refuses, and there is a connection")
			}
			if got := <-hellos; !slices.Equal(got, []string{offered}) {
				t.Errorf("configured %q, protocol %d: %q was offered, want %s", configured, protocol, got, offered)
			}
		}
	}
}

// A client that makes names up, or connects anew each time, fills neither our memory nor the endpoint's.
func TestBoundConnectionsAreFew(t *testing.T) {
	one, _ := http1(t)
	release := make(chan struct{})
	close(release)
	two, _, _ := backend2(t, release)
	for _, e := range []struct {
		address  string
		protocol compiled.Protocol
	}{{one, compiled.UpstreamHTTP1}, {two, compiled.UpstreamHTTP2}} {
		_, c := single(t, &compiled.Cluster{TellsClient: true, Protocol: e.protocol, Endpoints: []*compiled.Endpoint{endpoint(e.address, 1, 0, 0)}})
		h := c.Hosts()[0]
		for port := range uint16(maxBound + 50) {
			if err := getFor(h, c.BindSession(netip.AddrPortFrom(netip.IPv4Unspecified(), port), netip.AddrPort{})); err != nil {
				t.Fatal(err)
			}
		}
		h.mu.Lock()
		idle := len(h.idle)
		h.mu.Unlock()
		if n := idle + h.pool2().Conns(); n == 0 || n > maxBound {
			t.Errorf("protocol %d: %d connections are kept, want some and at most %d", e.protocol, n, maxBound)
		}
	}
}

func ask(t *testing.T, c *Cluster, v message.Version, authority string) (sni, connection string) {
	t.Helper()
	q := &message.Head{Method: "GET", Scheme: "https", Authority: authority, Path: "/"}
	h, b := c.Hosts()[0], c.Bind(q, netip.AddrPort{}, netip.AddrPort{})
	l, ok := h.TryAcquire(v, b)
	if !ok {
		var err error
		if l, err = h.Acquire(context.Background(), v, b); err != nil {
			t.Fatal(err)
		}
	}
	defer l.Release()
	var a message.Head
	err := l.Stream.WriteHead(q, true)
	if err == nil {
		err = l.Stream.Flush()
	}
	if err == nil {
		_, err = l.Stream.ReadHead(&a)
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, l.Stream); err != nil {
		t.Fatal(err)
	}
	sni, _ = a.Get("x-sni")
	connection, _ = a.Get("x-connection")
	return sni, connection
}

// The examples of HAProxy's specification, and what it leaves to a proxy.
func TestProxyHeader(t *testing.T) {
	v4 := &Binding{Client: netip.MustParseAddrPort("192.168.0.1:56324"), Local: netip.MustParseAddrPort("192.168.0.11:443")}
	v6 := &Binding{Client: netip.MustParseAddrPort("[2001:db8::1]:1"), Local: netip.MustParseAddrPort("[2001:db8::2]:65535")}
	mixed := &Binding{Client: v4.Client, Local: v6.Local}
	for _, e := range []struct {
		b  *Binding
		v1 string
		v2 string // behind the signature
	}{
		{v4, "PROXY TCP4 192.168.0.1 192.168.0.11 56324 443\r\n", "\x21\x11\x00\x0c\xc0\xa8\x00\x01\xc0\xa8\x00\x0b\xdc\x04\x01\xbb"},
		{v6, "PROXY TCP6 2001:db8::1 2001:db8::2 1 65535\r\n", "\x21\x21\x00\x24 \x01\r\xb8" + strings.Repeat("\x00", 11) + "\x01 \x01\r\xb8" + strings.Repeat("\x00", 11) + "\x02\x00\x01\xff\xff"},
		{mixed, "PROXY TCP6 ::ffff:192.168.0.1 2001:db8::2 56324 65535\r\n", "\x21\x21\x00\x24" + strings.Repeat("\x00", 10) + "\xff\xff\xc0\xa8\x00\x01 \x01\r\xb8" + strings.Repeat("\x00", 11) + "\x02\xdc\x04\xff\xff"},
		{nil, "PROXY UNKNOWN\r\n", "\x20\x00\x00\x00"},
	} {
		if got := string(proxyHeader(compiled.ProxyV1, e.b)); got != e.v1 {
			t.Errorf("version 1: %q, want %q", got, e.v1)
		}
		if got := string(proxyHeader(compiled.ProxyV2, e.b)); got != proxySignature+e.v2 {
			t.Errorf("version 2: %q, want %q", got, e.v2)
		}
	}
}

// HTTP/1.1 and HTTP/2 share connections between the same requests.
func TestBindingsAreToldApart(t *testing.T) {
	one, other := netip.MustParseAddrPort("10.0.0.1:1"), netip.MustParseAddrPort("10.0.0.2:2")
	all := []*Binding{nil, {Server: "a"}, {Server: "b"}, {Server: "a", SNI: true}, {Server: "a", Verify: true}, {Server: "a", SNI: true, Verify: true},
		{Client: one, Local: other}, {Client: other, Local: one}, {Server: "a", Client: one, Local: other}}
	for i, a := range all {
		for j, b := range all {
			if same(a, b.keep()) != (i == j) || (a.key() == b.key()) != (i == j) {
				t.Errorf("%+v and %+v", a, b)
			}
		}
	}
}
