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

	"github.com/gowaypoint/gowaypoint/internal/shared/failurereason"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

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
	seen *filter.Redactor // exchange.Seen, for other goroutines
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
	se := &session{
		parentFilter:             f,
		routeOverridableSettings: s,
		seen:                     x.Seen,
		exchange:                 x,
		mode:                     s.processingMode,
		protocolConfig: &servicev3.ProtocolConfiguration{
			RequestBodyMode:                         s.processingMode[dirRequest].bodyMode,
			ResponseBodyMode:                        s.processingMode[dirResponse].bodyMode,
			SendBodyWithoutWaitingForHeaderResponse: f.eagerBody,
		},
	}
	se.responseMemory = x.NewReservation()
	se.maxMessageBytes = max(defaultMaxMessageBytes, x.BodyLimit()+maxQueuedResponseBytes)
	se.stateChanged.L = &se.mu
	se.ctx, se.cancel = context.WithCancelCause(context.Background())
	h := message.Head{}
	x.InjectTrace(&h)
	se.traceHeaders = h.Fields
	return se
}

// errRequestEnded is returned for operations on a session whose request has
// ended.
var errRequestEnded = errors.New("request has already ended")

// close ends the session. It is called when the request ends.
func (se *session) close() {
	se.stop()
	if se.observed != nil {
		se.observabilityDrainTimer = time.AfterFunc(se.parentFilter.deferredCloseTimeout,
			func() { se.cancel(errRequestEnded) })
		close(se.observed) // queued messages are still sent
		return
	}
	se.closeStream()
}

// stop ends the processing, so that no more messages are sent to the processor,
// and wakes all waiters. It reports whether the session had already been
// stopped.
func (se *session) stop() (wasStopped bool) {
	se.mu.Lock()
	defer se.mu.Unlock()
	wasStopped = se.processingStopped
	se.processingStopped = true
	se.stateChanged.Broadcast()
	return wasStopped
}

// closeStream closes the sending side of the stream, and gives the processor a
// grace period to close its side.
func (se *session) closeStream() {
	grace := time.Second // as in Envoy
	if se.parentFilter.observabilityMode {
		grace = se.parentFilter.deferredCloseTimeout
	}
	if !se.sendMu.TryLock() {
		// A send blocks for as long as the processor does not read.
		stuck := time.AfterFunc(grace, func() { se.cancel(errRequestEnded) })
		se.sendMu.Lock()
		stuck.Stop()
	}
	defer se.sendMu.Unlock()
	if se.stream != nil {
		se.parentFilter.incCounter("streams_closed")
	}
	if se.sendClosed || se.stream == nil {
		se.sendClosed = true
		se.cancel(errRequestEnded)
		return
	}
	se.closeTimer = time.AfterFunc(grace, func() { se.cancel(errRequestEnded) })
	se.sendClosed = true
	_ = se.stream.CloseSend() // fails only if the stream has ended
}

// isStopped reports whether the session has stopped sending messages to the
// processor.
func (se *session) isStopped() bool {
	se.mu.Lock()
	defer se.mu.Unlock()
	return se.processingStopped
}

// send sends q to the processor, and opens the stream if necessary. A failure
// of the stream is also reported to the goroutine that waits for the response.
func (se *session) send(q *procRequest) error {
	if se.httpService != nil {
		return se.sendOverHTTP(q)
	}
	se.sendMu.Lock()
	defer se.sendMu.Unlock()
	if se.sendClosed {
		return errRequestEnded
	}
	se.parentFilter.incCounter("stream_msgs_sent")
	if se.stream != nil {
		se.firstMessage = nil
		err := se.stream.Send(q)
		if errors.Is(err, rpc.ErrUnsendable) {
			// The stream is healthy, so the waiter would only see a timeout.
			se.cancel(err)
		}
		return err
	}
	se.parentFilter.incCounter("streams_started")
	if !se.parentFilter.observabilityMode {
		q.ProtocolConfig = se.protocolConfig
	}
	stream, err := se.openStream(q)
	if rpc.IsUnprocessedCallError(err) {
		stream, err = se.openStream(q)
	}
	if err != nil {
		se.sendClosed = true
		se.recordStreamEnd(err)
		return err
	}
	se.stream = stream
	se.firstMessage = q
	go se.receiveLoop(stream)
	return nil
}

func (se *session) openStream(q *procRequest) (*rpc.Stream, error) {
	return se.grpcService.Open(se.ctx, se.parentFilter.Clusters, grpcProcessMethodPath, q, func(h *message.Head) {
		h.Fields.CopyFrom(&se.traceHeaders)
	})
}

// receiveLoop receives and queues the processor's responses until the stream s
// ends.
func (se *session) receiveLoop(s *rpc.Stream) {
	receiving := 0
	limit := rpc.ResponseBodyLimit{
		MaxBytes: se.maxMessageBytes,
		ReserveMemory: func(n int) bool {
			if !se.responseMemory.Grow(2 * n) { // Decoding makes a copy.
				return false
			}
			receiving = 2 * n
			return true
		},
	}
	for {
		a := &procResponse{}
		s.MaxReceiveBytes = limit
		err := s.Receive(a)
		se.responseMemory.Grow(-receiving)
		receiving = 0
		if err == nil {
			se.enqueueResponse(a)
			continue
		}
		if isProxyLimitError(err) {
			// The stream is still open, so a send may be blocked.
			se.cancel(err)
		}
		se.sendMu.Lock()
		s.Close()
		// The processor was closing the connection.
		if q := se.firstMessage; q != nil && rpc.IsUnprocessedCallError(err) && !se.sendClosed {
			se.firstMessage = nil
			if s, err = se.openStream(q); err == nil {
				se.stream = s
				se.sendMu.Unlock()
				continue
			}
		}
		// The timer would keep the session in memory, and with it one second's
		// worth of requests.
		se.sendClosed = true
		if se.closeTimer != nil {
			se.closeTimer.Stop()
			se.cancel(errRequestEnded)
		}
		se.sendMu.Unlock()
		se.recordStreamEnd(err)
		return
	}
}

// recordStreamEnd records that the processor's stream has ended with err, and
// wakes all waiters.
func (se *session) recordStreamEnd(err error) {
	se.mu.Lock()
	defer se.mu.Unlock()
	if se.err == nil {
		se.err = err
	}
	if !se.processingStopped {
		if err == io.EOF {
			se.parentFilter.incCounter("streams_closed")
		} else if !errors.Is(err, errMessageTimeout) {
			se.parentFilter.incCounter("streams_failed")
		}
	}
	se.stateChanged.Broadcast()
}

// estimateQueuedResponseBytes estimates the memory that a response uses while
// it is queued.
func estimateQueuedResponseBytes(a *procResponse) int {
	const overhead = 512
	return proto.Size(a) + overhead
}

// enqueueResponse queues a response from the processor for the goroutine that
// waits for it. It blocks while the queue is over its size limit.
func (se *session) enqueueResponse(a *procResponse) {
	se.mu.Lock()
	defer se.mu.Unlock()
	if se.processingStopped || se.parentFilter.observabilityMode {
		return
	}
	if d := a.GetOverrideMessageTimeout(); d != nil {
		se.extendTimeout(d.AsDuration())
		return
	}
	if r := a.GetImmediateResponse(); r != nil && !se.parentFilter.disableImmediateResponse {
		se.immediateResponse = r
		se.stateChanged.Broadcast()
		return
	}
	s := dirRequest
	switch a.GetResponse().(type) {
	case *servicev3.ProcessingResponse_ResponseHeaders, *servicev3.ProcessingResponse_ResponseBody,
		*servicev3.ProcessingResponse_ResponseTrailers:
		s = dirResponse
	}
	// The waiter will reject it as spurious.
	if !se.startedSendingByDirection[s] || (a.GetResponse() == nil && se.waiters[s] == nil) {
		s = 1 - s
	}
	if se.discardReplies[s] {
		return
	}
	size := estimateQueuedResponseBytes(a)
	if !se.responseMemory.Grow(size) {
		se.cancel(rpc.ErrNoMemory)
		se.stateChanged.Broadcast()
		return
	}
	se.queuedResponses[s] = append(se.queuedResponses[s], a)
	se.queuedResponseBytes += size
	se.stateChanged.Broadcast()
	// Do not block if the other direction is waiting, because it needs
	// responses from the same stream.
	for se.queuedResponseBytes > maxQueuedResponseBytes && se.waiters[1-s] == nil &&
		!se.processingStopped &&
		!se.discardReplies[s] {
		se.stateChanged.Wait()
	}
}

// extendTimeout handles override_message_timeout by resetting the timeout of a
// pending wait to d.
func (se *session) extendTimeout(d time.Duration) {
	for _, w := range se.waiters {
		if w != nil && w.timer != nil && !w.timeoutExtended && d >= time.Millisecond &&
			d <= se.parentFilter.maxMessageTimeout {
			w.timeoutExtended = true
			w.timer.Reset(d)
			se.parentFilter.incCounter("override_message_timeout_received")
			return
		}
	}
	se.parentFilter.incCounter("override_message_timeout_ignored")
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
func (se *session) nextResponse(s httpDirection, limit time.Duration) (*procResponse, error) {
	return se.awaitResponse(s, se.startResponseWait(s, limit, false))
}

// sendWithTimeout sends q and returns the waiter for its response. The timeout
// includes the time for sending, which blocks if the processor stops reading.
func (se *session) sendWithTimeout(s httpDirection, q *procRequest) (*processorReplyWaiter, error) {
	w := se.startResponseWait(s, se.messageTimeout(s), true)
	err := se.send(q)
	se.mu.Lock()
	defer se.mu.Unlock()
	w.sendInProgress = false
	if err == nil || w.timedOut || se.immediateResponse != nil {
		return w, nil
	}
	se.endResponseWait(s, w)
	// The processor's status explains more than the failure to send.
	return nil, cmp.Or(context.Cause(se.ctx), se.err, err)
}

// startResponseWait starts the timer that limits how long the external
// processor may take to respond. A limit of 0 means no timeout. The caller must
// pass the result to awaitResponse, which does the actual waiting.
func (se *session) startResponseWait(s httpDirection, limit time.Duration, sending bool) *processorReplyWaiter {
	se.mu.Lock()
	defer se.mu.Unlock()
	w := &processorReplyWaiter{sendInProgress: sending}
	if limit > 0 {
		w.timer = time.AfterFunc(limit, func() {
			se.mu.Lock()
			defer se.mu.Unlock()
			w.timedOut = true
			if w.sendInProgress {
				se.cancel(errMessageTimeout)
			}
			se.stateChanged.Broadcast()
		})
	}
	se.waiters[s] = w
	se.stateChanged.Broadcast() // enqueueResponse may have to continue
	return w
}

// endResponseWait stops waiting for a response from the external processor, and
// releases the waiter w that startResponseWait returned. The caller must hold
// se.mu.
func (se *session) endResponseWait(s httpDirection, w *processorReplyWaiter) {
	if w.timer != nil {
		w.timer.Stop()
	}
	se.waiters[s] = nil
}

// awaitResponse blocks until the processor's response for the waiter w arrives,
// and returns the response. After an error, the session cannot be used further.
func (se *session) awaitResponse(s httpDirection, w *processorReplyWaiter) (*procResponse, error) {
	se.mu.Lock()
	defer se.mu.Unlock()
	defer se.endResponseWait(s, w)
	for len(se.queuedResponses[s]) == 0 {
		switch {
		case se.processingStopped, se.isBodyReaderClosed[s]:
			return nil, errRequestEnded
		case se.immediateResponse != nil:
			se.processingStopped = true
			se.parentFilter.incCounter("stream_msgs_received")
			return nil, immediateResponseError{se.immediateResponse}
		case w.timedOut && errors.Is(context.Cause(se.ctx), errMessageTimeout),
			w.timedOut && se.ctx.Err() == nil && se.err == nil:
			se.parentFilter.incCounter("message_timeouts")
			return nil, errMessageTimeout
		case se.ctx.Err() != nil:
			return nil, context.Cause(se.ctx)
		case se.err != nil:
			return nil, se.err
		}
		se.stateChanged.Wait()
	}
	a := se.queuedResponses[s][0]
	se.queuedResponses[s][0] = nil
	se.queuedResponses[s] = se.queuedResponses[s][1:]
	size := estimateQueuedResponseBytes(a)
	se.queuedResponseBytes -= size
	se.responseMemory.Grow(-size)
	se.stateChanged.Broadcast()
	return a, nil
}

// cancelOnDownstreamAbort cancels the stream and wakes all waiters. It is
// called when the client disconnects or the request times out.
func (se *session) cancelOnDownstreamAbort() {
	se.cancel(callout.ErrAborted)
	se.mu.Lock()
	defer se.mu.Unlock()
	se.stateChanged.Broadcast()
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
func (se *session) replyForError(err error, bodyLost bool) *filter.Reply {
	if immediate, ok := errors.AsType[immediateResponseError](err); ok {
		se.parentFilter.incCounter("immediate_responses_sent")
		return se.immediateReply(immediate.ImmediateResponse)
	}
	wasStopped := se.stop()
	if err != io.EOF && !errors.Is(err, errRequestEnded) {
		// This ends a send to a processor that has stopped reading.
		se.cancel(errRequestEnded)
	}
	if isProxyLimitError(err) {
		// Envoy would have applied the response, so failure_mode_allow must
		// not.
		return new(callout.NoMemoryReply("the response of the external processor " + se.clusterName() +
			" exceeds a limit: " + err.Error()))
	}
	if (err == io.EOF || wasStopped) && !bodyLost { // the processor has seen enough
		return nil
	}
	_, isInvalid := errors.AsType[invalidMutationError](err)
	_, isSpurious := errors.AsType[spuriousMessageError](err)
	if isSpurious {
		se.parentFilter.incCounter("spurious_msgs_received")
	} else if isInvalid {
		se.parentFilter.incCounter("stream_msgs_received")
	}
	open := se.failOpen && !bodyLost && !isInvalid && !errors.Is(err, rpc.ErrUnsendable)
	if !errors.Is(err, errRequestEnded) && !errors.Is(err, callout.ErrAborted) {
		se.parentFilter.Outages.RecordCall("the external processor", se.clusterName(), !open, err)
	}
	if open {
		se.parentFilter.incCounter("failure_mode_allowed")
		se.failedOpen.Store(new(err))
		return nil
	}
	se.parentFilter.incCounter("immediate_responses_sent")
	r := &filter.Reply{
		Status: se.parentFilter.errorStatus,
		Cause:  failures.FilterFailed,
		Reason: failurereason.ExternalProcessor + se.clusterName() + " failed: " + err.Error(),
	}
	var statusErr *rpc.StatusError
	switch {
	case errors.Is(err, errMessageTimeout):
		r.Status = 504
		r.Details = "ext_proc_error_per-message_timeout_exceeded"
	case isInvalid, isSpurious:
		r.Details = sanitizeResponseCodeDetails(err.Error())
	case errors.As(err, &statusErr):
		r.Details = sanitizeResponseCodeDetails(fmt.Sprintf("ext_proc_error_gRPC_error_%d{%s}",
			statusErr.Code, statusErr.Message))
	case se.httpService != nil:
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
func (se *session) clusterName() string {
	if se.httpService != nil {
		return se.httpService.Cluster
	}
	return se.grpcService.Cluster
}

// immediateReply converts the processor's immediate response to a local reply.
func (se *session) immediateReply(r *servicev3.ImmediateResponse) *filter.Reply {
	out := &filter.Reply{
		Status:  int(r.GetStatus().GetCode()),
		Body:    string(r.GetBody()),
		Details: sanitizeResponseCodeDetails(r.GetDetails()),
		Reason:  failurereason.ExternalProcessor + "sent an immediate response",
	}
	if out.Status < 200 || out.Status > 599 {
		out.Status = 200
	}
	if r.GetGrpcStatus() != nil {
		out.GRPCStatus = telemetry.GRPC(r.GetGrpcStatus().GetStatus())
	}
	var h header.Fields
	if err := se.parentFilter.applyHeaderMutation(callout.HeaderView{Fields: &h}, r.GetHeaders(), false); err != nil {
		se.parentFilter.Log.Debug("failed to apply the headers of an external processor's response", "error", err)
	}
	for name, value := range h.Lines {
		out.Headers = append(out.Headers, name, value)
	}
	return out
}
