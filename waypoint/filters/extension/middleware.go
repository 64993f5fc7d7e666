package extension

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"runtime/debug"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// A middleware is an adapter that runs a net/http middleware (a handler that
// wraps a next handler) as a proxy filter.
//
// The handler and the proxy take turns running; see coroutine.go. The handler
// starts when the request reaches the filter. It pauses when it calls the next
// handler, and the proxy then forwards the request. It resumes when the
// response arrives, and pauses again after each write of body data.
//
// If the handler passes its ResponseWriter on without wrapping it, the proxy
// forwards the response unchanged. The handler then resumes only after the
// request has ended, and can still measure the request's duration.
//
// A handler may call the next handler on another goroutine and respond without
// waiting, as [http.TimeoutHandler] does. The proxy then stops waiting for the
// upstream.
type middleware struct {
	baseFilter
	handler   http.Handler
	nameCache headerNameCache
	coroutinePool
}

// A call holds the state of one request while a net/http middleware handles it.
type call struct {
	middleware          *middleware
	exchange            *filter.Exchange
	ctx                 requestContext
	extensionAPIRequest extend.Request // returned by extend.Of
	requestAccessor     requestAccessor

	httpRequest              *http.Request // as passed to the middleware
	parsedURL                url.URL
	originalTarget           [3]string  // the initial Path, RawPath and RawQuery
	preallocatedHeaderValues [12]string // backs request.Header if it is small
	requestBodyReader        *requestBody
	// memoryReservation reserves the bodies that the middleware holds. If a
	// reservation fails, outOfMemory is set and the request fails regardless of
	// the middleware's behavior.
	memoryReservation *filter.MemoryReservation
	outOfMemory       atomic.Bool
	// copyUnfinished is true from when next starts to write a response with a
	// body until it has written all of it.
	copyUnfinished atomic.Bool
	// maxReplyBytes is the maximum size of a body that the middleware produces
	// by itself, in bytes.
	maxReplyBytes int

	// middlewareCoroutine is nil once the request has observed that the
	// middleware returned.
	middlewareCoroutine *coroutine
	responseHandled     bool // Response has nothing more to do

	// mu guards the following fields against goroutines that the middleware has
	// started.
	mu             sync.Mutex
	stateChanged   sync.Cond // signals changes of running and returned
	yieldCoroutine func(paused bool) bool

	middlewareRunning  bool // the request is waiting for the middleware
	middlewareReturned bool
	requestEnded       bool
	recoveredPanic     *recoveredPanic

	nextRequest *http.Request // nil until next is called
	passThrough bool
	response    *upstreamResponse // for next to write; nil until it arrives
	responseState

	interruptMu         sync.Mutex // held while interrupting the request
	mustNotAbortRequest bool       // the exchange may have been reused
}

// Request implements [filter.HTTPFilter].
func (m *middleware) Request(x *filter.Exchange) filter.Action {
	x.Remember(x.Request)
	c := &call{
		middleware: m,
		exchange:   x,
		requestAccessor: requestAccessor{
			headerView:   headerView{head: x.Request, ofMiddleware: true},
			exchange:     x,
			owningFilter: &m.baseFilter,
		},
	}
	c.extensionAPIRequest.Exchange = &c.requestAccessor
	c.ctx.middlewareCall = c
	c.stateChanged.L = &c.mu
	if err := c.buildRequest(); err != nil {
		return x.SendLocalReply(filter.Reply{
			Status:  http.StatusBadRequest,
			Details: "bad_path",
			Cause:   failures.BadRequest,
			Reason:  err.Error(),
		})
	}
	x.SetPrivateData(m, c)
	x.OnEnd(c.runMiddlewareToCompletion)
	c.memoryReservation = x.NewReservation()
	c.maxReplyBytes = max(x.BodyLimit(), maxMiddlewareReplyBodyBytes)
	if !x.OnAbort(c.ctx.cancel) {
		return filter.Abandon
	}
	c.middlewareCoroutine = m.coroutinePool.acquire(c)
	calledNext := c.resume()
	x.OnAbort(nil)
	if c.outOfMemory.Load() {
		c.responseHandled = true
		return x.SendLocalReply(c.middleware.outOfMemoryReply())
	}
	if calledNext {
		// The middleware may have ignored the error and restored a part of the
		// body, which the upstream would take for all of it.
		if err := c.clientBodyError(); err != nil {
			c.responseHandled = true
			if reply, ok := errors.AsType[*filter.Reply](err); ok {
				return x.SendLocalReply(*reply)
			}
			return callout.HandleReadError(x, err)
		}
		if reply := c.applyRequestChanges(); reply != nil {
			c.responseHandled = true
			return x.SendLocalReply(*reply)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if calledNext && !c.isLocalReply {
		return filter.Continue
	}
	c.responseHandled = true
	if (c.recoveredPanic != nil && c.recoveredPanic.isErrAbortHandler()) ||
		(c.recoveredPanic == nil && c.ctx.Err() != nil) {
		return filter.Abandon
	}
	return x.SendLocalReply(c.localReply())
}

// reserveMemory reserves n more bytes for the request. It returns false if this
// or an earlier reservation has failed.
func (c *call) reserveMemory(n int) bool {
	if !c.memoryReservation.Grow(n) {
		c.outOfMemory.Store(true)
	}
	return !c.outOfMemory.Load()
}

func (m *middleware) outOfMemoryReply() filter.Reply {
	return callout.NoMemoryReply("not enough memory to buffer a body for extension " + m.logName)
}

// run runs the middleware for this request on a coroutine, and recovers from
// its panics. yield pauses the coroutine.
func (c *call) run(yield func(paused bool) bool) {
	c.yieldCoroutine = yield
	c.middlewareRunning = true
	defer func() {
		v := recover()
		c.mu.Lock()
		defer c.mu.Unlock()
		if v != nil {
			c.recoveredPanic = &recoveredPanic{v, debug.Stack()}
		}
		c.middlewareReturned = true
		if c.copyUnfinished.Load() {
			c.truncatedStatus = c.response.status
		}
		c.stateChanged.Broadcast()
		if !c.middlewareRunning && !c.headersSent { // another goroutine is still waiting in next
			go c.stopWaitingForUpstream()
		}
		for !c.middlewareRunning {
			c.stateChanged.Wait()
		}
		c.middlewareRunning = false
	}()
	c.middleware.handler.ServeHTTP((*responseWriter)(c), c.httpRequest)
}

// serveNextHandler is the "next" handler that a net/http middleware wraps. It
// passes the request on to the remaining filters and the upstream, and writes
// their response to w.
func (m *middleware) serveNextHandler(w http.ResponseWriter, r *http.Request) {
	var c *call
	defer func() {
		v := recover()
		if v == nil {
			return
		}
		if inCoroutine() {
			// The middleware may recover from this panic. Otherwise call.run
			// does.
			panic(v)
		}
		// A goroutine that the middleware has started may have no recover, so
		// the panic must stop here.
		m.logPanic(&recoveredPanic{v, debug.Stack()}, nil)
		if c == nil {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.truncated = true
	}()
	ctx := r.Context()
	c, ok := ctx.Value(callContextKey{}).(*call)
	if !ok {
		panic("extend: the request passed to next must use a context derived from the incoming request")
	}
	if _, bounded := ctx.Deadline(); bounded {
		defer context.AfterFunc(ctx, c.stopWaitingForUpstream)()
	}
	rw, direct := w.(*responseWriter)
	got, passes := c.forwardAndWait(r, direct && (*call)(rw) == c)
	switch {
	case got != nil:
		c.copyResponse(ctx, w, got)
	case !passes:
		abortHandler()
		w.WriteHeader(http.StatusBadGateway)
	}
}

// forwardAndWait implements the middleware's call to the next handler. It sends
// the request r on to the remaining filters and the upstream, and waits for the
// response. direct is true if the middleware has not wrapped the
// ResponseWriter.
//
// There are three possible results:
//
//   - A non-nil response, which the caller must write to the middleware's
//     ResponseWriter.
//   - nil and true, if there is nothing to write because the proxy sends the
//     response to the client itself.
//   - nil and false, if the request ended without a response.
func (c *call) forwardAndWait(r *http.Request, direct bool) (got *upstreamResponse, passes bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nextRequest != nil {
		panic("extend: next was called more than once")
	}
	if c.middlewareReturned {
		return nil, false
	}
	c.nextRequest = r
	c.passThrough = direct
	c.isLocalReply = c.status != 0
	c.pause(nil)
	if c.isLocalReply || c.middlewareReturned {
		return nil, c.isLocalReply
	}
	return c.response, c.passThrough && c.headersSent
}

// stopWaitingForUpstream makes the request stop waiting for the upstream.
func (c *call) stopWaitingForUpstream() {
	c.interruptMu.Lock()
	defer c.interruptMu.Unlock()
	if !c.mustNotAbortRequest {
		c.exchange.AbortRequest()
	}
}

// Response implements [filter.ResponseFilter].
func (m *middleware) Response(x *filter.Exchange) {
	c, ok := x.PrivateData(m).(*call)
	if !ok || c.responseHandled {
		return
	}
	c.responseHandled = true
	x.Remember(x.Response)
	if c.deliverResponse() {
		// Headers that the middleware set before it called next are added to
		// the upstream's, as with httputil.ReverseProxy.
		if name := appendAllHeaders(&x.Response.Fields, c.headerWithoutTrailers()); name != "" {
			x.SendLocalReply(m.failedChangeReply(invalidChange(name)))
		}
		return
	}
	if c.resume() && c.applyResponseChanges(x.Response) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	x.SendLocalReply(c.localReply())
}

// deliverResponse hands the upstream response to the net/http middleware, which
// is blocked in its call to the next handler. It returns true if the response
// bypasses the middleware instead, for example because the middleware has not
// wrapped the ResponseWriter. The proxy then forwards the response unchanged.
func (c *call) deliverResponse() (passes bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.exchange.Response
	switch {
	case c.isLocalReply || c.middlewareReturned:
	case c.passThrough || h.Status == http.StatusSwitchingProtocols:
		c.passThrough = true
		c.headersSent = true
	default:
		c.response = c.middleware.convertUpstreamResponse(h, c.exchange.TakeBody())
	}
	return c.headersSent
}

// runMiddlewareToCompletion lets the middleware run to completion. It is called
// when the request has ended.
func (c *call) runMiddlewareToCompletion() {
	c.exchange.SetPrivateData(c.middleware, nil)
	c.interruptMu.Lock()
	c.mustNotAbortRequest = true
	c.interruptMu.Unlock()

	c.mu.Lock()
	c.requestEnded = true
	passed := c.passThrough && c.headersSent
	c.mu.Unlock()
	if !passed { // the middleware may be waiting for this
		c.ctx.cancel()
	}
	c.resume()
	c.ctx.cancel()
	if c.recoveredPanic != nil && !c.recoveredPanic.isErrAbortHandler() {
		c.middleware.logPanic(c.recoveredPanic, c.exchange)
	}
}
