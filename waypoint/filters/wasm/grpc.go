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

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// dialogue is a gRPC call of a plugin's that is under way. The instance knows it until it ends, or the plugin takes it back: then nothing more is told of it.
type dialogue struct {
	cancel context.CancelFunc
	out    chan said // of a stream; nil: the only message has been sent
	unsent atomic.Int64
	memory *filter.Reservation // for unsent
}

// said is what a plugin sends on a stream: a message, the end, or both.
type said struct {
	message proto.Message // nil: none
	length  int64
	last    bool
}

// What a stream may hold of messages that the service does not take yet.
const (
	maxSaid   = 1000
	maxUnsent = 4 << 20
)

// raw is a message as it came. It is passed on as it is: to us its fields are unknown, and these are kept.
func raw(b []byte) (proto.Message, error) {
	m := &emptypb.Empty{}
	return m, proto.Unmarshal(b, m)
}

// receive is the reverse: the bytes of the message that read gets from the service.
func receive(read func(proto.Message) error) ([]byte, error) {
	m := &emptypb.Empty{}
	err := read(m)
	return m.ProtoReflect().GetUnknown(), err
}

// target reads whom a plugin calls, and how: the service is a GrpcService, or the name of a cluster.
func target(in *instance, a []uint64) (to *rpc.Service, method string, _ result) {
	service := in.bytes(a[0], a[1])
	g := &corev3.GrpcService{}
	if proto.Unmarshal(service, g) != nil || g.GetTargetSpecifier() == nil {
		g = &corev3.GrpcService{TargetSpecifier: &corev3.GrpcService_EnvoyGrpc_{EnvoyGrpc: &corev3.GrpcService_EnvoyGrpc{ClusterName: string(service)}}}
	}
	to, err := rpc.NewService(g)
	if clusters := in.p.h.Clusters; err != nil || to.Direct != nil || clusters == nil || clusters.Get(to.Cluster) == nil {
		return nil, "", statusParseFailure
	}
	metadata, ok := readPairs(in.bytes(a[6], a[7]))
	if !ok {
		return nil, "", statusBadArgument
	}
	var lines []string
	for _, m := range metadata {
		lines = callout.AppendLine(lines, m[0], m[1])
	}
	return to.With(lines), "/" + string(in.bytes(a[2], a[3])) + "/" + string(in.bytes(a[4], a[5])), statusOK
}

// grpcCall is proxy_grpc_call, with one message and one answer.
func grpcCall(in *instance, a []uint64) result {
	service, method, got := target(in, a)
	if got != statusOK {
		return got
	}
	question, err := raw(in.bytes(a[8], a[9]))
	if err != nil {
		return statusBadArgument
	}
	return in.start(&dialogue{}, limitOf(a[10]), 2*proto.Size(question), a[11], func(ctx context.Context, token uint64) {
		body, err := receive(func(out proto.Message) error { return service.Call(ctx, in.p.h.Clusters, method, question, out, nil) })
		if err != nil {
			in.hearEnd(token, ended(ctx, err))
			return
		}
		in.hear(token, true, &answer{head: &message.Head{Status: http.StatusOK}, body: body}, onGRPCReceive, uint64(len(body)))
	})
}

// ended is how a call has ended that brings nothing more.
func ended(ctx context.Context, err error) *answer {
	var status *rpc.StatusError
	switch {
	case err == io.EOF:
		return &answer{}
	case errors.As(err, &status):
		return &answer{status: uint32(status.Code), text: status.Message} //nolint:gosec // a few
	case ctx.Err() != nil:
		return &answer{status: 4, text: err.Error()}
	}
	return &answer{status: 14, text: err.Error()}
}

// grpcStream is proxy_grpc_stream.
func grpcStream(in *instance, a []uint64) result {
	service, method, got := target(in, a)
	if got != statusOK {
		return got
	}
	d := &dialogue{out: make(chan said, maxSaid), memory: filter.NewReservation(in.p.h.Budget)}
	return in.start(d, 0, 0, a[8], func(ctx context.Context, token uint64) { in.converse(ctx, service, method, token, d) })
}

// converse sends what the plugin says on a stream, until that ends.
func (in *instance) converse(ctx context.Context, service *rpc.Service, method string, token uint64, d *dialogue) {
	defer d.memory.Close()
	stream, err := service.Open(ctx, in.p.h.Clusters, method, nil, nil)
	if err != nil {
		in.hearEnd(token, ended(ctx, err))
		return
	}
	over := make(chan struct{})
	go func() {
		defer close(over)
		in.listen(ctx, stream, token)
	}()
	defer stream.Close()
	defer d.cancel() // first, so that the end of a stream does not count against its endpoint
	for {
		select {
		case <-over:
			return
		case s := <-d.out:
			if s.message != nil {
				_ = stream.Send(s.message) // what goes wrong shows to listen
				d.unsent.Add(-s.length)
				d.memory.Grow(-int(s.length))
			}
			if s.last {
				_ = stream.CloseSend() // likewise
			}
		}
	}
}

// listen tells the plugin what comes on a stream.
func (in *instance) listen(ctx context.Context, s *rpc.Stream, token uint64) {
	head, err := s.Head()
	if err == nil {
		in.hear(token, false, &answer{head: head}, onGRPCInitialMetadata, lines0(head))
	}
	for err == nil {
		var body []byte
		if body, err = receive(s.Receive); err == nil {
			in.hear(token, false, &answer{body: body}, onGRPCReceive, uint64(len(body)))
		}
	}
	end := ended(ctx, err)
	end.trailers = cmp.Or(s.Trailer(), &header.Fields{})                           // a stream that is refused or cut off has none
	in.hear(token, false, end, onGRPCTrailingMetadata, uint64(end.trailers.Len())) //nolint:gosec // never negative
	in.hearEnd(token, end)
}

// hear tells the plugin of something in a call that it has not taken back, with the number that goes with the event. last: it hears no more of it.
func (in *instance) hear(token uint64, last bool, a *answer, e event, n uint64) {
	in.tell(func() bool {
		d := in.dialogues[token]
		if last {
			delete(in.dialogues, token)
		}
		return d != nil
	}, a, e, rootID, token, n)
}

func (in *instance) hearEnd(token uint64, a *answer) {
	in.hear(token, true, a, onGRPCClose, uint64(a.status))
}

// say queues a message or the end of the stream.
func (d *dialogue) say(in *instance, s said) result {
	// Only the plugin adds to the queue, so it cannot fill up after this check.
	if len(d.out) == cap(d.out) || d.unsent.Load()+s.length > maxUnsent || !d.memory.Grow(int(s.length)) {
		return in.exceeded("unsent gRPC messages")
	}
	d.unsent.Add(s.length)
	d.out <- s
	return statusOK
}

func grpcSend(in *instance, a []uint64) result {
	b := in.bytes(a[1], a[2])
	d := in.dialogues[a[0]]
	switch {
	case d == nil:
		return statusNotFound
	case d.out == nil:
		return statusBadArgument
	}
	m, err := raw(b)
	if err != nil {
		return statusBadArgument
	}
	return d.say(in, said{message: m, length: int64(len(b)), last: a[3] != 0})
}

func grpcClose(in *instance, a []uint64) result {
	if d := in.dialogues[a[0]]; d != nil && d.out != nil {
		return d.say(in, said{last: true})
	}
	return grpcCancel(in, a)
}

func grpcCancel(in *instance, a []uint64) result {
	token := a[0]
	d := in.dialogues[token]
	if d == nil {
		return statusNotFound
	}
	delete(in.dialogues, token)
	d.cancel()
	return statusOK
}
