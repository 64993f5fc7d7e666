package waypoint_test

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"testing"
	"weak"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// TestStoppedServerIsCollected verifies that no cleanup keeps a server alive through the
// object that it waits for, such as a tracer.
func TestStoppedServerIsCollected(t *testing.T) {
	zipkin := testutil.Must(anypb.New(&tracev3.ZipkinConfig{
		CollectorCluster:         "zipkin",
		CollectorEndpoint:        "/api/v2/spans",
		CollectorEndpointVersion: tracev3.ZipkinConfig_HTTP_JSON,
	}))
	for name, tracer := range map[string]*tracev3.Tracing_Http{
		"without a collector": nil,
		"with a collector":    {Name: "zipkin", ConfigType: &tracev3.Tracing_Http_TypedConfig{TypedConfig: zipkin}},
	} {
		t.Run(name, func(t *testing.T) {
			server := runAndStop(t, waypoint.Config{
				Node:       &corev3.Node{Id: "waypoint"},
				Logger:     slog.New(slog.DiscardHandler),
				XDS:        xdsclient.Config{Target: newSampleMesh(t).ads.Address(), Plaintext: true},
				Listen:     func(netip.AddrPort) (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") },
				Collectors: bootstrap.Collectors{Tracer: tracer},
			})
			testutil.WaitFor(t, "the server's collection", func() bool {
				runtime.GC()
				return server.Value() == nil
			})
		})
	}
}

// runAndStop runs a server until it has listeners.
func runAndStop(t *testing.T, config waypoint.Config) weak.Pointer[waypoint.Server] {
	server := testutil.Must(waypoint.New(config))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	exited := make(chan error, 1)
	go func() { exited <- server.Run(ctx) }()
	testutil.WaitFor(t, "listeners", func() bool { return len(server.CompiledConfig().Listeners) > 0 })

	server.StartDrain(true)
	stop()
	testutil.NoError(t, <-exited)
	return weak.Make(server)
}
