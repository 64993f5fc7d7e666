package extproc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
)

const processMethod = "/envoy.service.ext_proc.v3.ExternalProcessor/Process"

// Names for what is sent and what comes.
type (
	procRequest  = servicev3.ProcessingRequest
	procResponse = servicev3.ProcessingResponse
)

// conversation is what the service is told of one request and of its answer, on one stream, and what it says. The request's goroutine takes part, and those that
// carry bodies: both messages may be under way at once.
type session struct {
	f *httpFilter
	*settings
	x      *filter.Exchange // for the request's goroutine alone, as is mode
	mode   processingMode   // that of the settings, unless the service has changed it
	ctx    context.Context  //nolint:containedctx // it is the request's
	cancel context.CancelCauseFunc
	// What the stream begins with: how bodies are sent, and headers that make it a part of the request's trace.
	protocolConfig *servicev3.ProtocolConfiguration
	traceHeaders   header.Fields
	// What the service is told beside each message; attributes until they have been sent.
	metadataContext [2]*corev3.Metadata
	attributeValues [2]map[string]*structpb.Struct

	sendMu       sync.Mutex // held by who sends
	stream       *rpc.Stream
	retryRequest *procRequest // until the service has said something, or heard more
	sendClosed   bool         // nobody may send any more
	closeTimer   *time.Timer  // for the service to end its side; nil: ours has not ended

	// memory accounts for the processor's responses: the one that is being
	// received, those in said, and bodies that replace the original ones.
	memory          *filter.Reservation
	maxMessageBytes int // size of the largest response

	drainTimer      *time.Timer          // ends an observer's stream if it does not catch up
	observeQueue    chan observedMessage // for a service that only listens
	observerLagging atomic.Bool          // it is too slow, and hears no more

	mu                sync.Mutex
	stateChanged      sync.Cond
	responses         [2][]*procResponse // and nobody has looked at
	queuedBytes       int                // of their bodies
	waiters           [2]*responseWaiter
	messageSent       [2]bool // the service has been shown something of the message
	abandoned         [2]bool // the message: nobody needs to hear of it
	ignored           [2]bool // responses about the message are dropped
	immediateResponse *servicev3.ImmediateResponse
	err               error // the service says no more; io.EOF: in order
	stopped           bool  // what it says does not matter any more
}

// wait is somebody who waits for the service. The service may ask for more time, once.
type responseWaiter struct {
	timer    *time.Timer
	extended bool
	sending  bool // the message has not been sent completely
	timedOut bool // the timer has expired
}

// maxUnread is how much of the bodies that the service gives may wait for whoever sends them on. Envoy's buffers hold as much.
const maxQueuedBytes = 1 << 20

// minMaxMessage is gRPC's usual message size limit. A larger buffer limit raises
// it, so that the processor can return any body that it was sent.
const defaultMaxMessageBytes = 4 << 20

func newSession(f *httpFilter, s *settings, x *filter.Exchange) *session {
	c := &session{f: f, settings: s, x: x, mode: s.mode, protocolConfig: &servicev3.ProtocolConfiguration{
		RequestBodyMode: s.mode[dirRequest].body, ResponseBodyMode: s.mode[dirResponse].body,
		SendBodyWithoutWaitingForHeaderResponse: f.sendBodyEarly,
	}}
	c.memory, c.maxMessageBytes = x.Reserve(), max(defaultMaxMessageBytes, x.BodyLimit()+maxQueuedBytes)
	c.stateChanged.L = &c.mu
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	h := message.Head{}
	x.InjectTrace(&h)
	c.traceHeaders = h.Fields
	return c
}

// errOver: the request is over.
var errRequestEnded = errors.New("request has already ended")

// close ends the conversation.
func (c *session) close() {
	c.stop()
	if c.observeQueue != nil {
		c.drainTimer = time.AfterFunc(c.f.deferredCloseTimeout, func() { c.cancel(errRequestEnded) })
		close(c.observeQueue) // what it has not heard yet it still hears
		return
	}
	c.closeStream()
}

// giveUp ends all asking, and tells whether it had ended before.
func (c *session) stop() (wasStopped bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	wasStopped, c.stopped = c.stopped, true
	c.stateChanged.Broadcast()
	return wasStopped
}

// farewell tells the service that nothing more comes, and gives it a moment to end its side.
func (c *session) closeStream() {
	grace := time.Second // Envoy's
	if c.f.observeOnly {
		grace = c.f.deferredCloseTimeout
	}
	if !c.sendMu.TryLock() {
		// A send blocks for as long as the processor does not read.
		stuck := time.AfterFunc(grace, func() { c.cancel(errRequestEnded) })
		c.sendMu.Lock()
		stuck.Stop()
	}
	defer c.sendMu.Unlock()
	if c.stream != nil {
		c.f.incCounter("streams_closed")
	}
	if c.sendClosed || c.stream == nil {
		c.sendClosed = true
		c.cancel(errRequestEnded)
		return
	}
	c.sendClosed, c.closeTimer = true, time.AfterFunc(grace, func() { c.cancel(errRequestEnded) })
	_ = c.stream.CloseSend() // one that has ended needs no word
}

// done tells whether nobody asks the service any more.
func (c *session) isStopped() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stopped
}

// send tells the service something. What goes wrong also shows to whoever waits for its answer.
func (c *session) send(q *procRequest) error {
	if c.httpService != nil {
		return c.sendOverHTTP(q)
	}
	c.sendMu.Lock()
	defer c.sendMu.Unlock()
	if c.sendClosed {
		return errRequestEnded
	}
	c.f.incCounter("stream_msgs_sent")
	if c.stream != nil {
		c.retryRequest = nil
		return c.stream.Send(q)
	}
	c.f.incCounter("streams_started")
	if !c.f.observeOnly {
		q.ProtocolConfig = c.protocolConfig
	}
	stream, err := c.openStream(q)
	if rpc.IsUnprocessed(err) {
		stream, err = c.openStream(q)
	}
	if err != nil {
		c.sendClosed = true
		c.recordStreamEnd(err)
		return err
	}
	c.stream, c.retryRequest = stream, q
	go c.receiveLoop(stream)
	return nil
}

func (c *session) openStream(q *procRequest) (*rpc.Stream, error) {
	return c.service.Open(c.ctx, c.f.Clusters, processMethod, q, func(h *message.Head) {
		h.Fields.CopyFrom(&c.traceHeaders)
	})
}

// listen takes what the service says until its stream ends.
func (c *session) receiveLoop(s *rpc.Stream) {
	receiving := 0
	limit := rpc.BodyLimit{Bytes: c.maxMessageBytes, Reserve: func(n int) bool {
		if !c.memory.Grow(2 * n) { // Decoding makes a copy.
			return false
		}
		receiving = 2 * n
		return true
	}}
	for {
		a := &procResponse{}
		s.Limit = limit
		err := s.Receive(a)
		c.memory.Grow(-receiving)
		receiving = 0
		if err == nil {
			c.enqueueResponse(a)
			continue
		}
		if isLimitError(err) {
			c.cancel(err) // The stream is still open, so a send may be blocked.
		}
		c.sendMu.Lock()
		s.Close()
		if q := c.retryRequest; q != nil && rpc.IsUnprocessed(err) && !c.sendClosed { // the service was ending the connection
			c.retryRequest = nil
			if s, err = c.openStream(q); err == nil {
				c.stream = s
				c.sendMu.Unlock()
				continue
			}
		}
		if c.sendClosed = true; c.closeTimer != nil { // the timer would keep the conversation, and so a second's worth of requests
			c.closeTimer.Stop()
			c.cancel(errRequestEnded)
		}
		c.sendMu.Unlock()
		c.recordStreamEnd(err)
		return
	}
}

// end notes that the service says no more.
func (c *session) recordStreamEnd(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = err
	}
	if !c.stopped {
		if err == io.EOF {
			c.f.incCounter("streams_closed")
		} else if !errors.Is(err, errMessageTimeout) {
			c.f.incCounter("streams_failed")
		}
	}
	c.stateChanged.Broadcast()
}

// queuedSize estimates the memory that a response uses while it is queued.
func queuedSize(a *procResponse) int {
	const overhead = 512
	return proto.Size(a) + overhead
}

// hear notes what the service says, for whoever waits for it.
func (c *session) enqueueResponse(a *procResponse) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped || c.f.observeOnly {
		return
	}
	if d := a.GetOverrideMessageTimeout(); d != nil {
		c.extendTimeout(d.AsDuration())
		return
	}
	if r := a.GetImmediateResponse(); r != nil && !c.f.disableImmediateResponse {
		c.immediateResponse = r
		c.stateChanged.Broadcast()
		return
	}
	s := dirRequest
	switch a.GetResponse().(type) {
	case *servicev3.ProcessingResponse_ResponseHeaders, *servicev3.ProcessingResponse_ResponseBody,
		*servicev3.ProcessingResponse_ResponseTrailers:
		s = dirResponse
	}
	if !c.messageSent[s] || a.GetResponse() == nil && c.waiters[s] == nil { // whoever waits finds that it makes no sense
		s = 1 - s
	}
	if c.ignored[s] {
		return
	}
	size := queuedSize(a)
	if !c.memory.Grow(size) {
		c.cancel(rpc.ErrNoMemory)
		c.stateChanged.Broadcast()
		return
	}
	c.responses[s] = append(c.responses[s], a)
	c.queuedBytes += size
	c.stateChanged.Broadcast()
	// The other message waits for the same stream, and must not wait for ever.
	for c.queuedBytes > maxQueuedBytes && c.waiters[1-s] == nil && !c.stopped && !c.ignored[s] {
		c.stateChanged.Wait()
	}
}

// extend gives the service more time, as it has asked.
func (c *session) extendTimeout(d time.Duration) {
	for _, w := range c.waiters {
		if w != nil && w.timer != nil && !w.extended && d >= time.Millisecond && d <= c.f.maxTimeout {
			w.extended = true
			w.timer.Reset(d)
			c.f.incCounter("override_message_timeout_received")
			return
		}
	}
	c.f.incCounter("override_message_timeout_ignored")
}

// errLate: the service has taken too long.
var errMessageTimeout = errors.New("message_timeout exceeded")

// final is an answer for the client in the place of one for us.
type immediateResponseError struct{ *servicev3.ImmediateResponse }

func (immediateResponseError) Error() string { return "external processor sent an immediate response" }

// next waits for the processor's next response about a message. A limit of 0
// means no timeout.
func (c *session) nextResponse(s direction, limit time.Duration) (*procResponse, error) {
	return c.await(s, c.startWait(s, limit, false))
}

// exchange sends q and returns the wait for the response. The timeout includes
// the time for sending, which blocks if the processor stops reading.
func (c *session) sendWithTimeout(s direction, q *procRequest) (*responseWaiter, error) {
	w := c.startWait(s, c.messageTimeout(s), true)
	err := c.send(q)
	c.mu.Lock()
	defer c.mu.Unlock()
	if w.sending = false; err == nil || w.timedOut || c.immediateResponse != nil {
		return w, nil
	}
	c.endWait(s, w)
	// The processor's status explains more than the failure to send.
	return nil, cmp.Or(context.Cause(c.ctx), c.err, err)
}

// startWait starts the timeout for a response. The caller must call await.
func (c *session) startWait(s direction, limit time.Duration, sending bool) *responseWaiter {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := &responseWaiter{sending: sending}
	if limit > 0 {
		w.timer = time.AfterFunc(limit, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			if w.timedOut = true; w.sending {
				c.cancel(errMessageTimeout)
			}
			c.stateChanged.Broadcast()
		})
	}
	c.waiters[s] = w
	c.stateChanged.Broadcast() // hear may have to continue.
	return w
}

// endWait undoes startWait. The caller must hold mu.
func (c *session) endWait(s direction, w *responseWaiter) {
	if w.timer != nil {
		w.timer.Stop()
	}
	c.waiters[s] = nil
}

// await returns the response that w waits for. An error ends the conversation.
func (c *session) await(s direction, w *responseWaiter) (*procResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.endWait(s, w)
	for len(c.responses[s]) == 0 {
		switch {
		case c.stopped, c.abandoned[s]:
			return nil, errRequestEnded
		case c.immediateResponse != nil:
			c.stopped = true
			c.f.incCounter("stream_msgs_received")
			return nil, immediateResponseError{c.immediateResponse}
		case w.timedOut && errors.Is(context.Cause(c.ctx), errMessageTimeout),
			w.timedOut && c.ctx.Err() == nil && c.err == nil:
			c.f.incCounter("message_timeouts")
			return nil, errMessageTimeout
		case c.ctx.Err() != nil:
			return nil, context.Cause(c.ctx)
		case c.err != nil:
			return nil, c.err
		}
		c.stateChanged.Wait()
	}
	a := c.responses[s][0]
	c.responses[s][0] = nil
	c.responses[s] = c.responses[s][1:]
	size := queuedSize(a)
	c.queuedBytes -= size
	c.memory.Grow(-size)
	c.stateChanged.Broadcast()
	return a, nil
}

// leave ends all waiting, when the client has gone.
func (c *session) cancelForDownstream() {
	c.cancel(callout.ErrAborted)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stateChanged.Broadcast()
}

// Errors of a service that does not keep to the rules: spurious says something that it was not asked, wrong wants something that cannot be.
type (
	spuriousMessageError string
	invalidMutationError string
)

func (e spuriousMessageError) Error() string { return "spurious message: " + string(e) }
func (e invalidMutationError) Error() string { return string(e) }

// settle says what becomes of the message after an error: an answer for the client, or none, and then it goes on without the service. given: the service has
// some of the body that nobody else has.
func (c *session) replyForError(err error, bodyLost bool) *filter.Reply {
	if immediate, ok := errors.AsType[immediateResponseError](err); ok {
		c.f.incCounter("immediate_responses_sent")
		return c.immediateReply(immediate.ImmediateResponse)
	}
	wasStopped := c.stop()
	if err != io.EOF && !errors.Is(err, errRequestEnded) {
		c.cancel(errRequestEnded) // This ends a send to a processor that has stopped reading.
	}
	if isLimitError(err) {
		// Envoy would have applied the response, so failure_mode_allow must not.
		return new(callout.NoMemoryReply("the response of the external processor " + c.clusterName() +
			" exceeds a limit: " + err.Error()))
	}
	if (err == io.EOF || wasStopped) && !bodyLost { // it has seen enough
		return nil
	}
	_, isInvalid := errors.AsType[invalidMutationError](err)
	_, isSpurious := errors.AsType[spuriousMessageError](err)
	if isSpurious {
		c.f.incCounter("spurious_msgs_received")
	} else if isInvalid {
		c.f.incCounter("stream_msgs_received")
	}
	open := c.failOpen && !bodyLost && !isInvalid
	if !errors.Is(err, errRequestEnded) && !errors.Is(err, callout.ErrAborted) {
		c.f.Services.RecordCall("the external processor", c.clusterName(), !open, err)
	}
	if open {
		c.f.incCounter("failure_mode_allowed")
		return nil
	}
	c.f.incCounter("immediate_responses_sent")
	r := &filter.Reply{
		Status: c.f.errorStatus, Cause: failures.FilterFailed,
		Reason: "the external processor " + c.clusterName() + " failed: " + err.Error(),
	}
	var statusErr *rpc.StatusError
	switch {
	case errors.Is(err, errMessageTimeout):
		r.Status, r.Details = 504, "ext_proc_error_per-message_timeout_exceeded"
	case isInvalid, isSpurious:
		r.Details = sanitizeDetails(err.Error())
	case errors.As(err, &statusErr):
		r.Details = sanitizeDetails(fmt.Sprintf("ext_proc_error_gRPC_error_%d{%s}", statusErr.Code, statusErr.Message))
	case c.httpService != nil:
		r.Details = "ext_proc_error_HTTP_ERROR"
	default:
		r.Details = "ext_proc_error_gRPC_error_14{" + sanitizeDetails(err.Error()) + "}"
	}
	return r
}

// isLimit reports whether err was caused by one of the proxy's own limits.
func isLimitError(err error) bool {
	return errors.Is(err, rpc.ErrNoMemory) || errors.Is(err, rpc.ErrResponseTooLarge)
}

// target is who is asked, for people.
func (c *session) clusterName() string {
	if c.httpService != nil {
		return c.httpService.Cluster
	}
	return c.service.Cluster
}

// immediate is the answer that the service gives the client.
func (c *session) immediateReply(r *servicev3.ImmediateResponse) *filter.Reply {
	out := &filter.Reply{
		Status: int(r.GetStatus().GetCode()), Body: string(r.GetBody()), Details: sanitizeDetails(r.GetDetails()),
		Reason: "the external processor sent an immediate response",
	}
	if out.Status < 200 || out.Status > 599 {
		out.Status = 200
	}
	if r.GetGrpcStatus() != nil {
		out.GRPCStatus = telemetry.GRPC(r.GetGrpcStatus().GetStatus())
	}
	var h header.Fields
	if err := c.f.applyHeaderMutation(callout.HeaderView{Fields: &h}, r.GetHeaders(), false); err != nil {
		c.f.Log.Debug("failed to apply the headers of an external processor's response", "error", err)
	}
	for name, value := range h.Lines {
		out.Headers = append(out.Headers, name, value)
	}
	return out
}
