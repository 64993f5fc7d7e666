package rpc

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A Stream is a bidirectional streaming gRPC call. One goroutine may send while
// another receives. Close ends both directions and must be called last.
type Stream struct {
	// MaxReceiveBytes restricts each received message. It may be set before the
	// first Receive. If MaxReceiveBytes.Bytes is 0, gRPC's usual limit of 4 MiB
	// applies.
	MaxReceiveBytes ResponseBodyLimit

	pooledStream     *pooledUpstreamStream
	cluster          string
	responseHeaders  *message.Head // nil until they have arrived
	sendBuf, recvBuf []byte
	terminalErr      error
	sentLargeMessage atomic.Bool // a message exceeded maxMessageSize
}

// Open starts a streaming call to method, such as "/package.Service/Method",
// and sends firstMessage unless it is nil. It does not wait for the response
// headers. The call is canceled when ctx is done. The callback trace, if
// non-nil, adds tracing headers as in [GRPCService.Call].
func (s *GRPCService) Open(
	ctx context.Context, clusters *cluster.Manager, method string, firstMessage proto.Message,
	trace func(*message.Head),
) (*Stream, error) {
	c, err := s.resolveCluster(clusters)
	if err != nil {
		return nil, err
	}
	var body []byte
	if firstMessage != nil {
		if body, err = encodeMessage(nil, firstMessage); err != nil {
			return nil, err
		}
	}
	h := &message.Head{Method: http.MethodPost, Scheme: "http", Authority: s.Authority, Path: method}
	if trace != nil {
		trace(h)
	}
	l, err := acquireStreamFromCluster(ctx, c, message.HTTP2, h)
	if err != nil {
		return nil, wrapCallError(ctx, s.Cluster, err)
	}
	stream := &Stream{pooledStream: l, cluster: s.Cluster}
	stream.recordSize(body)
	if err := s.sendHeadersAndFirstMessage(l.lease.Stream, h, body); err != nil {
		err = stream.blameLargeMessage(err)
		l.release(err)
		return nil, wrapCallError(ctx, s.Cluster, err)
	}
	return stream, nil
}

// recordSize must be called with each encoded message before it is sent.
func (s *Stream) recordSize(encoded []byte) {
	if len(encoded) > messagePrefixLen+maxMessageSize {
		s.sentLargeMessage.Store(true)
	}
}

// blameLargeMessage wraps err in [ErrUnsendable] if the call has failed after a
// message that a healthy service rejects unless its limit was raised.
func (s *Stream) blameLargeMessage(err error) error {
	if err == nil || err == io.EOF || !s.sentLargeMessage.Load() || s.pooledStream.ctx.Err() != nil {
		return err
	}
	return fmt.Errorf("%w: a message exceeds gRPC's usual limit of 4 MiB: %w", ErrUnsendable, err)
}

// Send sends the message m to the service.
func (s *Stream) Send(m proto.Message) (err error) {
	if s.sendBuf, err = encodeMessage(s.sendBuf, m); err != nil {
		return err
	}
	s.recordSize(s.sendBuf)
	err = s.blameLargeMessage(writeAndFlush(s.pooledStream.lease.Stream, s.sendBuf))
	if cap(s.sendBuf) > maxRetainedBuffer {
		s.sendBuf = nil
	}
	return wrapCallError(s.pooledStream.ctx, s.cluster, err)
}

// CloseSend signals to the service that no more messages will be sent.
func (s *Stream) CloseSend() error { return s.pooledStream.lease.Stream.CloseWrite(nil) }

// maxRetainedBuffer is the size of the largest message buffer that is reused
// for the next message.
const maxRetainedBuffer = 64 << 10

// Receive waits for the next message and stores it in m. It returns io.EOF if
// the service has ended the call with an OK status. For any other status, the
// error wraps a [*StatusError].
func (s *Stream) Receive(m proto.Message) error {
	err := s.blameLargeMessage(s.receive(m))
	if err != nil {
		s.terminalErr = err
	}
	if err == io.EOF {
		return err
	}
	return wrapCallError(s.pooledStream.ctx, s.cluster, err)
}

// WaitForResponseHeaders waits for the response headers and returns them. It
// fails in the same cases as [Stream.Receive], which also waits for the
// headers.
func (s *Stream) WaitForResponseHeaders() (*message.Head, error) {
	if s.responseHeaders != nil {
		return s.responseHeaders, nil
	}
	h := &message.Head{}
	end, err := readFinalHeaders(s.pooledStream.lease.Stream, h)
	switch {
	case err != nil:
		s.terminalErr = err
	case h.Status != http.StatusOK:
		s.terminalErr = fmt.Errorf("HTTP status %d", h.Status)
	case end:
		s.terminalErr = parseGRPCStatus(&h.Fields)
	default:
		s.responseHeaders = h
	}
	return s.responseHeaders, s.terminalErr
}

// Trailer returns the trailers of a finished response, or nil if there are
// none.
func (s *Stream) Trailer() *header.Fields { return s.pooledStream.lease.Stream.Trailer() }

func (s *Stream) receive(m proto.Message) error {
	up := s.pooledStream.lease.Stream
	if _, err := s.WaitForResponseHeaders(); err != nil {
		return err
	}
	var head [messagePrefixLen]byte
	if _, err := io.ReadFull(up, head[:]); err == io.EOF {
		return parseGRPCStatus(up.Trailer())
	} else if err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(head[1:])
	limit := cmp.Or(s.MaxReceiveBytes.MaxBytes, maxMessageSize)
	if head[0] != 0 {
		return errors.New("received a compressed message although compression was not negotiated")
	}
	if int64(n) > int64(limit) {
		return fmt.Errorf("%w: the message has %d bytes, but the limit is %d", ErrResponseTooLarge, n, limit)
	}
	if reserve := s.MaxReceiveBytes.ReserveMemory; reserve != nil && !reserve(int(n)) {
		return ErrNoMemory
	}
	if cap(s.recvBuf) < int(n) {
		s.recvBuf = make([]byte, n)
	}
	b := s.recvBuf[:n]
	if n > maxRetainedBuffer {
		s.recvBuf = nil
	}
	if _, err := io.ReadFull(up, b); err != nil {
		return err
	}
	return proto.Unmarshal(b, m)
}

// Close ends the call and releases its stream. The service sees a reset, unless
// it has already ended the call.
func (s *Stream) Close() {
	err := s.terminalErr
	// Closing a stream that is still open is not a failure of the endpoint.
	if err == nil {
		s.pooledStream.lease.Stream.Reset(message.Cancel)
	}
	if err == io.EOF {
		err = nil
	}
	s.pooledStream.release(err)
}
