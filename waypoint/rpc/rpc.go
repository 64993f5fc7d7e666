// Package rpc makes calls over the clusters of the configuration: gRPC, with one message and one answer or with many ([Stream]), and plain HTTP.
//
// It is for filters that ask a service about a request. Each call is a request like any other to that cluster: its load balancing, pools,
// circuit breakers, TLS and HBONE hold, and a service that comes back is asked again at once. A service that is named by its address (google_grpc) is
// called in plain text, past the mesh: see direct.go.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package rpc

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net/netip"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// maxAnswer bounds an answer: gRPC's usual limit.
const maxMessageSize = 4 << 20

// Service is a compiled grpc_service. It is immutable.
type Service struct {
	Cluster   string // of one that is Direct: what logs call it
	Authority string
	// Direct is set where the service is named by its address (google_grpc).
	Direct *cluster.DirectTarget
	// Metadata is sent with each call: name, value, name, value.
	Metadata []string
}

// NewService compiles a grpc_service, without its timeout.
func NewService(g *corev3.GrpcService) (*Service, error) {
	e := g.GetEnvoyGrpc()
	s := &Service{Cluster: e.GetClusterName(), Authority: e.GetAuthority()}
	if e == nil {
		var err error
		if s, err = newDirectService(g.GetGoogleGrpc()); err != nil {
			return nil, fmt.Errorf("google_grpc.%w", err)
		}
	}
	if s.Authority == "" {
		// Envoy sends the name of the cluster. Servers in Go refuse the bars in istiod's, "outbound|8081||ratelimit.default.svc".
		s.Authority = s.Cluster[strings.LastIndexByte(s.Cluster, '|')+1:]
	}
	for _, h := range g.GetInitialMetadata() {
		if h.GetKey() == "" || h.GetKey()[0] == ':' || strings.ContainsAny(h.GetValue(), "\r\n\x00") {
			return nil, fmt.Errorf("initial_metadata %q: invalid header name or value", h.GetKey())
		}
		s.Metadata = append(s.Metadata, strings.ToLower(h.GetKey()), h.GetValue())
	}
	return s, nil
}

// With returns the service with more metadata, name, value, name, value. It takes the place of what has the same name.
func (s *Service) WithMetadata(metadata []string) *Service {
	out := &Service{Cluster: s.Cluster, Authority: s.Authority, Direct: s.Direct}
	for i := 0; i+1 < len(s.Metadata); i += 2 {
		replaced := false
		for k := 0; k < len(metadata); k += 2 {
			replaced = replaced || metadata[k] == s.Metadata[i]
		}
		if !replaced {
			out.Metadata = append(out.Metadata, s.Metadata[i], s.Metadata[i+1])
		}
	}
	out.Metadata = append(out.Metadata, metadata...)
	return out
}

// StatusError is a call that the service has answered with an error.
type StatusError struct {
	Code    int
	Message string
}

func (e *StatusError) Error() string { return fmt.Sprintf("gRPC status %d: %s", e.Code, e.Message) }

// Call calls a method, such as "/package.Service/Method", and fills out. It returns when there is an answer or ctx ends. Errors are
// *StatusError, and whatever kept the answer from coming. It may be called from any goroutine. trace adds to the call's head the trace that
// it is a part of; nil: none.
func (s *Service) Call(
	ctx context.Context, clusters *cluster.Manager, method string, in, out proto.Message, trace func(*message.Head),
) error {
	return retryIfUnprocessed(ctx, func() error {
		call, err := s.Open(ctx, clusters, method, in, trace)
		if err != nil {
			return err
		}
		defer call.Close()
		_ = call.CloseSend() // what is wrong shows in the answer
		if err = call.Receive(out); err == nil {
			err = call.Receive(&emptypb.Empty{})
			if err == io.EOF {
				return nil
			}
		}
		if err == nil || err == io.EOF {
			call.endErr = errors.New("expected exactly one response message")
			err = wrapCallError(ctx, s.Cluster, call.endErr)
		}
		return err
	})
}

// twice makes a call, and makes it once more if the endpoint has not looked at it, because it was ending the connection.
func retryIfUnprocessed(ctx context.Context, call func() error) error {
	err := call()
	if IsUnprocessed(err) && ctx.Err() == nil {
		err = call()
	}
	return err
}

func findCluster(clusters *cluster.Manager, name string) (*cluster.Cluster, error) {
	c := clusters.Get(name)
	if c == nil {
		return nil, fmt.Errorf("cluster %q does not exist", name)
	}
	if err := c.Config().ConfigErr; err != nil {
		return nil, fmt.Errorf("cluster %q: %w", name, err)
	}
	return c, nil
}

// Unseen tells of an error whether the service has not looked at the call, since it was ending the connection: it may be made again.
func IsUnprocessed(err error) bool {
	reset, ok := errors.AsType[*message.ResetError](err)
	return ok && reset.IsRefusedStream()
}

// explain says which cluster has failed, and of a call that was ended why.
func wrapCallError(ctx context.Context, name string, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return fmt.Errorf("cluster %q: %w", name, err)
}

// line is a stream to an endpoint, until end. When ctx ends it is reset.
type leasedStream struct {
	ctx        context.Context //nolint:containedctx // it is the call's
	lease      cluster.Lease
	stopCancel func() bool

	mu       sync.Mutex // held while ctx's end resets the stream
	released bool       // the stream may belong to somebody else
}

// connect chooses an endpoint and has a stream to it.
func leaseStream(ctx context.Context, c *cluster.Cluster, v message.Version, req *message.Head) (*leasedStream, error) {
	lease, err := c.Lease(ctx, &cluster.PickContext{DynamicHost: req.Authority}, v,
		c.BindRequest(req, netip.AddrPort{}, netip.AddrPort{}))
	if err != nil {
		return nil, err
	}
	l := &leasedStream{ctx: ctx, lease: lease}
	l.stopCancel = context.AfterFunc(ctx, l.cancel)
	return l, nil
}

func (l *leasedStream) cancel() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.released {
		l.lease.Stream.Reset(message.Cancel)
	}
}

// end gives the stream back, and tells the endpoint's statistics how the call has ended.
func (l *leasedStream) release(err error) {
	l.stopCancel()
	l.mu.Lock() // cancel may be at work already
	l.released = true
	l.mu.Unlock()
	host := l.lease.Host
	defer host.EndRequest()
	defer l.lease.Release()
	switch _, hasStatus := errors.AsType[*StatusError](err); {
	case err == nil, hasStatus:
		host.MarkAlive()
		host.ReportOutcome(cluster.Succeeded)
		host.Stats.RequestsSuccess.Add(1)
	case errors.Is(context.Cause(l.ctx), context.DeadlineExceeded):
		host.ReportOutcome(cluster.TimedOut)
		host.Stats.RequestsTimeout.Add(1)
	case l.ctx.Err() == nil:
		host.MarkAlive()
		host.ReportOutcome(cluster.ConnectFailed)
		host.Stats.RequestsError.Add(1)
	}
	if err != nil {
		l.lease.Stream.Reset(message.Cancel)
	}
}

// prefix is what precedes a message: whether it is compressed, and its length.
const messagePrefixLen = 5

// frame makes a message of m as it is sent, in the memory of buf if there is enough.
func encodeMessage(buf []byte, m proto.Message) ([]byte, error) {
	b, err := proto.MarshalOptions{}.MarshalAppend(append(buf[:0], make([]byte, messagePrefixLen)...), m)
	if err != nil {
		return nil, err
	}
	if len(b)-messagePrefixLen > math.MaxInt32 {
		return nil, errors.New("message is too large")
	}
	binary.BigEndian.PutUint32(b[1:], uint32(len(b)-messagePrefixLen)) //nolint:gosec // see above
	return b, nil
}

// begin writes the head of a call, and its first message.
func (s *Service) sendRequestStart(up message.Stream, h *message.Head, body []byte) error {
	if up.Version() != message.HTTP2 {
		return errors.New("gRPC requires HTTP/2; set http2_protocol_options on the cluster")
	}
	h.Fields.AppendID(header.ContentType, "application/grpc")
	h.Fields.Append("te", "trailers")
	for i := 0; i < len(s.Metadata); i += 2 {
		h.Fields.Append(s.Metadata[i], s.Metadata[i+1])
	}
	if err := up.WriteHead(h, false); err != nil {
		return err
	}
	return writeAndFlush(up, body)
}

// write sends bytes of a body at once, with a head that waits.
func writeAndFlush(up message.Stream, b []byte) error {
	if len(b) > 0 {
		if _, err := up.Write(b); err != nil {
			return err
		}
	}
	return up.Flush()
}

// finalHead waits for the head of the answer, past informational ones. end: no body follows.
func readFinalHeaders(up message.Stream, h *message.Head) (end bool, err error) {
	for {
		if end, err = up.ReadHead(h); err != nil || !h.IsInformational() {
			return end, err
		}
	}
}

// status reads grpc-status. io.EOF: the call went well.
func parseGRPCStatus(f *header.Fields) error {
	if f == nil || !f.Has(header.GRPCStatus) {
		return errors.New("response has no grpc-status")
	}
	code, err := strconv.ParseUint(f.Value(header.GRPCStatus), 10, 31)
	if err != nil {
		return fmt.Errorf("grpc-status: %w", err)
	}
	if code == 0 {
		return io.EOF
	}
	return &StatusError{Code: int(code), Message: f.Value(header.GRPCMessage)}
}
