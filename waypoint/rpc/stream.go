package rpc

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Stream is a call with many messages both ways. One goroutine may send while another receives; Close ends both, and comes last.
type Stream struct {
	// Limit restricts each received message. It may be set before the first
	// Receive. If Limit.Bytes is 0, gRPC's usual limit of 4 MiB applies.
	Limit BodyLimit

	leased           *leasedStream
	cluster          string
	responseHeaders  *message.Head // of the answer; nil: it has not come
	sendBuf, recvBuf []byte
	endErr           error
}

// Open calls a method, such as "/package.Service/Method", with a first message, or with nil for none. It returns when that has been sent; the service's head comes with the first
// message that is received. When ctx ends the call does. trace is that of [Service.Call].
func (s *Service) Open(
	ctx context.Context, clusters *cluster.Manager, method string, first proto.Message, trace func(*message.Head),
) (*Stream, error) {
	c, err := s.resolveCluster(clusters)
	if err != nil {
		return nil, err
	}
	var body []byte
	if first != nil {
		if body, err = encodeMessage(nil, first); err != nil {
			return nil, err
		}
	}
	h := &message.Head{Method: http.MethodPost, Scheme: "http", Authority: s.Authority, Path: method}
	if trace != nil {
		trace(h)
	}
	l, err := leaseStream(ctx, c, message.HTTP2, h)
	if err != nil {
		return nil, wrapCallError(ctx, s.Cluster, err)
	}
	if err := s.sendRequestStart(l.lease.Stream, h, body); err != nil {
		l.release(err)
		return nil, wrapCallError(ctx, s.Cluster, err)
	}
	return &Stream{leased: l, cluster: s.Cluster}, nil
}

// Send sends another message.
func (s *Stream) Send(m proto.Message) (err error) {
	if s.sendBuf, err = encodeMessage(s.sendBuf, m); err != nil {
		return err
	}
	err = writeAndFlush(s.leased.lease.Stream, s.sendBuf)
	if cap(s.sendBuf) > maxRetainedBuffer {
		s.sendBuf = nil
	}
	return wrapCallError(s.leased.ctx, s.cluster, err)
}

// CloseSend tells the service that no more messages come.
func (s *Stream) CloseSend() error { return s.leased.lease.Stream.CloseWrite(nil) }

// maxKept is how long a message may be whose memory serves the next one.
const maxRetainedBuffer = 64 << 10

// Receive waits for the next message. io.EOF: the service has ended the call, and it went well; a *[StatusError]: it did not.
func (s *Stream) Receive(m proto.Message) error {
	err := s.receive(m)
	if err != nil {
		s.endErr = err
	}
	if err == io.EOF {
		return err
	}
	return wrapCallError(s.leased.ctx, s.cluster, err)
}

// Head waits for the head of the answer. Its errors are those of Receive, which waits for it, too.
func (s *Stream) Head() (*message.Head, error) {
	if s.responseHeaders != nil {
		return s.responseHeaders, nil
	}
	h := &message.Head{}
	switch end, err := readFinalHeaders(s.leased.lease.Stream, h); {
	case err != nil:
		s.endErr = err
	case h.Status != http.StatusOK:
		s.endErr = fmt.Errorf("HTTP status %d", h.Status)
	case end:
		s.endErr = parseGRPCStatus(&h.Fields)
	default:
		s.responseHeaders = h
	}
	return s.responseHeaders, s.endErr
}

// Trailer are the trailers of an answer that has ended; nil: there are none.
func (s *Stream) Trailer() *header.Fields { return s.leased.lease.Stream.Trailer() }

func (s *Stream) receive(m proto.Message) error {
	up := s.leased.lease.Stream
	if _, err := s.Head(); err != nil {
		return err
	}
	var head [messagePrefixLen]byte
	if _, err := io.ReadFull(up, head[:]); err == io.EOF {
		return parseGRPCStatus(up.Trailer())
	} else if err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(head[1:])
	limit := cmp.Or(s.Limit.Bytes, maxMessageSize)
	switch {
	case head[0] != 0:
		return errors.New("received a compressed message although compression was not negotiated")
	case int64(n) > int64(limit):
		return fmt.Errorf("%w: the message has %d bytes, but the limit is %d", ErrResponseTooLarge, n, limit)
	case s.Limit.Reserve != nil && !s.Limit.Reserve(int(n)):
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

// Close ends the call. The service sees a stream that is given up, unless it has ended the call itself.
func (s *Stream) Close() {
	err := s.endErr
	if err == nil { // both may go on for as long as they like: that this side ends it says nothing bad of the endpoint
		s.leased.lease.Stream.Reset(message.Cancel)
	}
	if err == io.EOF {
		err = nil
	}
	s.leased.release(err)
}
