// Package rpc makes calls to the configured clusters. It supports unary gRPC,
// streaming gRPC ([Stream]) and plain HTTP.
//
// It is for filters that call an external service about a request. A call is
// handled like any other request to its cluster, with the same load balancing,
// connection pools, circuit breakers, TLS and HBONE. A service that recovers is
// used again immediately. A service that is configured by address (google_grpc)
// is called in plaintext and bypasses the mesh; see google_grpc.go.
package rpc

import (
	"cmp"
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

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// maxMessageSize is the default limit for a received gRPC message. It is gRPC's
// usual limit.
const maxMessageSize = 4 << 20

// A GRPCService is a compiled grpc_service. It is immutable.
type GRPCService struct {
	Cluster   string // only a name for logs if DirectTarget is set
	Authority string
	// DirectTarget is set if the service is configured by address
	// (google_grpc).
	DirectTarget *cluster.GoogleGRPCTarget
	// InitialMetadata holds the headers that are sent with each call, as
	// alternating names and values.
	InitialMetadata []string
}

// NewService compiles g. It ignores the timeout, which the caller must apply.
func NewService(g *corev3.GrpcService) (*GRPCService, error) {
	e := g.GetEnvoyGrpc()
	s := &GRPCService{Cluster: e.GetClusterName(), Authority: e.GetAuthority()}
	if e == nil {
		var err error
		if s, err = newGoogleGRPCService(g.GetGoogleGrpc()); err != nil {
			return nil, fmt.Errorf("google_grpc.%w", err)
		}
	}
	if s.Authority == "" {
		// Envoy sends the cluster name, but Go servers reject the "|" in
		// istiod's names, such as "outbound|8081||ratelimit.default.svc".
		s.Authority = cmp.Or(istioname.ClusterHost(s.Cluster), s.Cluster)
	}
	for _, h := range g.GetInitialMetadata() {
		if h.GetKey() == "" || h.GetKey()[0] == ':' || strings.ContainsAny(h.GetValue(), "\r\n\x00") {
			return nil, fmt.Errorf("initial_metadata %q: invalid header name or value", h.GetKey())
		}
		s.InitialMetadata = append(s.InitialMetadata, strings.ToLower(h.GetKey()), h.GetValue())
	}
	return s, nil
}

// WithInitialMetadata returns a copy of s with additional metadata, given as
// alternating names and values. A new entry replaces existing entries with the
// same name.
func (s *GRPCService) WithInitialMetadata(metadata []string) *GRPCService {
	out := &GRPCService{Cluster: s.Cluster, Authority: s.Authority, DirectTarget: s.DirectTarget}
	for i := 0; i+1 < len(s.InitialMetadata); i += 2 {
		replaced := false
		for k := 0; k < len(metadata); k += 2 {
			replaced = replaced || metadata[k] == s.InitialMetadata[i]
		}
		if !replaced {
			out.InitialMetadata = append(out.InitialMetadata, s.InitialMetadata[i], s.InitialMetadata[i+1])
		}
	}
	out.InitialMetadata = append(out.InitialMetadata, metadata...)
	return out
}

// ErrUnsendable means that a call failed because of its own content: the
// protocol cannot carry it, or it is larger than gRPC servers accept by default.
// It does not mean that the service is unhealthy. The content may come from a
// client, so a filter must not treat this error as a reason to fail open.
var ErrUnsendable = errors.New("the call cannot be sent")

// A StatusError is a non-OK gRPC status that the service returned.
type StatusError struct {
	Code    int
	Message string
}

func (e *StatusError) Error() string { return fmt.Sprintf("gRPC status %d: %s", e.Code, e.Message) }

// Call makes a unary call to method, such as "/package.Service/Method", and
// stores the response in out. It returns when the response has arrived or ctx
// is done. If the service returns a non-OK status, the error wraps a
// [*StatusError].
//
// trace, if non-nil, is called to add tracing headers to the request. Call is
// safe for concurrent use.
func (s *GRPCService) Call(
	ctx context.Context, clusters *cluster.Manager, method string, in, out proto.Message, trace func(*message.Head),
) error {
	return retryIfUnprocessed(ctx, func() error {
		call, err := s.Open(ctx, clusters, method, in, trace)
		if err != nil {
			return err
		}
		defer call.Close()
		_ = call.CloseSend() // errors surface in Receive
		if err = call.Receive(out); err == nil {
			err = call.Receive(&emptypb.Empty{})
			if err == io.EOF {
				return nil
			}
		}
		if err == nil || err == io.EOF {
			call.terminalErr = errors.New("expected exactly one response message")
			err = wrapCallError(ctx, s.Cluster, call.terminalErr)
		}
		return err
	})
}

// retryIfUnprocessed performs an RPC by running the given function. It runs the
// function a second time if the endpoint did not process the RPC because it was
// closing the connection.
func retryIfUnprocessed(ctx context.Context, call func() error) error {
	err := call()
	if IsUnprocessedCallError(err) && ctx.Err() == nil {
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

// IsUnprocessedCallError reports whether err means that the service did not
// process the call because it was closing the connection. Such a call is safe
// to retry.
func IsUnprocessedCallError(err error) bool {
	reset, ok := errors.AsType[*message.ResetError](err)
	return ok && reset.IsRefusedStream()
}

// wrapCallError adds the cluster name to err. If ctx is done, it replaces an
// error other than [ErrUnsendable] with the context's cause. It returns nil if
// err is nil.
func wrapCallError(ctx context.Context, name string, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil && !errors.Is(err, ErrUnsendable) {
		err = context.Cause(ctx)
	}
	return fmt.Errorf("cluster %q: %w", name, err)
}

// A pooledUpstreamStream is a stream that one HTTP or gRPC call has borrowed
// from a cluster's connection pool. If the call's context is canceled before
// the stream is returned, the stream is reset.
type pooledUpstreamStream struct {
	ctx                     context.Context //nolint:containedctx // the call's context
	lease                   cluster.Lease
	stopCancelOnContextDone func() bool

	mu       sync.Mutex // held while cancel resets the stream
	released bool       // another call may be using the stream
}

// acquireStreamFromCluster picks an endpoint of the cluster c and borrows a
// stream from its connection pool for the request req.
func acquireStreamFromCluster(
	ctx context.Context, c *cluster.Cluster, v message.Version, req *message.Head,
) (*pooledUpstreamStream, error) {
	lease, err := c.AcquireUpstreamStream(ctx, &cluster.PickContext{DynamicDNSHost: req.Authority}, v,
		c.RequestPoolKey(req, netip.AddrPort{}, netip.AddrPort{}))
	if err != nil {
		return nil, err
	}
	s := &pooledUpstreamStream{ctx: ctx, lease: lease}
	s.stopCancelOnContextDone = context.AfterFunc(ctx, s.cancel)
	return s, nil
}

func (s *pooledUpstreamStream) cancel() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.released {
		s.lease.Stream.Reset(message.Cancel)
	}
}

// release returns the stream to its pool, and records the call's result err in
// the endpoint's statistics and outlier detection.
func (s *pooledUpstreamStream) release(err error) {
	s.stopCancelOnContextDone()
	s.mu.Lock() // cancel may already be running
	s.released = true
	s.mu.Unlock()
	host := s.lease.Host
	defer host.EndRequest()
	defer s.lease.Release()
	_, hasStatus := errors.AsType[*StatusError](err)
	switch {
	case errors.Is(err, ErrUnsendable):
		// Counting this would let a client get a healthy endpoint ejected.
	case err == nil, hasStatus:
		host.MarkResponsive()
		host.ReportOutcome(cluster.OutcomeSucceeded)
		host.Stats.RequestsSuccess.Add(1)
	case errors.Is(context.Cause(s.ctx), context.DeadlineExceeded):
		host.ReportOutcome(cluster.OutcomeTimedOut)
		host.Stats.RequestsTimeout.Add(1)
	case s.ctx.Err() == nil:
		host.MarkResponsive()
		host.ReportOutcome(cluster.OutcomeConnectFailed)
		host.Stats.RequestsError.Add(1)
	}
	if err != nil {
		s.lease.Stream.Reset(message.Cancel)
	}
}

// messagePrefixLen is the length of the prefix of a gRPC message, which holds
// the compressed flag and the message length.
const messagePrefixLen = 5

// encodeMessage encodes m as a length-prefixed gRPC message. It reuses the
// memory of buf if that is large enough.
func encodeMessage(buf []byte, m proto.Message) ([]byte, error) {
	b, err := proto.MarshalOptions{}.MarshalAppend(append(buf[:0], make([]byte, messagePrefixLen)...), m)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnsendable, err)
	}
	if len(b)-messagePrefixLen > math.MaxInt32 {
		return nil, fmt.Errorf("%w: the message is too large", ErrUnsendable)
	}
	binary.BigEndian.PutUint32(b[1:], uint32(len(b)-messagePrefixLen)) // the range is checked above
	return b, nil
}

// sendHeadersAndFirstMessage sends the headers of a gRPC call and its first
// encoded message, if any.
func (s *GRPCService) sendHeadersAndFirstMessage(up message.Stream, h *message.Head, body []byte) error {
	if up.Version() != message.HTTP2 {
		return errors.New("gRPC requires HTTP/2; set http2_protocol_options on the cluster")
	}
	h.Fields.AppendByID(header.ContentType, "application/grpc")
	h.Fields.Append("te", "trailers")
	for i := 0; i < len(s.InitialMetadata); i += 2 {
		h.Fields.Append(s.InitialMetadata[i], s.InitialMetadata[i+1])
	}
	if err := up.WriteHead(h, false); err != nil {
		return err
	}
	return writeAndFlush(up, body)
}

// writeAndFlush writes b to the upstream stream and flushes it, along with any
// buffered headers.
func writeAndFlush(up message.Stream, b []byte) error {
	if len(b) > 0 {
		if _, err := up.Write(b); err != nil {
			return err
		}
	}
	return up.Flush()
}

// readFinalHeaders reads the final response headers into h, skipping
// informational responses. end is true if no body follows.
func readFinalHeaders(up message.Stream, h *message.Head) (end bool, err error) {
	for {
		if end, err = up.ReadHead(h); err != nil || !h.IsInformational() {
			return end, err
		}
	}
}

// parseGRPCStatus converts the grpc-status in f to an error. It returns io.EOF
// if the status is OK.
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
