package extension

import (
	"context"
	"maps"
	"net/http"
	"net/url"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// middleware runs a middleware for net/http as a filter.
//
// A request and its middleware take turns (routine.go). The middleware runs when the request comes by, up to the point where it asks next for the answer. It goes on
// when that comes by, and again for each piece of the body that it writes. If it has not put a ResponseWriter of its own between, the answer passes as it is, and the
// middleware goes on when the request is over: it has nothing to say any more, but may want to note how long all took.
//
// A middleware may ask next on another goroutine, and answer without waiting for it, as http.TimeoutHandler does. Then the request stops waiting for its endpoint.
type middleware struct {
	baseFilter
	handler   http.Handler
	nameCache headerNameCache
	coroutinePool
}

// call is one request in its middleware.
type call struct {
	m             *middleware
	x             *filter.Exchange
	ctx           requestContext
	extendRequest extend.Request // what extend.Of returns
	view          exchangeView

	request      *http.Request // as the middleware got it, with this URL
	parsedURL    url.URL
	originalURL  [3]string  // what of the URL becomes the path, as it was
	headerValues [12]string // of its headers, if there is room
	body         *requestBody
	// memory accounts for the bodies that the middleware holds. If it cannot,
	// noMemory is set and the request fails, whatever the middleware does.
	memory         *filter.Reservation
	noMemory       atomic.Bool
	localBodyLimit int // on the size of a body that the middleware produces by itself

	coroutine *coroutine // nil: the middleware has returned, and the request knows it
	responded bool       // the request needs nothing more of Response

	// mu guards the rest against goroutines of the middleware's own.
	mu           sync.Mutex
	stateChanged sync.Cond // tells of runs and returned
	yield        func(paused bool) bool

	running      bool // the request waits for the middleware
	returned     bool // the middleware has
	requestEnded bool // the request is
	recovered    *recoveredPanic

	nextRequest *http.Request     // what next was asked for; nil: nothing
	passThrough bool              // the answer passes as it is
	response    *upstreamResponse // for next to write; nil: nothing has come
	responseState

	interruptMu       sync.Mutex // held while the request is interrupted
	interruptDisabled bool       // it must not be any more
}

// Request implements [filter.HTTP].
func (m *middleware) Request(x *filter.Exchange) filter.Action {
	c := &call{m: m, x: x, view: exchangeView{headerView{x.Request}, x, &m.baseFilter}}
	c.extendRequest.Exchange, c.ctx.call, c.stateChanged.L = &c.view, c, &c.mu
	if err := c.buildRequest(); err != nil {
		return x.Reply(filter.Reply{
			Status: http.StatusBadRequest, Details: "bad_path", Cause: failures.BadRequest, Reason: err.Error(),
		})
	}
	x.SetLocal(m, c)
	x.OnEnd(c.finish)
	c.memory, c.localBodyLimit = x.Reserve(), max(x.BodyLimit(), maxLocalBodyBytes)
	if !x.OnAbort(c.ctx.cancel) {
		return filter.Abandon
	}
	c.coroutine = m.coroutinePool.acquire(c)
	calledNext := c.resume()
	x.OnAbort(nil)
	if c.noMemory.Load() {
		c.responded = true
		return x.Reply(c.m.outOfMemoryReply())
	}
	if calledNext {
		if reply := c.applyRequest(); reply != nil {
			c.responded = true
			return x.Reply(*reply)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if calledNext && !c.wroteEarly {
		return filter.Continue
	}
	c.responded = true
	if c.recovered != nil && c.recovered.isAbort() || c.recovered == nil && c.ctx.Err() != nil {
		return filter.Abandon
	}
	return x.Reply(c.localReply())
}

// hold accounts for n more bytes, and reports whether memory was available.
func (c *call) reserveMemory(n int) bool {
	if !c.memory.Grow(n) {
		c.noMemory.Store(true)
	}
	return !c.noMemory.Load()
}

func (m *middleware) outOfMemoryReply() filter.Reply {
	return callout.NoMemoryReply("not enough memory to buffer a body for extension " + m.displayName)
}

// run is the middleware's side of the call, from its beginning to its end.
func (c *call) run(yield func(paused bool) bool) {
	c.yield, c.running = yield, true
	defer func() {
		v := recover()
		c.mu.Lock()
		defer c.mu.Unlock()
		if v != nil {
			c.recovered = &recoveredPanic{v, debug.Stack()}
		}
		c.returned = true
		c.stateChanged.Broadcast()
		if !c.running && !c.headersSent { // another goroutine still waits in next
			go c.interrupt()
		}
		for !c.running {
			c.stateChanged.Wait()
		}
		c.running = false
	}()
	c.m.handler.ServeHTTP((*responseWriter)(c), c.request)
}

// next is the handler that the middleware wraps. It stands for the remaining
// filters and the upstream.
func (m *middleware) next(w http.ResponseWriter, r *http.Request) {
	var c *call
	defer func() {
		v := recover()
		if v == nil {
			return
		}
		if inCoroutine() {
			panic(v) // The middleware may recover, and call.run does otherwise.
		}
		// Nothing may recover on a goroutine that the middleware has started.
		m.logPanic(&recoveredPanic{v, debug.Stack()})
		if c == nil {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.truncated = true
	}()
	ctx := r.Context()
	c, ok := ctx.Value(callKey{}).(*call)
	if !ok {
		panic("extend: the request passed to next must use a context derived from the incoming request")
	}
	if _, bounded := ctx.Deadline(); bounded {
		defer context.AfterFunc(ctx, c.interrupt)()
	}
	rw, direct := w.(*responseWriter)
	switch got, passes := c.forwardAndWait(r, direct && (*call)(rw) == c); {
	case got != nil:
		c.copyResponse(ctx, w, got)
	case !passes:
		abortHandler()
		w.WriteHeader(http.StatusBadGateway)
	}
}

// ask lets the request go on, and waits for its answer. That is either got, or it has passed as it was; otherwise there is none.
func (c *call) forwardAndWait(r *http.Request, direct bool) (got *upstreamResponse, passes bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nextRequest != nil {
		panic("extend: next was called more than once")
	}
	if c.returned {
		return nil, false
	}
	c.nextRequest, c.passThrough, c.wroteEarly = r, direct, c.status != 0
	c.pause(nil)
	if c.wroteEarly || c.returned {
		return nil, c.wroteEarly
	}
	return c.response, c.passThrough && c.headersSent
}

// interrupt ends the request's wait for its endpoint.
func (c *call) interrupt() {
	c.interruptMu.Lock()
	defer c.interruptMu.Unlock()
	if !c.interruptDisabled {
		c.x.Interrupt()
	}
}

// Response implements [filter.Responder].
func (m *middleware) Response(x *filter.Exchange) {
	c, ok := x.Local(m).(*call)
	if !ok || c.responded {
		return
	}
	c.responded = true
	if c.deliverResponse() {
		if len(c.header) > 0 { // what it has set before it asked goes with the endpoint's, as behind a httputil.ReverseProxy
			for _, name := range slices.Sorted(maps.Keys(c.header)) {
				appendHeaders(&x.Response.Fields, strings.ToLower(name), c.header[name])
			}
		}
		return
	}
	if c.resume() && c.applyResponse(x.Response) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	x.Reply(c.localReply())
}

// arrive leaves the answer where next finds it, or tells that it passes as it is.
func (c *call) deliverResponse() (passes bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch h := c.x.Response; {
	case c.wroteEarly || c.returned:
	case c.passThrough || h.Status == http.StatusSwitchingProtocols:
		c.passThrough, c.headersSent = true, true
	default:
		c.response = c.m.newUpstreamResponse(h, c.x.TakeBody())
	}
	return c.headersSent
}

// end lets the middleware finish, when the request is over.
func (c *call) finish() {
	c.x.SetLocal(c.m, nil)
	c.interruptMu.Lock()
	c.interruptDisabled = true
	c.interruptMu.Unlock()

	c.mu.Lock()
	c.requestEnded = true
	passed := c.passThrough && c.headersSent
	c.mu.Unlock()
	if !passed { // it may wait for that
		c.ctx.cancel()
	}
	c.resume()
	c.ctx.cancel()
	if c.recovered != nil && !c.recovered.isAbort() {
		c.m.logPanic(c.recovered)
	}
}
