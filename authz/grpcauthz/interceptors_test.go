package grpcauthz_test

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/fstest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/grpcauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

const webIdentity = "spiffe://cluster.local/ns/web/sa/front"

func loadPolicy(t *testing.T, spec string) authz.Chain {
	t.Helper()
	chain, err := policyfile.Options{
		FS: fstest.MapFS{
			"p.yaml": {
				Data: []byte("apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p, " +
					"namespace: shop}\nspec: " + spec),
			},
		},
	}.Load("p.yaml")
	testutil.NoError(t, err)
	return chain
}

// startServer starts a gRPC health service that is protected by the unary and
// stream authorization interceptors, and returns its address.
func startServer(t *testing.T, creds credentials.TransportCredentials, source grpcauthz.Source, log io.Writer) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	o := grpcauthz.Options{Log: slog.New(slog.NewTextHandler(log, nil))}
	s := grpc.NewServer(grpc.Creds(creds), grpc.UnaryInterceptor(o.UnaryServerInterceptor(source)),
		grpc.StreamInterceptor(o.StreamServerInterceptor(source)),
		grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
			return status.Error(codes.DataLoss, "passed on to another server")
		}))
	healthpb.RegisterHealthServer(s, health.NewServer())
	go func() { _ = s.Serve(listener) }()
	t.Cleanup(s.Stop)
	return listener.Addr().String()
}

func dial(t *testing.T, address string, creds credentials.TransportCredentials) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(creds))
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// TestUnaryAndStreamCallsAreAuthorized verifies that both kinds of calls are
// authorized by method, identity and metadata, and that the client does not
// learn the reason for a denial.
func TestUnaryAndStreamCallsAreAuthorized(t *testing.T) {
	ca := testpki.NewCA("test")
	chain := loadPolicy(t, `{rules: [
		{from: [{source: {namespaces: [web]}}], to: [{operation: {paths: [/grpc.health.v1.Health/Check]}}]},
		{from: [{source: {namespaces: [web]}}], to: [{operation: {paths: [/grpc.health.v1.Health/Watch]}}], when: [{key: "request.headers[x-team]", values: [ops]}]}]}`)
	var log testutil.Buffer
	at := startServer(t, credentials.NewTLS(ca.ServerConfig()), chain, &log)
	for _, c := range []struct {
		name         string
		config       *tls.Config
		team         string
		check, watch codes.Code
	}{
		{"web", ca.ClientConfig(webIdentity), "", codes.OK, codes.PermissionDenied},
		{"web of team ops", ca.ClientConfig(webIdentity), "ops", codes.OK, codes.OK},
		{
			"another namespace", ca.ClientConfig("spiffe://cluster.local/ns/x/sa/web"), "ops", codes.PermissionDenied,
			codes.PermissionDenied,
		},
		{"nobody", ca.ClientConfig(), "ops", codes.PermissionDenied, codes.PermissionDenied},
	} {
		t.Run(c.name, func(t *testing.T) {
			client := healthpb.NewHealthClient(dial(t, at, credentials.NewTLS(c.config)))
			ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(context.Background(), "x-team", c.team))
			defer cancel()
			_, err := client.Check(ctx, &healthpb.HealthCheckRequest{})
			if status.Code(err) != c.check || (err != nil && status.Convert(err).Message() != "RBAC: access denied") {
				t.Errorf("Check: %v, want %v", err, c.check)
			}
			stream, err := client.Watch(ctx, &healthpb.HealthCheckRequest{})
			if err == nil {
				_, err = stream.Recv()
			}
			if status.Code(err) != c.watch {
				t.Errorf("Watch: %v, want %v", err, c.watch)
			}
		})
	}
}

// TestDenialLogNamesClient verifies that the log record of a denial contains
// the client's identity and address.
func TestDenialLogNamesClient(t *testing.T) {
	ca := testpki.NewCA("test")
	var log testutil.Buffer
	at := startServer(t, credentials.NewTLS(ca.ServerConfig()),
		loadPolicy(t, `{rules: [{from: [{source: {namespaces: [ops]}}]}]}`), &log)
	_, err := healthpb.NewHealthClient(dial(t, at,
		credentials.NewTLS(ca.ClientConfig(webIdentity)))).Check(context.Background(), &healthpb.HealthCheckRequest{})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("Check() error = %v, want PermissionDenied", err)
	}
	for _, want := range []string{"source=" + webIdentity, "address=127.0.0.1:"} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("log = %q, want it to contain %q", log.String(), want)
		}
	}
}

// TestFailsClosedWithoutTLSOrPolicies verifies that a client without TLS is
// treated as if it could have any identity, and that a server without policies
// denies all calls.
func TestFailsClosedWithoutTLSOrPolicies(t *testing.T) {
	for _, c := range []struct {
		name   string
		source grpcauthz.Source
		want   codes.Code
		log    string
	}{
		{"no identity is asked for", loadPolicy(t, `{rules: [{to: [{operation: {methods: [POST]}}]}]}`), codes.OK, ""},
		{
			"others are excluded", loadPolicy(t, `{rules: [{from: [{source: {notNamespaces: [x]}}]}]}`),
			codes.PermissionDenied, "unknown",
		},
		{
			"others are denied", loadPolicy(t, `{action: DENY, rules: [{from: [{source: {namespaces: [x]}}]}]}`),
			codes.PermissionDenied, "unknown",
		},
		{"an empty chain", authz.Chain{}, codes.PermissionDenied, "no policies are loaded"},
		{"no source", nil, codes.PermissionDenied, "no policies are loaded"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var log testutil.Buffer
			conn := dial(t, startServer(t, insecure.NewCredentials(), c.source, &log), insecure.NewCredentials())
			_, err := healthpb.NewHealthClient(conn).Check(context.Background(), &healthpb.HealthCheckRequest{})
			if status.Code(err) != c.want || !strings.Contains(log.String(), c.log) {
				t.Errorf("%v, want %v; log %s", err, c.want, log.String())
			}
		})
	}
}

// TestAlternateMethodSpellingsAreDenied verifies that a client cannot evade a
// DENY by spelling the method differently. gRPC serves a method without a
// leading slash as if it had one, and an unknown-service handler may forward a
// name that the next server interprets as a different method.
func TestAlternateMethodSpellingsAreDenied(t *testing.T) {
	conn := dial(t, startServer(t, insecure.NewCredentials(),
		loadPolicy(t, `{action: DENY, rules: [{to: [{operation: {paths: [/grpc.health.v1.Health/Check]}}]}]}`),
		io.Discard), insecure.NewCredentials())
	for _, method := range []string{"/grpc.health.v1.Health/Check", "grpc.health.v1.Health/Check",
		"/x/../grpc.health.v1.Health/Check", "//grpc.health.v1.Health/Check",
		"/grpc.health.v1.Health%2FCheck", "/grpc.health.v1.Health/Check?x", "/grpc.health.v1.Health/Check;x"} {
		err := conn.Invoke(context.Background(), method, &healthpb.HealthCheckRequest{},
			&healthpb.HealthCheckResponse{})
		if status.Code(err) != codes.PermissionDenied && status.Code(err) != codes.Unimplemented {
			t.Errorf("Invoke(%q) = %v, want PermissionDenied or Unimplemented", method, err)
		}
	}
}
