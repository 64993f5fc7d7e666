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

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestTLSNamesFromAuthority verifies the SNI and the verified name that
// auto_sni and auto_san_validation derive from an authority.
func TestTLSNamesFromAuthority(t *testing.T) {
	_, c := newSingleCluster(t, &compiled.Cluster{
		AutoSNI:           true,
		AutoSANValidation: true,
		SNIHeader:         "x-name",
		Service:           telemetry.Service{Host: "db.example.com"},
	})
	for _, e := range []struct{ authority, header, sni, verify string }{
		{"api.example.com", "", "api.example.com", "api.example.com"},
		{"API.Example.com:8443", "", "api.example.com", "api.example.com"},
		{"api.example.com", "other.example.com:80", "other.example.com", "other.example.com"},
		{"192.0.2.1:443", "", "", "192.0.2.1"},
		{"[2001:db8::1]:443", "", "", "2001:db8::1"},
		{"[2001:db8::1]", "", "", "2001:db8::1"},
		{"", "", "", ""}, // matches no certificate
	} {
		q := &message.Head{Authority: e.authority}
		if e.header != "" {
			q.Fields.Append("x-name", e.header)
		}
		got := c.RequestPoolKey(q, netip.AddrPort{}, netip.AddrPort{}).tlsOptions("")
		if got.SNI != e.sni {
			t.Errorf("%+v: SNI = %q, want %q", e, got.SNI, e.sni)
		}
		if len(got.ExpectedServerNames) != 1 || got.ExpectedServerNames[0] != e.verify {
			t.Errorf("%+v: ExpectedServerNames = %q, want only %q", e, got.ExpectedServerNames, e.verify)
		}
	}
	got := c.TCPPoolKey(netip.AddrPort{}, netip.AddrPort{}).tlsOptions("")
	if got.SNI != "db.example.com" || got.ExpectedServerNames[0] != "db.example.com" {
		t.Errorf("TLS options of a TCP session = %+v, want db.example.com as SNI and expected name", got)
	}
	_, plain := newSingleCluster(t, &compiled.Cluster{})
	if plain.RequestPoolKey(&message.Head{Authority: "a"}, netip.AddrPort{}, netip.AddrPort{}) != nil {
		t.Error("RequestPoolKey() without per-request options returned a key, want nil")
	}
}

// TestConnectionsAreBoundToServerName verifies that a connection opened for one
// server name never carries a request for another, in both HTTP versions.
func TestConnectionsAreBoundToServerName(t *testing.T) {
	for _, version := range []message.Version{message.HTTP11, message.HTTP2} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("x-sni", r.TLS.ServerName)
			w.Header().Set("x-connection", r.RemoteAddr)
		}))
		server.EnableHTTP2 = true
		server.StartTLS()
		t.Cleanup(server.Close)
		m := NewManager(Options{
			ClientTLS: func(_ *compiled.ClientTLS, names identity.ConnOptions) (*tls.Config, error) {
				next := "http/1.1"
				if version == message.HTTP2 {
					next = "h2"
				}
				return &tls.Config{ServerName: names.SNI, InsecureSkipVerify: true, NextProtos: []string{next}},
					nil // only the SNI is under test
			},
		})
		t.Cleanup(m.Close)
		ep := newTestEndpoint(server.Listener.Addr().String(), 1, 0, 0)
		ep.Hops = append(ep.Hops, compiled.Hop{TLS: &compiled.ClientTLS{Key: "tls"}})
		m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": {
			Name:      "c",
			Protocol:  compiled.UseDownstream,
			AutoSNI:   true,
			Endpoints: []*compiled.Endpoint{ep},
			CircuitBreakers: compiled.CircuitBreakers{
				MaxConnections: noCircuitBreakerLimit,
				MaxPending:     noCircuitBreakerLimit,
				MaxRequests:    noCircuitBreakerLimit,
			},
		}}})
		c := m.Get("c")
		made := map[string]string{} // connection by server name
		for range 3 {
			for _, name := range []string{"a.example", "b.example"} {
				sni, conn := sendWithAuthority(t, c, version, name)
				if sni != name {
					t.Errorf("version %v: SNI for authority %s = %s, want the authority", version, name, sni)
				}
				if made[name] != "" && made[name] != conn {
					t.Errorf("version %v: %s used a second connection, want the first reused", version, name)
				}
				made[name] = conn
			}
		}
	}
}

// TestALPNMatchesUpstreamProtocol verifies that the TLS handshake offers the
// upstream HTTP version, unless the configuration lists other ALPN protocols.
func TestALPNMatchesUpstreamProtocol(t *testing.T) {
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
			m := NewManager(Options{
				ClientTLS: func(*compiled.ClientTLS, identity.ConnOptions) (*tls.Config, error) {
					cfg := &tls.Config{InsecureSkipVerify: true} // only ALPN is under test
					if configured != "" {
						cfg.NextProtos = []string{configured}
					}
					return cfg, nil
				},
			})
			t.Cleanup(m.Close)
			ep := newTestEndpoint(server.Listener.Addr().String(), 1, 0, 0)
			ep.Hops = append(ep.Hops, compiled.Hop{TLS: &compiled.ClientTLS{Key: "tls"}})
			m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": {
				Name:      "c",
				Protocol:  protocol,
				Endpoints: []*compiled.Endpoint{ep},
				CircuitBreakers: compiled.CircuitBreakers{
					MaxConnections: noCircuitBreakerLimit,
					MaxPending:     noCircuitBreakerLimit,
					MaxRequests:    noCircuitBreakerLimit,
				},
			}}})
			if _, err := m.Get("c").Hosts()[0].AcquireStream(t.Context(), message.HTTP11, nil); err == nil {
				t.Error("AcquireStream() succeeded although the server rejects the ALPN, want an error")
			}
			if got := <-hellos; !slices.Equal(got, []string{offered}) {
				t.Errorf("configured %q, protocol %d: %q was offered, want %s", configured, protocol, got, offered)
			}
		}
	}
}

// TestIdlePerSNIOrPerClientConnectionsAreLimited verifies that the proxy keeps
// only a limited number of idle upstream connections that are reserved for one
// server name or client address. Otherwise a client could exhaust the memory of
// the proxy or the endpoint by using a new server name or connection for each
// request.
func TestIdlePerSNIOrPerClientConnectionsAreLimited(t *testing.T) {
	one, _ := startHTTP1Backend(t)
	two := startHTTP2Backend(t)
	for _, e := range []struct {
		address  string
		protocol compiled.Protocol
	}{{one, compiled.UpstreamHTTP1}, {two, compiled.UpstreamHTTP2}} {
		_, c := newSingleCluster(t, &compiled.Cluster{
			SendsProxyHeader: true,
			Protocol:         e.protocol,
			Endpoints:        []*compiled.Endpoint{newTestEndpoint(e.address, 1, 0, 0)},
		})
		h := c.Hosts()[0]
		for port := range uint16(maxIdleDedicatedConns + 50) {
			err := sendGETWithPoolKey(h,
				c.TCPPoolKey(netip.AddrPortFrom(netip.IPv4Unspecified(), port),
					netip.AddrPort{}))
			testutil.NoError(t, err)
		}
		h.mu.Lock()
		idle := len(h.idleConns)
		h.mu.Unlock()
		if n := idle + h.http2Pool().NumConns(); n == 0 || n > maxIdleDedicatedConns {
			t.Errorf("protocol %d: %d connections are kept, want some and at most %d", e.protocol, n,
				maxIdleDedicatedConns)
		}
	}
}

func sendWithAuthority(t *testing.T, c *Cluster, v message.Version, authority string) (sni, connection string) {
	t.Helper()
	q := &message.Head{Method: "GET", Scheme: "https", Authority: authority, Path: "/"}
	h, k := c.Hosts()[0], c.RequestPoolKey(q, netip.AddrPort{}, netip.AddrPort{})
	l, ok := h.TryAcquireStream(v, k)
	if !ok {
		var err error
		if l, err = h.AcquireStream(context.Background(), v, k); err != nil {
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
	testutil.NoError(t, err)
	if _, err := io.Copy(io.Discard, l.Stream); err != nil {
		t.Fatal(err)
	}
	sni, _ = a.Get("x-sni")
	connection, _ = a.Get("x-connection")
	return sni, connection
}

// TestProxyProtocolHeader covers the examples in HAProxy's specification and
// the cases that it leaves to the implementation.
func TestProxyProtocolHeader(t *testing.T) {
	v4 := &PoolKey{
		ClientAddr: netip.MustParseAddrPort("192.168.0.1:56324"),
		LocalAddr:  netip.MustParseAddrPort("192.168.0.11:443"),
	}
	v6 := &PoolKey{
		ClientAddr: netip.MustParseAddrPort("[2001:db8::1]:1"),
		LocalAddr:  netip.MustParseAddrPort("[2001:db8::2]:65535"),
	}
	mixed := &PoolKey{ClientAddr: v4.ClientAddr, LocalAddr: v6.LocalAddr}
	for _, e := range []struct {
		b  *PoolKey
		v1 string
		v2 string // without the signature
	}{
		{
			v4, "PROXY TCP4 192.168.0.1 192.168.0.11 56324 443\r\n",
			"\x21\x11\x00\x0c\xc0\xa8\x00\x01\xc0\xa8\x00\x0b\xdc\x04\x01\xbb",
		},
		{
			v6, "PROXY TCP6 2001:db8::1 2001:db8::2 1 65535\r\n",
			"\x21\x21\x00\x24 \x01\r\xb8" + strings.Repeat("\x00", 11) + "\x01 \x01\r\xb8" +
				strings.Repeat("\x00", 11) + "\x02\x00\x01\xff\xff",
		},
		{
			mixed, "PROXY TCP6 ::ffff:192.168.0.1 2001:db8::2 56324 65535\r\n",
			"\x21\x21\x00\x24" + strings.Repeat("\x00", 10) + "\xff\xff\xc0\xa8\x00\x01 \x01\r\xb8" +
				strings.Repeat("\x00", 11) + "\x02\xdc\x04\xff\xff",
		},
		{nil, "PROXY UNKNOWN\r\n", "\x20\x00\x00\x00"},
	} {
		if got := string(proxyProtocolHeader(compiled.ProxyV1, e.b)); got != e.v1 {
			t.Errorf("version 1: %q, want %q", got, e.v1)
		}
		if got := string(proxyProtocolHeader(compiled.ProxyV2, e.b)); got != proxyProtocolV2Signature+e.v2 {
			t.Errorf("version 2: %q, want %q", got, e.v2)
		}
	}
}

// TestHTTP1AndHTTP2PoolsAgreeOnKeyEquality verifies that two [PoolKey] values
// are equal exactly if their pool keys are. The HTTP/1.1 pool compares the
// values and the HTTP/2 pool compares the keys, so both must agree on which
// requests share a connection.
func TestHTTP1AndHTTP2PoolsAgreeOnKeyEquality(t *testing.T) {
	one, other := netip.MustParseAddrPort("10.0.0.1:1"), netip.MustParseAddrPort("10.0.0.2:2")
	all := []*PoolKey{nil, {ServerName: "a"}, {ServerName: "b"}, {ServerName: "a", SendSNI: true},
		{ServerName: "a", VerifyServerName: true}, {ServerName: "a", SendSNI: true, VerifyServerName: true},
		{ClientAddr: one, LocalAddr: other}, {ClientAddr: other, LocalAddr: one},
		{ServerName: "a", ClientAddr: one, LocalAddr: other}}
	for i, a := range all {
		for j, k := range all {
			if equalPoolKeys(a, k.clone()) != (i == j) || (a.poolKey() == k.poolKey()) != (i == j) {
				t.Errorf("keys %+v and %+v: equality differs from the expected %v", a, k, i == j)
			}
		}
	}
}
