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

const grpcProcessMethodPath = "/envoy.service.ext_proc.v3.ExternalProcessor/Process"

// procRequest and procResponse are the messages that are sent to the external
// processor and received from it.
type (
	procRequest  = servicev3.ProcessingRequest
	procResponse = servicev3.ProcessingResponse
)

// A session is the ext_proc stream for one HTTP request and its response,
// together with its state. Several goroutines use it concurrently: the
// request's goroutine, and those that stream the request body and the response
// body.
type session struct {
	parentFilter *httpFilter
	*routeOverridableSettings
	// exchange and mode may be used only on the request's goroutine.
	exchange *filter.Exchange
	// mode is the configured mode, unless the processor has overridden it.
	mode   processingMode
	ctx    context.Context //nolint:containedctx // lives as long as the request
	cancel context.CancelCauseFunc
	// protocolConfig and traceHeaders are sent when the stream opens. They
	// specify the body modes and make the stream part of the request's trace.
	protocolConfig *servicev3.ProtocolConfiguration
	traceHeaders   header.Fields
	// metadataContext and unsentAttributes are sent to the processor with the
	// messages of each direction. unsentAttributes is cleared once it has been
	// sent.
	metadataContext  [2]*corev3.Metadata
	unsentAttributes [2]map[string]*structpb.Struct

	failedOpen atomic.Pointer[error] // why the request continues without the processor

	sendMu sync.Mutex // held while sending
	stream *rpc.Stream
	// firstMessage is the first request of the stream. It is kept until a
	// second one is sent, so that it can be resent if the processor never saw
	// the stream.
	firstMessage *procRequest
	sendClosed   bool // nothing more may be sent
	// closeTimer limits how long the processor may take to close its side of
	// the stream. It is nil until the proxy has closed its own side.
	closeTimer *time.Timer

	// responseMemory reserves the processor's responses: the response that is
	// being received, the queued responses, and bodies that replace the
	// original bodies.
	responseMemory  *filter.MemoryReservation
	maxMessageBytes int // size limit for a processor response

	// observabilityDrainTimer cancels the stream of an observing processor that
	// does not catch up after the request has ended.
	observabilityDrainTimer *time.Timer
	observed                chan observabilityModeMessage // used only in observability_mode
	// Too slow, so later messages are dropped.
	observabilityQueueOverflowed atomic.Bool

	mu                        sync.Mutex
	stateChanged              sync.Cond
	queuedResponses           [2][]*procResponse // received but not yet consumed
	queuedResponseBytes       int
	waiters                   [2]*processorReplyWaiter
	startedSendingByDirection [2]bool // the processor has been sent a part
	isBodyReaderClosed        [2]bool
	discardReplies            [2]bool // responses about the message are dropped
	immediateResponse         *servicev3.ImmediateResponse
	err                       error // why the stream ended; io.EOF if cleanly
	processingStopped         bool  // further responses are ignored
}

// A processorReplyWaiter is a pending wait for a response from the processor.
// The processor may extend its timeout once.
type processorReplyWaiter struct {
	timer           *time.Timer
	timeoutExtended bool
	sendInProgress  bool // the request is still being sent
	timedOut        bool
}

// maxQueuedResponseBytes limits the size of the processor's responses that are
// waiting to be forwarded. Envoy's buffers hold the same amount.
const maxQueuedResponseBytes = 1 << 20

// defaultMaxMessageBytes is the default size limit for a message from the
// external processor, and equals gRPC's usual limit. If the body buffer limit
// is larger, the message limit grows with it, so that the processor can return
// any body that it was sent.
const defaultMaxMessageBytes = 4 << 20

func newProcessorSession(f *httpFilter, s *routeOverridableSettings, x *filter.Exchange) *session {
	c := &session{parentFilter: f, routeOverridableSettings: s, exchange: x, mode: s.processingMode,
		protocolConfig: &servicev3.ProtocolConfiguration{
			RequestBodyMode:                         s.processingMode[dirRequest].bodyMode,
			ResponseBodyMode:                        s.processingMode[dirResponse].bodyMode,
			SendBodyWithoutWaitingForHeaderResponse: f.eagerBody,
		}}
	c.responseMemory, c.maxMessageBytes = x.NewReservation(),
		max(defaultMaxMessageBytes, x.BodyLimit()+maxQueuedResponseBytes)
	c.stateChanged.L = &c.mu
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	h := message.Head{}
	x.InjectTrace(&h)
	c.traceHeaders = h.Fields
	return c
}

// errRequestEnded is returned for operations on a session whose request has
// ended.
var errRequestEnded = errors.New("request has already ended")

// close ends the session. It is called when the request ends.
func (c *session) close() {
	c.stop()
	if c.observed != nil {
		c.observabilityDrainTimer = time.AfterFunc(c.parentFilter.deferredCloseTimeout,
			func() { c.cancel(errRequestEnded) })
		close(c.observed) // queued messages are still sent
		return
	}
	c.closeStream()
}

// stop ends the processing, so that no more messages are sent to the processor,
// and wakes all waiters. It reports whether the session had already been
// stopped.
func (c *session) stop() (wasStopped bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	wasStopped, c.processingStopped = c.processingStopped, true
	c.stateChanged.Broadcast()
	return wasStopped
}

// closeStream closes the sending side of the stream, and gives the processor a
// grace period to close its side.
func (c *session) closeStream() {
	grace := time.Second // as in Envoy
	if c.parentFilter.observabilityMode {
		grace = c.parentFilter.deferredCloseTimeout
	}
	if !c.sendMu.TryLock() {
		// A send blocks for as long as the processor does not read.
		stuck := time.AfterFunc(grace, func() { c.cancel(errRequestEnded) })
		c.sendMu.Lock()
		stuck.Stop()
	}
	defer c.sendMu.Unlock()
	if c.stream != nil {
		c.parentFilter.incCounter("streams_closed")
	}
	if c.sendClosed || c.stream == nil {
		c.sendClosed = true
		c.cancel(errRequestEnded)
		return
	}
	c.sendClosed, c.closeTimer = true, time.AfterFunc(grace, func() { c.cancel(errRequestEnded) })
	_ = c.stream.CloseSend() // fails only if the stream has ended
}

// isStopped reports whether the session has stopped sending messages to the
// processor.
func (c *session) isStopped() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.processingStopped
}

// send sends q to the processor, and opens the stream if necessary. A failure
// of the stream is also reported to the goroutine that waits for the response.
func (c *session) send(q *procRequest) error {
	if c.httpService != nil {
		return c.sendOverHTTP(q)
	}
	c.sendMu.Lock()
	defer c.sendMu.Unlock()
	if c.sendClosed {
		return errRequestEnded
	}
	c.parentFilter.incCounter("stream_msgs_sent")
	if c.stream != nil {
		c.firstMessage = nil
		return c.stream.Send(q)
	}
	c.parentFilter.incCounter("streams_started")
	if !c.parentFilter.observabilityMode {
		q.ProtocolConfig = c.protocolConfig
	}
	stream, err := c.openStream(q)
	if rpc.IsUnprocessedCallError(err) {
		stream, err = c.openStream(q)
	}
	if err != nil {
		c.sendClosed = true
		c.recordStreamEnd(err)
		return err
	}
	c.stream, c.firstMessage = stream, q
	go c.receiveLoop(stream)
	return nil
}

func (c *session) openStream(q *procRequest) (*rpc.Stream, error) {
	return c.grpcService.Open(c.ctx, c.parentFilter.Clusters, grpcProcessMethodPath, q, func(h *message.Head) {
		h.Fields.CopyFrom(&c.traceHeaders)
	})
}

// receiveLoop receives and queues the processor's responses until the stream s
// ends.
func (c *session) receiveLoop(s *rpc.Stream) {
	receiving := 0
	limit := rpc.ResponseBodyLimit{MaxBytes: c.maxMessageBytes, ReserveMemory: func(n int) bool {
		if !c.responseMemory.Grow(2 * n) { // Decoding makes a copy.
			return false
		}
		receiving = 2 * n
		return true
	}}
	for {
		a := &procResponse{}
		s.MaxReceiveBytes = limit
		err := s.Receive(a)
		c.responseMemory.Grow(-receiving)
		receiving = 0
		if err == nil {
			c.enqueueResponse(a)
			continue
		}
		if isProxyLimitError(err) {
			// The stream is still open, so a send may be blocked.
			c.cancel(err)
		}
		c.sendMu.Lock()
		s.Close()
		// The processor was closing the connection.
		if q := c.firstMessage; q != nil && rpc.IsUnprocessedCallError(err) && !c.sendClosed {
			c.firstMessage = nil
			if s, err = c.openStream(q); err == nil {
				c.stream = s
				c.sendMu.Unlock()
				continue
			}
		}
		// The timer would keep the session in memory, and with it one second's
		// worth of requests.
		if c.sendClosed = true; c.closeTimer != nil {
			c.closeTimer.Stop()
			c.cancel(errRequestEnded)
		}
		c.sendMu.Unlock()
		c.recordStreamEnd(err)
		return
	}
}

// recordStreamEnd records that the processor's stream has ended with err, and
// wakes all waiters.
func (c *session) recordStreamEnd(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = err
	}
	if !c.processingStopped {
		if err == io.EOF {
			c.parentFilter.incCounter("streams_closed")
		} else if !errors.Is(err, errMessageTimeout) {
			c.parentFilter.incCounter("streams_failed")
		}
	}
	c.stateChanged.Broadcast()
}

// estimateQueuedResponseBytes estimates the memory that a response uses while
// it is queued.
func estimateQueuedResponseBytes(a *procResponse) int {
	const overhead = 512
	return proto.Size(a) + overhead
}

// enqueueResponse queues a response from the processor for the goroutine that
// waits for it. It blocks while the queue is over its size limit.
func (c *session) enqueueResponse(a *procResponse) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.processingStopped || c.parentFilter.observabilityMode {
		return
	}
	if d := a.GetOverrideMessageTimeout(); d != nil {
		c.extendTimeout(d.AsDuration())
		return
	}
	if r := a.GetImmediateResponse(); r != nil && !c.parentFilter.disableImmediateResponse {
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
	// The waiter will reject it as spurious.
	if !c.startedSendingByDirection[s] || a.GetResponse() == nil && c.waiters[s] == nil {
		s = 1 - s
	}
	if c.discardReplies[s] {
		return
	}
	size := estimateQueuedResponseBytes(a)
	if !c.responseMemory.Grow(size) {
		c.cancel(rpc.ErrNoMemory)
		c.stateChanged.Broadcast()
		return
	}
	c.queuedResponses[s] = append(c.queuedResponses[s], a)
	c.queuedResponseBytes += size
	c.stateChanged.Broadcast()
	// Do not block if the other direction is waiting, because it needs
	// responses from the same stream.
	for c.queuedResponseBytes > maxQueuedResponseBytes && c.waiters[1-s] == nil &&
		!c.processingStopped &&
		!c.discardReplies[s] {
		c.stateChanged.Wait()
	}
}

// extendTimeout handles override_message_timeout by resetting the timeout of a
// pending wait to d.
func (c *session) extendTimeout(d time.Duration) {
	for _, w := range c.waiters {
		if w != nil && w.timer != nil && !w.timeoutExtended && d >= time.Millisecond &&
			d <= c.parentFilter.maxMessageTimeout {
			w.timeoutExtended = true
			w.timer.Reset(d)
			c.parentFilter.incCounter("override_message_timeout_received")
			return
		}
	}
	c.parentFilter.incCounter("override_message_timeout_ignored")
}

// errMessageTimeout is returned if the processor does not respond within
// message_timeout.
var errMessageTimeout = errors.New("message_timeout exceeded")

// An immediateResponseError reports that the processor sent an immediate
// response for the client instead of the expected response.
type immediateResponseError struct{ *servicev3.ImmediateResponse }

func (immediateResponseError) Error() string { return "external processor sent an immediate response" }

// nextResponse waits for the external processor's next ProcessingResponse. s
// selects whether the response must concern the HTTP request or the HTTP
// response. limit is the timeout, and 0 means no timeout.
func (c *session) nextResponse(s httpDirection, limit time.Duration) (*procResponse, error) {
	return c.awaitResponse(s, c.startResponseWait(s, limit, false))
}

// sendWithTimeout sends q and returns the waiter for its response. The timeout
// includes the time for sending, which blocks if the processor stops reading.
func (c *session) sendWithTimeout(s httpDirection, q *procRequest) (*processorReplyWaiter, error) {
	w := c.startResponseWait(s, c.messageTimeout(s), true)
	err := c.send(q)
	c.mu.Lock()
	defer c.mu.Unlock()
	if w.sendInProgress = false; err == nil || w.timedOut || c.immediateResponse != nil {
		return w, nil
	}
	c.endResponseWait(s, w)
	// The processor's status explains more than the failure to send.
	return nil, cmp.Or(context.Cause(c.ctx), c.err, err)
}

// startResponseWait starts the timer that limits how long the external
// processor may take to respond. A limit of 0 means no timeout. The caller must
// pass the result to awaitResponse, which does the actual waiting.
func (c *session) startResponseWait(s httpDirection, limit time.Duration, sending bool) *processorReplyWaiter {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := &processorReplyWaiter{sendInProgress: sending}
	if limit > 0 {
		w.timer = time.AfterFunc(limit, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			if w.timedOut = true; w.sendInProgress {
				c.cancel(errMessageTimeout)
			}
			c.stateChanged.Broadcast()
		})
	}
	c.waiters[s] = w
	c.stateChanged.Broadcast() // enqueueResponse may have to continue
	return w
}

// endResponseWait stops waiting for a response from the external processor, and
// releases the waiter w that startResponseWait returned. The caller must hold
// c.mu.
func (c *session) endResponseWait(s httpDirection, w *processorReplyWaiter) {
	if w.timer != nil {
		w.timer.Stop()
	}
	c.waiters[s] = nil
}

// awaitResponse blocks until the processor's response for the waiter w arrives,
// and returns the response. After an error, the session cannot be used further.
func (c *session) awaitResponse(s httpDirection, w *processorReplyWaiter) (*procResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.endResponseWait(s, w)
	for len(c.queuedResponses[s]) == 0 {
		switch {
		case c.processingStopped, c.isBodyReaderClosed[s]:
			return nil, errRequestEnded
		case c.immediateResponse != nil:
			c.processingStopped = true
			c.parentFilter.incCounter("stream_msgs_received")
			return nil, immediateResponseError{c.immediateResponse}
		case w.timedOut && errors.Is(context.Cause(c.ctx), errMessageTimeout),
			w.timedOut && c.ctx.Err() == nil && c.err == nil:
			c.parentFilter.incCounter("message_timeouts")
			return nil, errMessageTimeout
		case c.ctx.Err() != nil:
			return nil, context.Cause(c.ctx)
		case c.err != nil:
			return nil, c.err
		}
		c.stateChanged.Wait()
	}
	a := c.queuedResponses[s][0]
	c.queuedResponses[s][0] = nil
	c.queuedResponses[s] = c.queuedResponses[s][1:]
	size := estimateQueuedResponseBytes(a)
	c.queuedResponseBytes -= size
	c.responseMemory.Grow(-size)
	c.stateChanged.Broadcast()
	return a, nil
}

// cancelOnDownstreamAbort cancels the stream and wakes all waiters. It is
// called when the client disconnects or the request times out.
func (c *session) cancelOnDownstreamAbort() {
	c.cancel(callout.ErrAborted)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stateChanged.Broadcast()
}

// These errors report protocol violations by the processor. A
// spuriousMessageError is a response that was not expected. An
// invalidMutationError is a mutation that cannot be applied.
type (
	spuriousMessageError string
	invalidMutationError string
)

func (e spuriousMessageError) Error() string { return "spurious message: " + string(e) }
func (e invalidMutationError) Error() string { return string(e) }

// replyForError returns the local reply for err, an error from the external
// processor's stream. It returns nil if the HTTP request or response should
// continue without the processor. bodyLost is true if the proxy sent part of
// the body to the processor without keeping a copy, which rules out continuing.
func (c *session) replyForError(err error, bodyLost bool) *filter.Reply {
	if immediate, ok := errors.AsType[immediateResponseError](err); ok {
		c.parentFilter.incCounter("immediate_responses_sent")
		return c.immediateReply(immediate.ImmediateResponse)
	}
	wasStopped := c.stop()
	if err != io.EOF && !errors.Is(err, errRequestEnded) {
		// This ends a send to a processor that has stopped reading.
		c.cancel(errRequestEnded)
	}
	if isProxyLimitError(err) {
		// Envoy would have applied the response, so failure_mode_allow must
		// not.
		return new(callout.NoMemoryReply("the response of the external processor " + c.clusterName() +
			" exceeds a limit: " + err.Error()))
	}
	if (err == io.EOF || wasStopped) && !bodyLost { // the processor has seen enough
		return nil
	}
	_, isInvalid := errors.AsType[invalidMutationError](err)
	_, isSpurious := errors.AsType[spuriousMessageError](err)
	if isSpurious {
		c.parentFilter.incCounter("spurious_msgs_received")
	} else if isInvalid {
		c.parentFilter.incCounter("stream_msgs_received")
	}
	open := c.failOpen && !bodyLost && !isInvalid
	if !errors.Is(err, errRequestEnded) && !errors.Is(err, callout.ErrAborted) {
		c.parentFilter.Outages.RecordCall("the external processor", c.clusterName(), !open, err)
	}
	if open {
		c.parentFilter.incCounter("failure_mode_allowed")
		c.failedOpen.Store(new(err))
		return nil
	}
	c.parentFilter.incCounter("immediate_responses_sent")
	r := &filter.Reply{
		Status: c.parentFilter.errorStatus, Cause: failures.FilterFailed,
		Reason: "the external processor " + c.clusterName() + " failed: " + err.Error(),
	}
	var statusErr *rpc.StatusError
	switch {
	case errors.Is(err, errMessageTimeout):
		r.Status, r.Details = 504, "ext_proc_error_per-message_timeout_exceeded"
	case isInvalid, isSpurious:
		r.Details = sanitizeResponseCodeDetails(err.Error())
	case errors.As(err, &statusErr):
		r.Details = sanitizeResponseCodeDetails(fmt.Sprintf("ext_proc_error_gRPC_error_%d{%s}",
			statusErr.Code, statusErr.Message))
	case c.httpService != nil:
		r.Details = "ext_proc_error_HTTP_ERROR"
	default:
		r.Details = "ext_proc_error_gRPC_error_14{" + sanitizeResponseCodeDetails(err.Error()) + "}"
	}
	return r
}

// isProxyLimitError reports whether err was caused by one of the proxy's own
// limits rather than by the external processor.
func isProxyLimitError(err error) bool {
	return errors.Is(err, rpc.ErrNoMemory) || errors.Is(err, rpc.ErrResponseTooLarge)
}

// clusterName returns the name of the processor's cluster, for logs and error
// messages.
func (c *session) clusterName() string {
	if c.httpService != nil {
		return c.httpService.Cluster
	}
	return c.grpcService.Cluster
}

// immediateReply converts the processor's immediate response to a local reply.
func (c *session) immediateReply(r *servicev3.ImmediateResponse) *filter.Reply {
	out := &filter.Reply{
		Status: int(r.GetStatus().GetCode()), Body: string(r.GetBody()),
		Details: sanitizeResponseCodeDetails(r.GetDetails()),
		Reason:  "the external processor sent an immediate response",
	}
	if out.Status < 200 || out.Status > 599 {
		out.Status = 200
	}
	if r.GetGrpcStatus() != nil {
		out.GRPCStatus = telemetry.GRPC(r.GetGrpcStatus().GetStatus())
	}
	var h header.Fields
	if err := c.parentFilter.applyHeaderMutation(callout.HeaderView{Fields: &h}, r.GetHeaders(), false); err != nil {
		c.parentFilter.Log.Debug("failed to apply the headers of an external processor's response", "error", err)
	}
	for name, value := range h.Lines {
		out.Headers = append(out.Headers, name, value)
	}
	return out
}
