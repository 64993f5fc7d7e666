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

	"github.com/gowaypoint/gowaypoint/waypoint/filter/consult"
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
		lines = consult.AppendLine(lines, m[0], m[1])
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
	ctx, cancel := context.WithCancel(context.Background())
	d := &dialogue{cancel: cancel}
	token, got := in.start(ctx, a[10], a[11], func(ctx context.Context) *answer {
		out := &emptypb.Empty{}
		if err := service.Call(ctx, in.p.h.Clusters, method, question, out, nil); err != nil {
			return ended(ctx, err)
		}
		body, err := proto.Marshal(out)
		if err != nil {
			return &answer{status: 13, text: err.Error()}
		}
		return &answer{head: &message.Head{Status: http.StatusOK}, body: body}
	}, func(token uint64, got *answer) error {
		cancel()
		if !in.knows(uint32(token), d) { //nolint:gosec // it is one
			return nil
		}
		delete(in.dialogues, uint32(token)) //nolint:gosec // likewise
		if got.head == nil {
			_, err := in.run(nil, onGRPCClose, rootID, token, uint64(got.status))
			return err
		}
		_, err := in.run(nil, onGRPCReceive, rootID, token, uint64(len(got.body)))
		return err
	})
	if got != statusOK {
		cancel()
		return got
	}
	in.dialogues[token] = d
	return statusOK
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
	token, got := in.number(a[8])
	if got != statusOK {
		return got
	}
	ctx, cancel := context.WithCancel(context.Background())
	d := &dialogue{cancel: cancel, out: make(chan said, maxSaid)}
	in.dialogues[token] = d
	go in.converse(ctx, service, method, token, d)
	return statusOK
}

// converse sends what the plugin says on a stream, until that ends.
func (in *instance) converse(ctx context.Context, service *rpc.Service, method string, token uint32, d *dialogue) {
	defer in.p.underway.Add(-1)
	defer d.cancel()
	stream, err := service.Open(ctx, in.p.h.Clusters, method, nil, nil)
	if err != nil {
		in.hear(token, d, onGRPCClose, ended(ctx, err))
		return
	}
	over := make(chan struct{})
	go func() {
		defer close(over)
		in.listen(ctx, stream, token, d)
	}()
	defer func() { d.cancel(); <-over; stream.Close() }()
	for {
		select {
		case <-over:
			return
		case s := <-d.out:
			if s.message != nil {
				_ = stream.Send(s.message) // what goes wrong shows to listen
				d.unsent.Add(-s.length)
			}
			if s.last {
				_ = stream.CloseSend() // likewise
			}
		}
	}
}

// listen tells the plugin what comes on a stream.
func (in *instance) listen(ctx context.Context, s *rpc.Stream, token uint32, d *dialogue) {
	head, err := s.Head()
	if err == nil {
		in.hear(token, d, onGRPCInitialMetadata, &answer{head: head})
	}
	for err == nil {
		m := &emptypb.Empty{}
		var b []byte
		if err = s.Receive(m); err == nil {
			b, err = proto.Marshal(m)
		}
		if err == nil {
			in.hear(token, d, onGRPCReceive, &answer{body: b})
		}
	}
	end := ended(ctx, err)
	end.trailers = cmp.Or(s.Trailer(), &header.Fields{}) // a stream that is refused or cut off has none
	in.hear(token, d, onGRPCTrailingMetadata, end)
	in.hear(token, d, onGRPCClose, end)
}

// knows tells whether the plugin wants to hear of a call. The caller is inside.
func (in *instance) knows(token uint32, d *dialogue) bool { return in.dialogues[token] == d }

// hear tells the plugin of something on a stream. The last that it hears is its end.
func (in *instance) hear(token uint32, d *dialogue, e event, a *answer) {
	in.tell(func() error {
		if !in.knows(token, d) {
			return nil
		}
		n := uint64(len(a.body))
		switch e {
		case onGRPCInitialMetadata:
			n = lines0(a.head)
		case onGRPCTrailingMetadata:
			n = uint64(a.trailers.Len()) //nolint:gosec // never negative
		case onGRPCClose:
			n = uint64(a.status)
			delete(in.dialogues, token)
		}
		in.answer = a
		defer func() { in.answer = nil }()
		_, err := in.run(nil, e, rootID, uint64(token), n)
		return err
	})
}

// say is proxy_grpc_send, or with nothing to send proxy_grpc_close.
func (d *dialogue) say(s said) result {
	if d.unsent.Add(s.length) > maxUnsent {
		d.unsent.Add(-s.length)
		return statusInternalFailure
	}
	select {
	case d.out <- s:
		return statusOK
	default:
		d.unsent.Add(-s.length)
		return statusInternalFailure
	}
}

func grpcSend(in *instance, a []uint64) result {
	b := in.bytes(a[1], a[2])
	d := in.dialogues[uint32(a[0])] //nolint:gosec // the upper half means nothing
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
	return d.say(said{message: m, length: int64(len(b)), last: a[3] != 0})
}

func grpcClose(in *instance, a []uint64) result {
	if d := in.dialogues[uint32(a[0])]; d != nil && d.out != nil { //nolint:gosec // likewise
		return d.say(said{last: true})
	}
	return grpcCancel(in, a)
}

func grpcCancel(in *instance, a []uint64) result {
	token := uint32(a[0]) //nolint:gosec // likewise
	d := in.dialogues[token]
	if d == nil {
		return statusNotFound
	}
	delete(in.dialogues, token)
	d.cancel()
	return statusOK
}

// trailersOf are those of an answer that has some.
func (a *answer) trailersOf() *header.Fields {
	if a == nil {
		return nil
	}
	return a.trailers
}
