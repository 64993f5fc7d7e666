package grpcauthz_test

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/authz/grpcauthz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMissingOptionDeniesAndIsReportedOnce(t *testing.T) {
	noToken := func(context.Context) (map[string]any, error) { return nil, nil }
	for _, c := range []struct {
		rule, option string
		complete     grpcauthz.Options
	}{
		{`to: [{operation: {ports: ["81"]}}]`, "Options.Port", grpcauthz.Options{Port: 80}},
		{`from: [{source: {requestPrincipals: [a/guest]}}]`, "Options.Claims", grpcauthz.Options{Claims: noToken}},
		{
			`from: [{source: {remoteIpBlocks: [203.0.113.0/24]}}]`, "Options.TrustedProxies",
			grpcauthz.Options{TrustedProxies: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}},
		},
	} {
		policies := loadPolicy(t, `{targetRefs: [{kind: Service, group: "", name: cart}], action: DENY, rules: [{`+c.rule+`}]}`)
		for want, o := range map[codes.Code]grpcauthz.Options{codes.PermissionDenied: {}, codes.OK: c.complete} {
			var log testutil.Buffer
			o.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
			s := grpc.NewServer(
				grpc.UnaryInterceptor(o.UnaryServerInterceptor(policies)),
				grpc.StreamInterceptor(o.StreamServerInterceptor(policies)),
			)
			atStart := log.String()
			healthpb.RegisterHealthServer(s, health.NewServer())
			listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
			go func() { _ = s.Serve(listener) }()
			t.Cleanup(s.Stop)

			client := healthpb.NewHealthClient(dial(t, listener.Addr().String(), insecure.NewCredentials()))
			ctx := metadata.AppendToOutgoingContext(t.Context(), "x-forwarded-for", "198.51.100.1")
			if _, err := client.Check(ctx, &healthpb.HealthCheckRequest{}); status.Code(err) != want {
				t.Errorf("%s: error = %v, want %v", c.rule, err, want)
			}
			isReported := strings.Count(atStart, c.option) == 1
			if isReported != (want != codes.OK) || log.String() != atStart {
				t.Errorf("%s, for %v: the log has %q at the start and then %q", c.rule, want, atStart, log.String())
			}
		}
	}
}
