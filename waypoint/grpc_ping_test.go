package waypoint_test

import (
	"bytes"
	"context"
	"net"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// streamMessageBytes is the size in bytes of each message that the test's gRPC
// server streams to a client.
const streamMessageBytes = 32 << 10

// TestPingsStayBelowGRPCServerLimit verifies that the proxy sends few enough
// HTTP/2 PINGs for a gRPC server with default settings. Such a server closes
// the connection if it gets too many PINGs while it is not sending data. The
// risk arises when the server has finished sending a large response, and a slow
// client is still reading it from the proxy.
func TestPingsStayBelowGRPCServerLimit(t *testing.T) {
	t.Parallel()
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		var n wrapperspb.Int64Value
		err := s.RecvMsg(&n)
		for i := int64(0); err == nil && i < n.GetValue(); i++ {
			err = s.SendMsg(wrapperspb.Bytes(make([]byte, streamMessageBytes)))
		}
		if err == nil {
			err = s.RecvMsg(&n)
		}
		if err == nil {
			err = s.SendMsg(&wrapperspb.BytesValue{})
		}
		return err
	}))
	conns := &singleConnListener{conns: make(chan net.Conn, 8)}
	go func() { _ = server.Serve(conns) }()
	checkSlowStreamSurvives(t, func(c net.Conn) { conns.conns <- c })
}

// checkSlowStreamSurvives verifies that a gRPC server does not close its
// connection while one client slowly reads a long stream and another client's
// stream is idle.
//
// The argument serve must run the gRPC server on the given connection, which
// has 15 ms of simulated latency. When the server receives the number n on a
// stream, it must reply with n messages.
func checkSlowStreamSurvives(t *testing.T, serve func(net.Conn)) {
	const messages, readSlowly = 300, 100
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.startHBONEPod(podV1IP, func(c net.Conn) { serve(newDelayedConn(c, 15*time.Millisecond)) })
	m.setEndpoints(grpcClusterName, podV1IP+":6000")
	m.startWaypoint()
	watch := func(account string, n int64) grpc.ClientStream {
		c := m.newHBONEClient(account)
		conn, err := grpc.NewClient("passthrough:///helloworld",
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
				return c.openTunnel(grpcServiceAddr)
			}),
			grpc.WithInitialWindowSize(1<<20)) // The default of grpc-java.
		testutil.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		s, err := conn.NewStream(t.Context(),
			&grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, "/hello/Watch")
		testutil.NoError(t, err)
		testutil.NoError(t, s.SendMsg(wrapperspb.Int64(n)))
		return s
	}
	idle := watch("other", 1)
	testutil.NoError(t, idle.RecvMsg(&wrapperspb.BytesValue{}))
	slow := watch("sleep", messages)
	for i := range messages {
		if i >= messages-readSlowly {
			// The client's pace is the subject of this test.
			time.Sleep(50 * time.Millisecond)
		}
		if err := slow.RecvMsg(&wrapperspb.BytesValue{}); err != nil {
			t.Fatalf("RecvMsg() failed after %d of %d messages: %v", i, messages, err)
		}
	}
	for name, s := range map[string]grpc.ClientStream{"idle": idle, "slow": slow} {
		_ = s.SendMsg(wrapperspb.Int64(1)) // RecvMsg returns the error.
		if err := s.RecvMsg(&wrapperspb.BytesValue{}); err != nil {
			t.Errorf("the %s stream has ended: %v", name, err)
		}
	}
}

// A delayedConn is a net.Conn that delays each write, to simulate network
// latency.
type delayedConn struct {
	net.Conn
	delay         time.Duration
	delayedWrites chan func() (more bool)
}

func newDelayedConn(c net.Conn, delay time.Duration) net.Conn {
	d := &delayedConn{c, delay, make(chan func() bool, 4096)}
	go func() {
		for more := true; more; {
			more = (<-d.delayedWrites)()
		}
	}()
	return d
}

func (d *delayedConn) Write(p []byte) (int, error) {
	b, due := bytes.Clone(p), time.Now().Add(d.delay)
	d.delayedWrites <- func() bool {
		time.Sleep(time.Until(due))
		_, _ = d.Conn.Write(b)
		return true
	}
	return len(p), nil
}

func (d *delayedConn) Close() error {
	d.delayedWrites <- func() bool {
		_ = d.Conn.Close()
		return false
	}
	return nil
}
