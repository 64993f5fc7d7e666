package grpcauthz_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/grpcauthz"
)

const method = "/shop.Cart/Add"

// from is the context of a call from a client, with metadata as names and values in turn.
func from(client *peer.Peer, lines ...string) context.Context {
	ctx := metadata.NewIncomingContext(context.Background(), metadata.Pairs(append([]string{":authority", "shop.example:443"}, lines...)...))
	if client != nil {
		ctx = peer.NewContext(ctx, client)
	}
	return ctx
}

// tcp is a client of 10.0.0.1 that has connected to port 8443, with the state of its TLS if it has any.
func tcp(state *tls.ConnectionState) *peer.Peer {
	p := &peer.Peer{Addr: &net.TCPAddr{IP: net.ParseIP("10.0.0.1"), Port: 4000}, LocalAddr: &net.TCPAddr{IP: net.ParseIP("::ffff:10.0.0.2"), Port: 8443}}
	if state != nil {
		p.AuthInfo = credentials.TLSInfo{State: *state}
	}
	return p
}

// What policies see of a call.
func TestCallAsPoliciesSeeIt(t *testing.T) {
	claims := func(context.Context) (map[string]any, error) { return map[string]any{"iss": "me"}, nil }
	r, err := grpcauthz.Options{Port: 443, Claims: claims, Identity: func(context.Context) (string, error) { return web, nil }}.
		Request(from(tcp(&tls.ConnectionState{ServerName: "Shop.Example"}), "x-team", "ops", "x-team", "dev", "x-bin", "\x00\xff"), method)
	if err != nil {
		t.Fatal(err)
	}
	client := netip.MustParseAddr("10.0.0.1")
	if !r.HTTP || r.Method != "POST" || r.Scheme != "https" || r.Path != method || !r.PathNormalized || r.Authority != "shop.example:443" || r.ServerName != "shop.example" ||
		r.SourceIP != client || r.DirectRemoteIP != client || r.RemoteIP != client || r.Destination != netip.MustParseAddrPort("10.0.0.2:443") {
		t.Errorf("%+v", r)
	}
	if id, ok := r.FilterState.FilterState(authz.PeerPrincipal); !ok || id != web {
		t.Errorf("identity %q", id)
	}
	for i, want := range []string{"ops", "dev", ""} {
		if got, ok := r.Headers.Header("x-team", i); got != want || ok != (want != "") {
			t.Errorf("line %d of x-team: %q %t", i, got, ok)
		}
	}
	if got, ok := r.Headers.Header("x-bin", 0); !ok || got != base64.RawStdEncoding.EncodeToString([]byte("\x00\xff")) {
		t.Errorf("x-bin: %q", got)
	}
	if r.Metadata == nil {
		t.Error("no claims")
	}

	// What is not known stays empty, so that policy about it fails closed.
	for what, client := range map[string]*peer.Peer{
		"nobody": nil, "no addresses": {}, "a Unix socket": {Addr: &net.UnixAddr{Name: "@", Net: "unix"}, LocalAddr: &net.UnixAddr{Name: "/s", Net: "unix"}},
	} {
		r, err := grpcauthz.Options{Port: 443}.Request(from(client), method)
		if err != nil || r.SourceIP.IsValid() || r.RemoteIP.IsValid() || r.Destination.IsValid() || r.Scheme != "http" || r.Metadata != nil {
			t.Errorf("%s: %+v, %v", what, r, err)
		}
	}
	if r, err := (grpcauthz.Options{}).Request(from(tcp(nil)), method); err != nil || r.Destination.Port() != 8443 {
		t.Errorf("the port that was connected to: %+v %v", r, err)
	}
}

// gRPC takes a method without its slash for the same one, and a rule about the path would not.
func TestMethodWithoutASlash(t *testing.T) {
	if r, err := (grpcauthz.Options{}).Request(from(tcp(nil)), method[1:]); err == nil || err.Error() != "the gRPC method does not start with a slash" {
		t.Errorf("%+v, %v", r, err)
	}
}

// Calls that have no certain meaning, and programs that fail to say who calls, are refused; the log says why, and the client does not hear it.
func TestRefusedBeforePolicy(t *testing.T) {
	failed := errors.New("the directory is down")
	identity := func(id string, err error) func(context.Context) (string, error) {
		return func(context.Context) (string, error) { return id, err }
	}
	unverified := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{}}}
	both := &x509.Certificate{URIs: []*url.URL{{Scheme: "spiffe", Host: "td", Path: "/a"}, {Scheme: "spiffe", Host: "td", Path: "/b"}}}
	two := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{both}, VerifiedChains: [][]*x509.Certificate{{both}}}
	for _, c := range []struct {
		what string
		o    grpcauthz.Options
		ctx  context.Context
		why  string // "" for a call that policy lets pass
	}{
		{what: "a good one", ctx: from(tcp(nil))},
		{what: "no host", ctx: context.Background(), why: "must have exactly one host"},
		{what: "two hosts", ctx: from(nil, ":authority", "other.example"), why: "must have exactly one host"},
		{what: "an identity", o: grpcauthz.Options{Identity: identity(web, nil)}, ctx: from(tcp(nil))},
		{what: "nobody", o: grpcauthz.Options{Identity: identity("", nil)}, ctx: from(tcp(nil))},
		{what: "an identity of another form", o: grpcauthz.Options{Identity: identity("front", nil)}, ctx: from(tcp(nil)), why: "front"},
		{what: "no answer about the identity", o: grpcauthz.Options{Identity: identity(web, failed)}, ctx: from(tcp(nil)), why: failed.Error()},
		{what: "an identity beside a certificate that nobody verified", o: grpcauthz.Options{Identity: identity(web, nil)}, ctx: from(tcp(unverified))},
		{what: "a certificate of two identities", ctx: from(tcp(two)), why: "2 SPIFFE IDs"},
		{what: "claims", o: grpcauthz.Options{Claims: func(context.Context) (map[string]any, error) { return map[string]any{"a": "b"}, nil }}, ctx: from(tcp(nil))},
		{what: "claims that are none", o: grpcauthz.Options{Claims: func(context.Context) (map[string]any, error) { return map[string]any{"a": func() {}}, nil }}, ctx: from(tcp(nil)), why: "claim"},
		{what: "no answer about claims", o: grpcauthz.Options{Claims: func(context.Context) (map[string]any, error) { return nil, failed }}, ctx: from(tcp(nil)), why: failed.Error()},
	} {
		t.Run(c.what, func(t *testing.T) {
			var log bytes.Buffer
			c.o.Log = slog.New(slog.NewTextHandler(&log, nil))
			served := false
			_, err := c.o.UnaryServerInterceptor(policy(t, `{rules: [{}]}`))(c.ctx, nil, &grpc.UnaryServerInfo{FullMethod: method}, func(context.Context, any) (any, error) {
				served = true
				return nil, nil //nolint:nilnil // nobody looks at it
			})
			if served != (c.why == "") || served != (err == nil) {
				t.Fatalf("served: %t, %v", served, err)
			}
			if err != nil && (status.Code(err) != codes.PermissionDenied || status.Convert(err).Message() != "RBAC: access denied" || !strings.Contains(log.String(), c.why)) {
				t.Errorf("%v; log %s", err, log.String())
			}
		})
	}
}

// A refusal names host and client, and says what may have been forgotten.
func TestWhatTheLogSaysOfACall(t *testing.T) {
	var log bytes.Buffer
	before := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	defer slog.SetDefault(before)
	refuse := grpcauthz.UnaryServerInterceptor(policy(t, `{rules: [{from: [{source: {namespaces: [ops]}}]}]}`))
	unverified := tcp(&tls.ConnectionState{PeerCertificates: []*x509.Certificate{{}}})
	for _, c := range []struct {
		ctx  context.Context
		want []string
	}{
		{from(tcp(nil)), []string{`request="POST /shop.Cart/Add"`, "host=shop.example:443", "address=10.0.0.1:4000"}},
		{from(unverified), []string{"not verified by crypto/tls: see Options.Identity"}},
	} {
		log.Reset()
		if _, err := refuse(c.ctx, nil, &grpc.UnaryServerInfo{FullMethod: method}, nil); status.Code(err) != codes.PermissionDenied {
			t.Fatal(err)
		}
		for _, want := range c.want {
			if !strings.Contains(log.String(), want) {
				t.Errorf("%s, want %s", log.String(), want)
			}
		}
	}
}

// The log does not point to Options.Identity where that is not what is missing.
func TestNoHintWithoutCause(t *testing.T) {
	unverified := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{}}}
	for what, c := range map[string]struct {
		o     grpcauthz.Options
		state *tls.ConnectionState
	}{
		"no TLS":         {},
		"no certificate": {state: &tls.ConnectionState{}},
		"it is set":      {grpcauthz.Options{Identity: func(context.Context) (string, error) { return web, nil }}, unverified},
	} {
		var log bytes.Buffer
		c.o.Log = slog.New(slog.NewTextHandler(&log, nil))
		_, err := c.o.UnaryServerInterceptor(policy(t, `{}`))(from(tcp(c.state)), nil, &grpc.UnaryServerInfo{FullMethod: method}, nil)
		if status.Code(err) != codes.PermissionDenied || strings.Contains(log.String(), "Options.Identity") {
			t.Errorf("%s: %v; log %s", what, err, log.String())
		}
	}
}
