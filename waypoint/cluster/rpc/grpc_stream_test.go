package rpc

import (
	"errors"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
)

// TestStreamBlamesLargeMessage verifies that a call that fails after a message
// above gRPC's usual limit does not count as a failure of the service, whichever
// message it was. A client could otherwise make a filter fail open.
func TestStreamBlamesLargeMessage(t *testing.T) {
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		for range 2 {
			if err := s.RecvMsg(&wrapperspb.BytesValue{}); err != nil {
				return err
			}
		}
		return status.Error(codes.Internal, "the service has failed")
	}))
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()
	clusters := newClusterManager(t, listener.Addr().String(), cluster.Options{})

	small := wrapperspb.Bytes([]byte("a"))
	large := wrapperspb.Bytes(make([]byte, maxMessageSize))
	for _, c := range []struct {
		name           string
		first, second  *wrapperspb.BytesValue
		wantUnsendable bool
	}{
		{"small messages", small, small, false},
		{"large first message", large, small, true},
		{"large second message", small, large, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			service := &GRPCService{Cluster: "service", Authority: "service"}
			stream, err := service.Open(t.Context(), clusters, "/a.B/C", c.first, nil)
			if err == nil {
				defer stream.Close()
				err = stream.Send(c.second)
			}
			if err == nil {
				err = stream.Receive(&wrapperspb.BytesValue{})
			}
			if err == nil || errors.Is(err, ErrUnsendable) != c.wantUnsendable {
				t.Errorf("error = %v, want one that wraps ErrUnsendable = %v", err, c.wantUnsendable)
			}
		})
	}
}
