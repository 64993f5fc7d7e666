package grpcauthz_test

import (
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/authz/grpcauthz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestPortWarning verifies that a server logs one warning if a rule lists only
// other ports than its own, unless it sets Options.Port.
func TestPortWarning(t *testing.T) {
	for _, c := range []struct {
		name         string
		option       uint16
		listsOwnPort bool
		calls        []string
		wantCode     codes.Code
		wantWarnings int
	}{
		{"unary calls", 0, false, []string{"unary", "unary"}, codes.OK, 1},
		{"streams", 0, false, []string{"stream", "stream"}, codes.OK, 1},
		{"both interceptors", 0, false, []string{"unary", "stream"}, codes.OK, 1},
		{"the option names the listed port", 80, false, []string{"unary", "stream"}, codes.PermissionDenied, 0},
		{"the option names another port", 81, false, []string{"unary", "stream"}, codes.OK, 0},
		{"the rule lists the server's port", 0, true, []string{"unary", "stream"}, codes.PermissionDenied, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			testutil.NoError(t, err)
			listed := 80
			if c.listsOwnPort {
				listed = listener.Addr().(*net.TCPAddr).Port
			}
			policies := loadPolicy(t, fmt.Sprintf(`{action: DENY, rules: [{to: [{operation: {ports: ["%d"]}}]}]}`, listed))
			var log testutil.Buffer
			o := grpcauthz.Options{Port: c.option, Log: slog.New(slog.NewTextHandler(&log, nil))}
			s := grpc.NewServer(grpc.UnaryInterceptor(o.UnaryServerInterceptor(policies)),
				grpc.StreamInterceptor(o.StreamServerInterceptor(policies)))
			healthpb.RegisterHealthServer(s, health.NewServer())
			go func() { _ = s.Serve(listener) }()
			defer s.Stop()

			client := healthpb.NewHealthClient(dial(t, listener.Addr().String(), insecure.NewCredentials()))
			for _, kind := range c.calls {
				if kind == "unary" {
					_, err = client.Check(t.Context(), &healthpb.HealthCheckRequest{})
				} else {
					_, err = testutil.Must(client.Watch(t.Context(), &healthpb.HealthCheckRequest{})).Recv()
				}
				if status.Code(err) != c.wantCode {
					t.Errorf("%s call: error = %v, want %v", kind, err, c.wantCode)
				}
			}
			if got := strings.Count(log.String(), "set Options.Port"); got != c.wantWarnings {
				t.Errorf("logged %d warnings, want %d:\n%s", got, c.wantWarnings, log.String())
			}
		})
	}
}
