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
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const cartAddMethod = "/shop.Cart/Add"

// incomingContext returns the context that a gRPC server passes to the handler
// of a call from the given peer. The variadic arguments are alternating
// metadata names and values.
func incomingContext(client *peer.Peer, lines ...string) context.Context {
	ctx := metadata.NewIncomingContext(context.Background(),
		metadata.Pairs(append([]string{":authority", "shop.example:443"}, lines...)...))
	if client != nil {
		ctx = peer.NewContext(ctx, client)
	}
	return ctx
}

// tcpPeer returns a client at 10.0.0.1 that is connected to port 8443. It uses
// TLS if state is non-nil.
func tcpPeer(state *tls.ConnectionState) *peer.Peer {
	p := &peer.Peer{
		Addr:      &net.TCPAddr{IP: net.ParseIP("10.0.0.1"), Port: 4000},
		LocalAddr: &net.TCPAddr{IP: net.ParseIP("::ffff:10.0.0.2"), Port: 8443},
	}
	if state != nil {
		p.AuthInfo = credentials.TLSInfo{State: *state}
	}
	return p
}

// TestAttributesAreDerivedFromCall verifies the attributes that Options.Request
// derives from a call.
func TestAttributesAreDerivedFromCall(t *testing.T) {
	claims := func(context.Context) (map[string]any, error) { return map[string]any{"iss": "me"}, nil }
	r, err := grpcauthz.Options{
		Port:     443,
		Claims:   claims,
		Identity: func(context.Context) (string, error) { return webIdentity, nil },
	}.
		Request(incomingContext(tcpPeer(&tls.ConnectionState{ServerName: "Shop.Example"}), "x-team", "ops", "x-team",
			"dev", "x-bin", "\x00\xff"), cartAddMethod)
	testutil.NoError(t, err)
	client := netip.MustParseAddr("10.0.0.1")
	if !r.HTTP {
		t.Error("HTTP = false, want true")
	}
	if r.Method != "POST" {
		t.Errorf(`Method = %q, want "POST"`, r.Method)
	}
	if r.Scheme != "https" {
		t.Errorf(`Scheme = %q, want "https"`, r.Scheme)
	}
	if r.Path != cartAddMethod {
		t.Errorf("Path = %q, want %q", r.Path, cartAddMethod)
	}
	if !r.PathNormalized {
		t.Error("PathNormalized = false, want true")
	}
	if r.Authority != "shop.example:443" {
		t.Errorf(`Authority = %q, want "shop.example:443"`, r.Authority)
	}
	if r.ServerName != "shop.example" {
		t.Errorf(`ServerName = %q, want "shop.example"`, r.ServerName)
	}
	if r.SourceIP != client {
		t.Errorf("SourceIP = %v, want %v", r.SourceIP, client)
	}
	if r.DirectRemoteIP != client {
		t.Errorf("DirectRemoteIP = %v, want %v", r.DirectRemoteIP, client)
	}
	if r.RemoteIP != client {
		t.Errorf("RemoteIP = %v, want %v", r.RemoteIP, client)
	}
	if want := netip.MustParseAddrPort("10.0.0.2:8443"); *r.PodDestination != want || r.Destination.Port() != 443 {
		t.Errorf("PodDestination = %v and the Service's port = %d, want %v and 443", r.PodDestination, r.Destination.Port(), want)
	}
	if id, ok := r.FilterState.FilterState(authz.PeerPrincipal); !ok || id != webIdentity {
		t.Errorf("peer principal = %q, want %q", id, webIdentity)
	}
	for i, want := range []string{"ops", "dev", ""} {
		if got, ok := r.Headers.Header("x-team", i); got != want || ok != (want != "") {
			t.Errorf(`Header("x-team", %d) = %q %t, want %q`, i, got, ok, want)
		}
	}
	if got, ok := r.Headers.Header("x-bin", 0); !ok || got != base64.RawStdEncoding.EncodeToString([]byte("\x00\xff")) {
		t.Errorf("x-bin header = %q, want its bytes in unpadded base64", got)
	}
	if r.Metadata == nil {
		t.Error("Metadata = nil, want the claims")
	}

	// Unknown attributes stay unset, so that policies that test them fail
	// closed.
	for name, client := range map[string]*peer.Peer{
		"nobody": nil, "no addresses": {}, "a Unix socket": {
			Addr:      &net.UnixAddr{Name: "@", Net: "unix"},
			LocalAddr: &net.UnixAddr{Name: "/s", Net: "unix"},
		},
	} {
		r, err := grpcauthz.Options{Port: 443}.Request(incomingContext(client), cartAddMethod)
		if err != nil {
			t.Errorf("%s: Request() failed: %v", name, err)
			continue
		}
		if r.SourceIP.IsValid() {
			t.Errorf("%s: SourceIP = %v, want none", name, r.SourceIP)
		}
		if r.RemoteIP.IsValid() {
			t.Errorf("%s: RemoteIP = %v, want none", name, r.RemoteIP)
		}
		if r.Destination.IsValid() {
			t.Errorf("%s: Destination = %v, want none", name, r.Destination)
		}
		if r.Scheme != "http" {
			t.Errorf(`%s: Scheme = %q, want "http"`, name, r.Scheme)
		}
		if r.Metadata != nil {
			t.Errorf("%s: Metadata = %v, want nil", name, r.Metadata)
		}
	}
	if r, err := (grpcauthz.Options{}).Request(incomingContext(tcpPeer(nil)), cartAddMethod); err != nil ||
		r.Destination.Port() != 0 || !r.ClaimsUnknown {
		t.Errorf("Request() = %+v, %v, want the Service's port and the claims to be unknown", r, err)
	}
}

// TestMethodWithoutSlashIsRejected verifies that a method without a leading
// slash is an error. gRPC treats it as the same method, but a rule on the path
// would not match it.
func TestMethodWithoutSlashIsRejected(t *testing.T) {
	r, err := (grpcauthz.Options{}).Request(incomingContext(tcpPeer(nil)), cartAddMethod[1:])
	if err == nil || err.Error() != "the gRPC method does not start with a slash" {
		t.Errorf("Request() = %+v, %v, want an error about the missing slash", r, err)
	}
}

// TestInvalidCallsAreDeniedBeforeEvaluation verifies that a call is denied if
// it is ambiguous or if the Identity or Claims function fails. The reason is
// logged but not sent to the client.
func TestInvalidCallsAreDeniedBeforeEvaluation(t *testing.T) {
	failed := errors.New("the directory is down")
	identity := func(id string, err error) func(context.Context) (string, error) {
		return func(context.Context) (string, error) { return id, err }
	}
	unverified := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{}}}
	both := &x509.Certificate{
		URIs: []*url.URL{{Scheme: "spiffe", Host: "td", Path: "/a"}, {Scheme: "spiffe", Host: "td", Path: "/b"}},
	}
	two := &tls.ConnectionState{
		PeerCertificates: []*x509.Certificate{both},
		VerifiedChains:   [][]*x509.Certificate{{both}},
	}
	for _, c := range []struct {
		name       string
		o          grpcauthz.Options
		ctx        context.Context
		wantReason string // empty if the call is allowed
	}{
		{name: "a good one", ctx: incomingContext(tcpPeer(nil))},
		{name: "no host", ctx: context.Background(), wantReason: "must have exactly one host"},
		{
			name:       "two hosts",
			ctx:        incomingContext(nil, ":authority", "other.example"),
			wantReason: "must have exactly one host",
		},
		{
			name: "an identity",
			o:    grpcauthz.Options{Identity: identity(webIdentity, nil)},
			ctx:  incomingContext(tcpPeer(nil)),
		},
		{name: "nobody", o: grpcauthz.Options{Identity: identity("", nil)}, ctx: incomingContext(tcpPeer(nil))},
		{
			name:       "an identity of another form",
			o:          grpcauthz.Options{Identity: identity("front", nil)},
			ctx:        incomingContext(tcpPeer(nil)),
			wantReason: "front",
		},
		{
			name:       "no answer about the identity",
			o:          grpcauthz.Options{Identity: identity(webIdentity, failed)},
			ctx:        incomingContext(tcpPeer(nil)),
			wantReason: failed.Error(),
		},
		{
			name: "an identity with an unverified certificate",
			o:    grpcauthz.Options{Identity: identity(webIdentity, nil)},
			ctx:  incomingContext(tcpPeer(unverified)),
		},
		{name: "a certificate of two identities", ctx: incomingContext(tcpPeer(two)), wantReason: "2 SPIFFE IDs"},
		{
			name: "claims",
			o: grpcauthz.Options{
				Claims: func(context.Context) (map[string]any, error) { return map[string]any{"a": "b"}, nil },
			},
			ctx: incomingContext(tcpPeer(nil)),
		},
		{
			name: "claims that are none",
			o: grpcauthz.Options{
				Claims: func(context.Context) (map[string]any, error) { return map[string]any{"a": func() {}}, nil },
			},
			ctx:        incomingContext(tcpPeer(nil)),
			wantReason: "claim",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			var log bytes.Buffer
			c.o.Log = slog.New(slog.NewTextHandler(&log, nil))
			var decisions []grpcauthz.Decision
			c.o.OnDecision = func(_ context.Context, _ string, d grpcauthz.Decision) {
				decisions = append(decisions, d)
			}
			served := false
			_, err := c.o.UnaryServerInterceptor(loadPolicy(t, `{rules: [{}]}`))(c.ctx, nil,
				&grpc.UnaryServerInfo{FullMethod: cartAddMethod}, func(context.Context, any) (any, error) {
					served = true
					return nil, nil //nolint:nilnil // the response is not used
				})
			if served != (c.wantReason == "") || served != (err == nil) {
				t.Fatalf("served = %t with error %v, want served = %v", served, err, c.wantReason == "")
			}
			if len(decisions) != 1 || decisions[0].Allowed != served ||
				!strings.Contains(decisions[0].Reason, c.wantReason) {
				t.Errorf("decisions = %+v, want one with the reason %q", decisions, c.wantReason)
			}
			if err != nil && (status.Code(err) != codes.PermissionDenied ||
				status.Convert(err).Message() != "RBAC: access denied" ||
				!strings.Contains(log.String(), c.wantReason)) {
				t.Errorf("error = %v, log = %s, want PermissionDenied and the logged reason %q",
					err, log.String(), c.wantReason)
			}
		})
	}
}

// TestDenialLogContents verifies that the log record of a denial names the host
// and the client, and suggests Options.Identity if the certificate was not
// verified.
func TestDenialLogContents(t *testing.T) {
	var log bytes.Buffer
	before := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	defer slog.SetDefault(before)
	intercept := grpcauthz.UnaryServerInterceptor(loadPolicy(t, `{rules: [{from: [{source: {namespaces: [ops]}}]}]}`))
	unverified := tcpPeer(&tls.ConnectionState{PeerCertificates: []*x509.Certificate{{}}})
	for _, c := range []struct {
		ctx  context.Context
		want []string
	}{
		{
			incomingContext(tcpPeer(nil)),
			[]string{`request="POST /shop.Cart/Add"`, "host=shop.example:443", "address=10.0.0.1:4000"},
		},
		{incomingContext(unverified), []string{"not verified by crypto/tls: see Options.Identity"}},
	} {
		log.Reset()
		_, err := intercept(c.ctx, nil, &grpc.UnaryServerInfo{FullMethod: cartAddMethod}, nil)
		if status.Code(err) != codes.PermissionDenied {
			t.Fatal(err)
		}
		for _, want := range c.want {
			if !strings.Contains(log.String(), want) {
				t.Errorf("log = %s, want it to contain %s", log.String(), want)
			}
		}
	}
}

// TestDenialLogSuggestsIdentityOptionOnlyIfItWouldHelp verifies that the log
// record of a denied call suggests setting Options.Identity only if that would
// help.
func TestDenialLogSuggestsIdentityOptionOnlyIfItWouldHelp(t *testing.T) {
	unverified := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{}}}
	for name, c := range map[string]struct {
		o     grpcauthz.Options
		state *tls.ConnectionState
	}{
		"no TLS":         {},
		"no certificate": {state: &tls.ConnectionState{}},
		"it is set": {
			grpcauthz.Options{Identity: func(context.Context) (string, error) { return webIdentity, nil }}, unverified,
		},
	} {
		var log bytes.Buffer
		c.o.Log = slog.New(slog.NewTextHandler(&log, nil))
		_, err := c.o.UnaryServerInterceptor(loadPolicy(t, `{}`))(incomingContext(tcpPeer(c.state)), nil,
			&grpc.UnaryServerInfo{FullMethod: cartAddMethod}, nil)
		if status.Code(err) != codes.PermissionDenied || strings.Contains(log.String(), "Options.Identity") {
			t.Errorf("%s: error = %v, log = %s, want PermissionDenied without a hint about Options.Identity",
				name, err, log.String())
		}
	}
}
