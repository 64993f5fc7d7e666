package controlplane

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/test/bufconn"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestIdleStreamSurvivesKeepalivePings verifies that the server keeps an idle
// stream open for a client that sends pings as often as the waypoint does.
func TestIdleStreamSurvivesKeepalivePings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		listener, server, state := bufconn.Listen(1<<16), newGRPCServer(insecure.NewCredentials()), health.NewServer()
		healthv1.RegisterHealthServer(server, state)
		go func() { _ = server.Serve(listener) }() // returns after Stop
		defer server.Stop()

		conn, err := grpc.NewClient("passthrough:///istiod", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 30 * time.Second}),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
				return listener.DialContext(ctx)
			}))
		testutil.NoError(t, err)
		defer func() { _ = conn.Close() }()
		stream, err := healthv1.NewHealthClient(conn).Watch(t.Context(), &healthv1.HealthCheckRequest{})
		testutil.NoError(t, err)
		_, err = stream.Recv()
		testutil.NoError(t, err)

		time.Sleep(time.Hour)
		state.Shutdown()
		if update, err := stream.Recv(); update.GetStatus() != healthv1.HealthCheckResponse_NOT_SERVING {
			t.Errorf("after an idle hour, Recv = %v, %v; want an update", update, err)
		}
	})
}
