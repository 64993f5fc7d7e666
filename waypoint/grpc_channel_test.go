package waypoint_test

import (
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/emptypb"
)

// TestGRPCChannelHoldsManyCalls verifies that a real gRPC channel, which queues
// calls beyond the proxy's stream limit, can hold 1,000 calls and make another.
// The channel must then survive the cancellation of all of them.
func TestGRPCChannelHoldsManyCalls(t *testing.T) {
	t.Parallel()
	const watches = 1000
	var waiting, tunnels atomic.Int32
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		if method, _ := grpc.MethodFromServerStream(s); method == "/hello/Watch" {
			waiting.Add(1)
			defer waiting.Add(-1)
			<-s.Context().Done()
			return nil
		}
		for s.RecvMsg(&emptypb.Empty{}) == nil {
			if err := s.SendMsg(&emptypb.Empty{}); err != nil {
				return err
			}
		}
		return nil
	}))
	conns := &singleConnListener{conns: make(chan net.Conn, 64)}
	go func() { _ = server.Serve(conns) }()
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.startHBONEPod(podV1IP, func(c net.Conn) { conns.conns <- c })
	m.setEndpoints(grpcClusterName, podV1IP+":6000")
	m.startWaypoint()
	client := m.newHBONEClient("sleep")
	channel, err := grpc.NewClient("passthrough:///helloworld",
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			tunnels.Add(1)
			return client.openTunnel(grpcServiceAddr)
		}))
	testutil.NoError(t, err)
	defer func() { _ = channel.Close() }()
	ctx, stop := context.WithTimeout(t.Context(), 2*testutil.WaitLimit)
	defer stop()
	both := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	healthy, err := channel.NewStream(ctx, both, "/hello/Echo")
	testutil.NoError(t, err)

	watchCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	for i := range watches {
		if _, err := channel.NewStream(watchCtx, both, "/hello/Watch"); err != nil {
			t.Fatalf("watch %d did not start: %v", i, err)
		}
	}
	testutil.WaitFor(t, "all watches to arrive", func() bool { return waiting.Load() == watches })
	testutil.NoError(t, channel.Invoke(ctx, "/hello/Echo", &emptypb.Empty{}, &emptypb.Empty{}))

	cancel()
	testutil.WaitFor(t, "all watches to end", func() bool { return waiting.Load() == 0 })
	_ = healthy.SendMsg(&emptypb.Empty{}) // RecvMsg returns the error.
	if err := healthy.RecvMsg(&emptypb.Empty{}); err != nil {
		t.Errorf("the healthy stream has ended: %v", err)
	}
	if n := tunnels.Load(); n != 1 {
		t.Errorf("the channel opened %d connections, want 1", n)
	}
}

// TestRapidResetIsLogged verifies that the log names the client whose connection
// the proxy closed.
func TestRapidResetIsLogged(t *testing.T) {
	t.Parallel()
	var log testutil.Buffer
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.logger = slog.New(slog.NewTextHandler(&log, nil))
	m.startWaypoint()
	tunnel, err := m.newHBONEClient("sleep").openTunnel(grpcServiceAddr)
	testutil.NoError(t, err)
	go func() { _, _ = io.Copy(io.Discard, tunnel) }()
	var frames strings.Builder
	frames.WriteString(http2.ClientPreface)
	framer := http2.NewFramer(&frames, nil)
	testutil.NoError(t, framer.WriteSettings())
	// POST http://a/, in HPACK.
	request := []byte{0x83, 0x86, 0x84, 0x01, 0x01, 'a'}
	for id := uint32(1); id < 20_000; id += 2 {
		frame := http2.HeadersFrameParam{StreamID: id, BlockFragment: request, EndHeaders: true}
		testutil.NoError(t, framer.WriteHeaders(frame))
		testutil.NoError(t, framer.WriteRSTStream(id, http2.ErrCodeCancel))
	}
	_, _ = io.WriteString(tunnel, frames.String()) // the proxy may close the tunnel first
	_ = tunnel.Close()
	testutil.WaitFor(t, "the log line", func() bool {
		return strings.Contains(log.String(), `exceeded a flood protection limit" reason="too many `)
	})
	if want := "client=spiffe://cluster.local/ns/default/sa/sleep"; !strings.Contains(log.String(), want) {
		t.Errorf("log = %s, want %s", log.String(), want)
	}
}
