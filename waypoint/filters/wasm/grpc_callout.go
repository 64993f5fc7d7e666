package wasm

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"sync/atomic"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// A grpcCallState is the state of a plugin's gRPC call in flight. The instance
// tracks the call until it ends or the plugin cancels it. After that, no more
// events are delivered for the call.
type grpcCallState struct {
	cancel            context.CancelFunc
	sendQueue         chan grpcSendItem // nil for a unary call
	unsentBytes       atomic.Int64
	unsentReservation *filter.MemoryReservation // reserves unsentBytes
}

// A grpcSendItem is a message that a plugin sends on a gRPC stream, the end of
// the stream, or both.
type grpcSendItem struct {
	message   proto.Message // nil if the item only ends the stream
	sizeBytes int64
	endStream bool
}

// These constants limit the messages that are queued on a gRPC stream because
// the service has not accepted them yet.
const (
	maxUnsentMessages = 1000
	maxUnsentBytes    = 4 << 20
)

// wrapSerializedMessage wraps the serialized message b so that it can be sent
// unchanged. All its fields are parsed as unknown fields, which protobuf
// preserves.
func wrapSerializedMessage(b []byte) (proto.Message, error) {
	m := &emptypb.Empty{}
	return m, proto.Unmarshal(b, m)
}

// receiveRawGRPCMessage receives one message from a gRPC service through the
// given callback, and returns its serialized bytes.
func receiveRawGRPCMessage(read func(proto.Message) error) ([]byte, error) {
	m := &emptypb.Empty{}
	err := read(m)
	return m.ProtoReflect().GetUnknown(), err
}

// parseGRPCTarget returns the service and the method of a plugin's gRPC call
// from the host function's arguments. The plugin passes the service as a
// serialized GrpcService or as a cluster name.
func parseGRPCTarget(in *moduleInstance, a []uint64) (to *rpc.GRPCService, method string, _ abiStatus) {
	service := in.readBytes(a[0], a[1])
	g := &corev3.GrpcService{}
	if proto.Unmarshal(service, g) != nil || g.GetTargetSpecifier() == nil {
		g = &corev3.GrpcService{
			TargetSpecifier: &corev3.GrpcService_EnvoyGrpc_{
				EnvoyGrpc: &corev3.GrpcService_EnvoyGrpc{ClusterName: string(service)},
			},
		}
	}
	to, err := rpc.NewService(g)
	clusters := in.plugin.host.Clusters
	if err != nil || to.DirectTarget != nil || clusters == nil || clusters.Get(to.Cluster) == nil {
		return nil, "", statusParseFailure
	}
	metadata, ok := decodeHeaderPairs(in.readBytes(a[6], a[7]))
	if !ok {
		return nil, "", statusBadArgument
	}
	var lines []string
	for _, m := range metadata {
		lines = callout.AppendHeader(lines, m[0], m[1])
	}
	return to.WithInitialMetadata(lines),
		"/" + string(in.readBytes(a[2], a[3])) + "/" + string(in.readBytes(a[4], a[5])), statusOK
}

// grpcCall implements proxy_grpc_call, which makes a unary gRPC call.
func grpcCall(in *moduleInstance, a []uint64) abiStatus {
	service, method, got := parseGRPCTarget(in, a)
	if got != statusOK {
		return got
	}
	req, err := wrapSerializedMessage(in.readBytes(a[8], a[9]))
	if err != nil {
		return statusBadArgument
	}
	return in.startCallout(&grpcCallState{}, callTimeout(a[10]), 2*proto.Size(req), a[11],
		func(ctx context.Context, token uint64) {
			body, err := receiveRawGRPCMessage(func(out proto.Message) error {
				return service.Call(ctx, in.plugin.host.Clusters, method, req, out, nil)
			})
			if err != nil {
				in.deliverGRPCClose(token, finalGRPCResult(ctx, err))
				return
			}
			in.deliverGRPCEvent(token, true,
				&calloutResult{responseHead: &message.Head{Status: http.StatusOK}, body: body},
				onGRPCReceive, uint64(len(body)))
		})
}

// finalGRPCResult returns the final status of a gRPC call that ended with err.
func finalGRPCResult(ctx context.Context, err error) *calloutResult {
	var status *rpc.StatusError
	switch {
	case err == io.EOF:
		return &calloutResult{}
	case errors.As(err, &status):
		// gRPC status codes are small.
		return &calloutResult{status: uint32(status.Code), statusMessage: status.Message}
	case ctx.Err() != nil:
		return &calloutResult{status: 4, statusMessage: err.Error()}
	}
	return &calloutResult{status: 14, statusMessage: err.Error()}
}

// openGRPCStream implements proxy_grpc_stream, which opens a gRPC stream.
func openGRPCStream(in *moduleInstance, a []uint64) abiStatus {
	service, method, got := parseGRPCTarget(in, a)
	if got != statusOK {
		return got
	}
	cs := &grpcCallState{
		sendQueue:         make(chan grpcSendItem, maxUnsentMessages),
		unsentReservation: filter.NewReservation(in.plugin.host.Budget),
	}
	return in.startCallout(cs, 0, 0, a[8], func(ctx context.Context, token uint64) {
		in.runGRPCStream(ctx, service, method, token, cs)
	})
}

// runGRPCStream opens a gRPC stream and sends the messages that the plugin
// queues in cs, until the stream ends.
func (in *moduleInstance) runGRPCStream(
	ctx context.Context, service *rpc.GRPCService, method string, token uint64, cs *grpcCallState,
) {
	defer cs.unsentReservation.Close()
	stream, err := service.Open(ctx, in.plugin.host.Clusters, method, nil, nil)
	if err != nil {
		in.deliverGRPCClose(token, finalGRPCResult(ctx, err))
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		in.receiveGRPCStream(ctx, stream, token)
	}()
	defer stream.Close()
	// Cancel before closing, so that the end of the stream does not count as a
	// failure of its endpoint.
	defer cs.cancel()
	for {
		select {
		case <-done:
			return
		case s := <-cs.sendQueue:
			if s.message != nil {
				_ = stream.Send(s.message) // receiveGRPCStream reports errors
				cs.unsentBytes.Add(-s.sizeBytes)
				cs.unsentReservation.Grow(-int(s.sizeBytes))
			}
			if s.endStream {
				_ = stream.CloseSend() // receiveGRPCStream reports errors
			}
		}
	}
}

// receiveGRPCStream delivers the metadata, the messages and the final status of
// the gRPC stream s to the plugin.
func (in *moduleInstance) receiveGRPCStream(ctx context.Context, s *rpc.Stream, token uint64) {
	head, err := s.WaitForResponseHeaders()
	if err == nil {
		in.deliverGRPCEvent(token, false, &calloutResult{responseHead: head}, onGRPCInitialMetadata, countHeaders(head))
	}
	for err == nil {
		var body []byte
		if body, err = receiveRawGRPCMessage(s.Receive); err == nil {
			in.deliverGRPCEvent(token, false, &calloutResult{body: body}, onGRPCReceive, uint64(len(body)))
		}
	}
	end := finalGRPCResult(ctx, err)
	end.trailers = cmp.Or(s.Trailer(), &header.Fields{}) // a rejected or reset stream has none
	in.deliverGRPCEvent(token, false, end, onGRPCTrailingMetadata,
		uint64(end.trailers.Len()))
	in.deliverGRPCClose(token, end)
}

// deliverGRPCEvent calls the Wasm plugin's callback e, such as
// proxy_on_grpc_receive, for a gRPC call that the plugin started. token is the
// call's ID, and n is passed as the callback's last argument. Nothing is
// delivered if the plugin has canceled the call. If last is true, this is the
// call's final event, and the call is forgotten.
func (in *moduleInstance) deliverGRPCEvent(token uint64, last bool, a *calloutResult, e pluginCallback, n uint64) {
	in.invokeRootCallback(func() bool {
		cs := in.grpcCalls[token]
		if last {
			delete(in.grpcCalls, token)
		}
		return cs != nil
	}, a, e, rootContextID, token, n)
}

func (in *moduleInstance) deliverGRPCClose(token uint64, a *calloutResult) {
	in.deliverGRPCEvent(token, true, a, onGRPCClose, uint64(a.status))
}

// enqueueSend queues a message or the end of the stream. It fails the current
// request if the queue is over its limits.
func (cs *grpcCallState) enqueueSend(in *moduleInstance, s grpcSendItem) abiStatus {
	// Only the plugin adds to the queue, so it cannot fill up after this check.
	if len(cs.sendQueue) == cap(cs.sendQueue) || cs.unsentBytes.Load()+s.sizeBytes > maxUnsentBytes ||
		!cs.unsentReservation.Grow(int(s.sizeBytes)) {
		return in.failOverLimit("unsent gRPC messages")
	}
	cs.unsentBytes.Add(s.sizeBytes)
	cs.sendQueue <- s
	return statusOK
}

func grpcSend(in *moduleInstance, a []uint64) abiStatus {
	b := in.readBytes(a[1], a[2])
	cs := in.grpcCalls[a[0]]
	switch {
	case cs == nil:
		return statusNotFound
	case cs.sendQueue == nil:
		return statusBadArgument
	}
	m, err := wrapSerializedMessage(b)
	if err != nil {
		return statusBadArgument
	}
	return cs.enqueueSend(in, grpcSendItem{message: m, sizeBytes: int64(len(b)), endStream: a[3] != 0})
}

func grpcClose(in *moduleInstance, a []uint64) abiStatus {
	if cs := in.grpcCalls[a[0]]; cs != nil && cs.sendQueue != nil {
		return cs.enqueueSend(in, grpcSendItem{endStream: true})
	}
	return grpcCancel(in, a)
}

func grpcCancel(in *moduleInstance, a []uint64) abiStatus {
	token := a[0]
	cs := in.grpcCalls[token]
	if cs == nil {
		return statusNotFound
	}
	delete(in.grpcCalls, token)
	cs.cancel()
	return statusOK
}
