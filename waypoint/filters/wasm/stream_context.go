package wasm

import (
	"errors"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A streamContext is the state of one request in a plugin, which the ABI calls
// a stream context. It stays in one instance, and its fields are guarded by
// that instance's lock.
type streamContext struct {
	filter    *httpFilter
	exchange  *filter.Exchange
	instance  *moduleInstance
	contextID uint32
	// stateByDirection holds the state of the request and of the response,
	// indexed by direction.
	stateByDirection [2]httpMessageState
	// synchronous is true while the request's own goroutine is running in the
	// instance or waiting for the plugin. The exchange x may be used only then.
	synchronous bool
	// telemetrySnapshot is a copy of the telemetry record from when the last
	// headers were forwarded. Body callbacks use it, because they may run on
	// another goroutine.
	telemetrySnapshot *telemetry.Record
	// inLogPhase is true once the request has ended. The plugin can then read
	// the request and response headers, but can only set properties.
	inLogPhase          bool
	properties          map[string]string // set by proxy_set_property
	storedPropertyBytes int               // see maxPropertyBytes
	// bytesAddedByPlugin is the size of the headers and local replies that the
	// plugin has added. headerReservation reserves these bytes, and is nil until it is
	// needed.
	bytesAddedByPlugin int
	headerReservation  *filter.MemoryReservation
	// visibleBody is the size of the bodies that the plugin has seen.
	visibleBody       int
	pendingLocalReply *filter.Reply
	// failedCall is the reply for a header that the plugin could not set, or for a
	// call over a limit. Some SDKs trap after such a call, which must not let the
	// request fail open.
	failedCall atomic.Pointer[filter.Reply]
	// closeRequested is true if the plugin has called proxy_close_stream.
	// finished is true once the request has ended.
	closeRequested, finished bool
	// pluginFailedOpen holds the error if the plugin has failed and its failure
	// policy lets the request continue without it. It is atomic because bodies
	// read it without the instance's lock.
	pluginFailedOpen atomic.Pointer[error]
	// finishCalled is like finished, but is used only by the request's own
	// goroutine, without the lock.
	finishCalled bool
}

// An httpMessageState is the state of the request or of the response in a stream
// context.
type httpMessageState struct {
	head                  *message.Head             // nil unless the plugin is processing it
	trailers              *header.Fields            // nil unless the plugin is processing them
	pluginBody            *pluginBody               // nil until the body is taken
	body                  *[]byte                   // the current chunk and any paused bytes
	bodyMemoryReservation *filter.MemoryReservation // reserves body
	lastCallbackStatus    uint32
	resumedByPlugin       bool
	wakeSignal            chan struct{} // signaled by wakeUp
}

const (
	directionRequest = iota
	directionResponse
)

var errInstanceTerminated = errors.New("the plugin instance terminated and lost the request's state")

// createContext creates the request's context in the instance in. The caller
// must hold the instance's lock.
func (s *streamContext) createContext(in *moduleInstance) error {
	in.lastContextID++
	s.instance = in
	s.contextID = in.lastContextID
	in.streamContextsByID[s.contextID] = s
	_, err := in.invoke(s, onContextCreate, uint64(s.contextID), rootContextID)
	return err
}

// lockHealthyInstance locks a Wasm instance for the request, and returns the
// request's proxy-wasm context in that instance. Normally the result is s
// itself.
//
// If the request's instance has been terminated, the result is a new context in
// another instance. The plugin there is shown a copy of the request headers,
// and any changes that it makes to the copy are discarded. A body that is
// already streaming keeps using the old context s.
func (s *streamContext) lockHealthyInstance() (*streamContext, error) {
	if s.instance.lockIfHealthy() {
		s.synchronous = true
		return s, nil
	}
	in, err := s.filter.plugin.acquireInstance()
	if err != nil {
		return s, err
	}
	migrated := &streamContext{filter: s.filter, exchange: s.exchange, synchronous: true}
	if err = migrated.createContext(in); err == nil && s.exchange.Request != nil {
		head := &message.Head{}
		head.CopyFrom(s.exchange.Request)
		migrated.stateByDirection[directionRequest].head = head
		_, err = in.invoke(migrated, onRequestHeaders, uint64(migrated.contextID), countHeaders(head), 1)
		migrated.stateByDirection[directionRequest] = httpMessageState{}
		migrated.pendingLocalReply = nil
		migrated.closeRequested = false
	}
	if err != nil {
		in.unlock()
		return s, err
	}
	s.exchange.SetPrivateData(s.filter, migrated)
	s.exchange.OnEnd(migrated.onRequestEnd)
	return migrated, nil
}

// countHeaders returns the number of headers in h as it is reported to plugins,
// including pseudo-headers.
func countHeaders(h *message.Head) (n uint64) {
	for _, p := range [...]string{h.Authority, h.Path, h.Method, h.Scheme, h.Upgrade, h.VisibleConnection()} {
		if p != "" {
			n++
		}
	}
	if h.Status != 0 {
		n++
	}
	return n + uint64(h.Fields.Len())
}

// invokeHTTP calls the Wasm plugin's callback e for headers, body data or
// trailers. direction selects the request or the response. size is the number
// of headers or body bytes, and last is the end_of_stream flag. The result
// paused is true if the plugin wants processing to wait and has not sent a
// local reply.
func (s *streamContext) invokeHTTP(
	direction int, e pluginCallback, size uint64, last bool,
) (paused bool, err error) {
	end := uint64(0)
	if last {
		end = 1
	}
	result, err := s.instance.invoke(s, e, uint64(s.contextID), size, end)
	s.stateByDirection[direction].lastCallbackStatus = result
	return result != 0 && s.pendingLocalReply == nil && !s.stateByDirection[direction].resumedByPlugin, err
}

// processHeaders passes the headers h to the plugin. If the plugin pauses the
// message, it waits until the plugin resumes or ends it.
func (s *streamContext) processHeaders(direction int, h *message.Head) error {
	d := &s.stateByDirection[direction]
	s.exchange.Remember(h)
	d.head = h
	d.resumedByPlugin = false
	paused, err := s.invokeHTTP(direction, httpCallbacks[direction].head, countHeaders(h),
		!s.exchange.HasBody())
	switch {
	case !paused:
	case d.lastCallbackStatus == headersStatusStopIteration && s.filter.plugin.allowStopIteration &&
		s.exchange.HasBody() &&
		s.exchange.Request.Upgrade == "":
		err = s.feedBody(direction)
	default:
		err = s.waitForResume(direction, func(woken <-chan struct{}) error {
			return callout.WaitUnlessAborted(s.exchange, woken)
		})
	}
	d.head = nil
	d.resumedByPlugin = false
	return err
}

// headersStatusStopIteration is the result of a headers callback that pauses
// only the headers, if allow_on_headers_stop_iteration is set.
const headersStatusStopIteration = 1

// interceptBody returns a reader that passes the body through the Wasm plugin's
// body callbacks. direction selects the request body or the response body. The
// first call for a direction creates the reader, and stops the proxy from
// forwarding the original body directly.
func (s *streamContext) interceptBody(direction int) *pluginBody {
	d := &s.stateByDirection[direction]
	if d.pluginBody == nil {
		if s.headerReservation == nil {
			// Body callbacks cannot touch the exchange.
			s.headerReservation = s.exchange.NewReservation()
		}
		d.pluginBody = newPluginBody(s, direction, s.exchange.TakeBody())
	}
	return d.pluginBody
}

// feedBody feeds the body to a Wasm plugin that has paused processing in its
// headers callback. The headers are not forwarded during this time. The method
// returns when the plugin resumes or ends the request or response.
func (s *streamContext) feedBody(direction int) error {
	b := s.interceptBody(direction)
	b.resumeSignal = s.wakeChannel(direction)
	b.areHeadersPaused = true
	if !s.exchange.OnAbort(b.Close) {
		return callout.ErrAborted
	}
	defer s.exchange.OnAbort(nil)
	s.instance.unlock()
	for b.areHeadersPaused && b.err == nil {
		b.processNextChunk(message.LargeChunkSize)
	}
	s.instance.mu.lock()
	if reply, ok := errors.AsType[*filter.Reply](b.err); ok {
		s.pendingLocalReply = reply
	} else if b.areHeadersPaused && direction == directionResponse {
		// The plugin has not approved the headers, so they must not be sent.
		s.pendingLocalReply = &filter.Reply{
			Status:  http.StatusBadGateway,
			Details: "wasm_response_aborted",
			Cause:   failures.CutOff,
			Reason:  b.err.Error(),
		}
	} else if b.areHeadersPaused {
		return callout.ErrAborted
	}
	return nil
}

// waitForResume blocks until the Wasm plugin resumes the paused request or
// response, as selected by direction, or ends the request.
//
// It blocks by calling the function wait, with the Wasm instance unlocked. That
// function must return when its channel receives a value. waitForResume returns
// an error if wait fails or the instance is terminated. The caller must hold
// the instance's lock, and holds it again on return.
func (s *streamContext) waitForResume(direction int, wait func(woken <-chan struct{}) error) error {
	d := &s.stateByDirection[direction]
	woken := s.wakeChannel(direction)
	// A wake-up may be stale or for the other direction.
	for !d.resumedByPlugin && !s.closeRequested && s.pendingLocalReply == nil {
		if s.instance.terminated.Load() {
			return s.instance.terminatedError()
		}
		s.instance.unlock()
		err := wait(woken)
		s.instance.mu.lock()
		if err != nil {
			return err
		}
	}
	return nil
}

// wakeChannel returns the channel that wakeUp signals for the given direction.
// The caller must hold the instance's lock.
func (s *streamContext) wakeChannel(direction int) <-chan struct{} {
	if s.stateByDirection[direction].wakeSignal == nil {
		s.stateByDirection[direction].wakeSignal = make(chan struct{}, 1)
	}
	return s.stateByDirection[direction].wakeSignal
}

// wakeUp wakes the goroutines that are waiting for the plugin to resume or end
// the request.
func (s *streamContext) wakeUp() {
	for i := range s.stateByDirection {
		select {
		case s.stateByDirection[i].wakeSignal <- struct{}{}:
		default: // no waiter, or already signaled
		}
	}
}

// skipPlugin replaces the context of a request that the plugin must not see
// again.
type skipPlugin struct{}

// Request implements [filter.HTTPFilter].
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	s := &streamContext{filter: f, exchange: x, synchronous: true}
	in, err := f.plugin.acquireInstance()
	if err != nil {
		x.SetPrivateData(f, skipPlugin{})
		return s.filterAction(nil, err)
	}
	if err = s.createContext(in); err == nil {
		x.SetPrivateData(f, s)
		x.OnEnd(s.onRequestEnd)
		err = s.processHeaders(directionRequest, x.Request)
	}
	if err != nil {
		// Skip the plugin for the local reply. To process it, a new instance
		// would have to see the request that has just made the plugin fail.
		x.SetPrivateData(f, skipPlugin{})
	}
	return s.finishHeaders(directionRequest, err)
}

// finishHeaders completes the processing of request or response headers after
// the Wasm plugin's callback has run. err is the callback's error, or nil. If
// the plugin has callbacks for the body or trailers, the body is routed through
// the plugin. finishHeaders then unlocks the Wasm instance, and returns whether
// the filter chain should continue or stop.
func (s *streamContext) finishHeaders(direction int, err error) filter.Action {
	reply := s.takeLocalReply()
	has := &s.filter.plugin.module.hasCallback
	e := httpCallbacks[direction]
	if err == nil && reply == nil && s.exchange.HasBody() &&
		(has[e.body] || has[e.trailers] || s.stateByDirection[direction].pluginBody != nil) {
		s.snapshotTelemetry()
		s.exchange.SetBodySource(s.interceptBody(direction))
	}
	s.synchronous = false
	s.instance.unlock()
	return s.filterAction(reply, err)
}

// filterAction converts a plugin's local reply or error into the
// [filter.Action] for the filter chain. The reply and the error may both be
// nil.
func (s *streamContext) filterAction(reply *filter.Reply, err error) filter.Action {
	if errors.Is(err, callout.ErrAborted) {
		return filter.Abandon
	}
	if err != nil {
		reply = s.failureReply(err)
		s.recordFailOpen(s.exchange)
	}
	if reply != nil {
		return s.exchange.SendLocalReply(*reply)
	}
	return filter.Continue
}

// telemetryRecord returns the request attributes that the Wasm plugin can read.
// While the plugin processes the response, the result is a copy of the
// request's telemetry record with the response status and headers added. The
// original record gets those only after the response headers have been sent.
func (s *streamContext) telemetryRecord() *telemetry.Record {
	h := s.exchange.Response
	if h == nil || s.inLogPhase {
		return s.exchange.Record
	}
	r := *s.exchange.Record
	r.ResponseCode = h.Status
	r.ResponseHeaders = h
	return &r
}

// snapshotTelemetry copies the request's telemetry record, from which the
// plugin reads request properties during its body callbacks.
func (s *streamContext) snapshotTelemetry() {
	copyOf := func(h *message.Head) *message.Head {
		out := &message.Head{}
		out.CopyFrom(h)
		return out
	}
	seen := *s.telemetryRecord()
	seen.RequestHeaders = copyOf(s.exchange.Request)
	seen.Metadata = nil
	seen.FilterState = nil
	if s.exchange.Response != nil {
		seen.ResponseHeaders = copyOf(s.exchange.Response)
	}
	s.telemetrySnapshot = &seen
}

// takeLocalReply returns and clears the local reply that the plugin has sent.
// It returns a 503 if the plugin has closed the stream without a reply, and nil
// if the request continues.
func (s *streamContext) takeLocalReply() (r *filter.Reply) {
	r = s.pendingLocalReply
	s.pendingLocalReply = nil
	if r == nil && s.closeRequested {
		r = newLocalReply(s.filter.plugin, http.StatusServiceUnavailable, "wasm_close_stream", "", nil, 14)
	}
	return r
}

// Response implements [filter.ResponseFilter].
func (f *httpFilter) Response(x *filter.Exchange) {
	s, _ := x.PrivateData(f).(*streamContext)
	if s == nil || s.pluginFailedOpen.Load() != nil {
		return
	}
	s, err := s.lockHealthyInstance()
	if err != nil {
		s.filterAction(nil, err)
		return
	}
	s.finishHeaders(directionResponse, s.processHeaders(directionResponse, x.Response))
}

// Finish implements [filter.RequestEndObserver]. It calls proxy_on_log and
// deletes the request's context.
func (f *httpFilter) Finish(x *filter.Exchange) {
	switch s := x.PrivateData(f).(type) {
	case *streamContext:
		x.SetPrivateData(f, skipPlugin{})
		s.recordFailOpen(x) // a body callback cannot use x
		s.finish(true)
	case nil:
		f.logUnseenRequest(x)
	}
}

// logUnseenRequest runs the log phase for a request that ended before it reached
// the plugin, as Envoy does. The plugin can therefore classify denied requests.
func (f *httpFilter) logUnseenRequest(x *filter.Exchange) {
	if !f.plugin.module.hasCallback[onLog] || x.Record.Flags.Has(telemetry.FlagOverloadManagerTerminated) {
		return
	}
	s := &streamContext{filter: f, exchange: x, finished: true}
	in, err := f.plugin.acquireInstance()
	if err == nil {
		err = s.createContext(in)
		in.unlock()
	}
	if err != nil {
		f.plugin.reportError(err)
		return
	}
	s.finish(true)
}

// recordFailOpen reports to x if the request has continued without the plugin.
func (s *streamContext) recordFailOpen(x *filter.Exchange) {
	if err := s.pluginFailedOpen.Load(); err != nil {
		x.RecordFailOpen(failures.FilterFailed, "Wasm plugin "+s.filter.plugin.name+" failed: "+(*err).Error())
	}
}

// onRequestEnd runs when the request ends. It deletes the request's proxy-wasm
// context, without calling proxy_on_log. If the filter's Finish method has
// already deleted the context, it does nothing.
func (s *streamContext) onRequestEnd() { s.finish(false) }

func (s *streamContext) finish(log bool) {
	if s.finishCalled {
		return
	}
	s.finishCalled = true
	if !s.instance.lockIfHealthy() { // the request's state is already lost
		return
	}
	defer s.instance.unlock()
	s.finished = true
	s.synchronous = true
	s.inLogPhase = true
	for _, e := range []pluginCallback{onLog, onDone, onDelete} {
		if e == onLog && !log {
			continue
		}
		if _, err := s.instance.invoke(s, e, uint64(s.contextID)); err != nil {
			s.filter.plugin.reportError(err)
			break
		}
	}
	s.synchronous = false
	delete(s.instance.streamContextsByID, s.contextID)
}

// failureReply reports the plugin's failure err and returns the local reply for
// the request. It returns nil if the failure policy lets the request continue
// without the plugin.
func (s *streamContext) failureReply(err error) *filter.Reply {
	f := s.filter
	f.plugin.reportError(err)
	if reply := s.failedCall.Load(); reply != nil {
		return reply
	}
	if f.failOpen && !isLimitError(err) {
		s.pluginFailedOpen.Store(new(err))
		return nil
	}
	return s.pluginFailedReply(err.Error())
}

// pluginFailedReply returns the local reply for a request that the plugin could
// not process for the given reason.
func (s *streamContext) pluginFailedReply(reason string) *filter.Reply {
	return &filter.Reply{
		Status:     http.StatusServiceUnavailable,
		Details:    "wasm_fail_stream",
		GRPCStatus: telemetry.GRPC(14),
		Cause:      failures.FilterFailed,
		Reason:     "Wasm plugin " + s.filter.plugin.name + " failed: " + reason,
	}
}

// newLocalReply returns a local reply that the plugin p sends instead of an
// upstream response. grpc is used as the gRPC status if it is a valid code.
func newLocalReply(p *configuredPlugin, status int, details, body string, headers []string, grpc uint32) *filter.Reply {
	r := &filter.Reply{
		Status:  status,
		Body:    body,
		Details: strings.Join(strings.Fields(details), "_"),
		Headers: headers,
		Cause:   failures.ConfiguredAnswer,
		Reason:  "Wasm plugin " + p.name + " sent the response",
	}
	if r.Details == "" {
		r.Details = "wasm_local_response"
	}
	if grpc <= 16 {
		r.GRPCStatus = telemetry.GRPC(grpc)
	}
	return r
}
