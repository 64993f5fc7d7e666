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
	plugin
	handler http.Handler
	names   names
	routines
}

// call is one request in its middleware.
type call struct {
	m    *middleware
	x    *filter.Exchange
	ctx  requestContext
	seen extend.Request // what extend.Of returns
	view exchange

	request *http.Request // as the middleware got it, with this URL
	to      url.URL
	came    [3]string  // what of the URL becomes the path, as it was
	values  [12]string // of its headers, if there is room
	body    *requestBody
	// memory accounts for the bodies that the middleware holds. If it cannot,
	// noMemory is set and the request fails, whatever the middleware does.
	memory   *filter.Reservation
	noMemory atomic.Bool
	ownLimit int // on the size of a body that the middleware produces by itself

	routine  *routine // nil: the middleware has returned, and the request knows it
	answered bool     // the request needs nothing more of Response

	// mu guards the rest against goroutines of the middleware's own.
	mu    sync.Mutex
	turn  sync.Cond // tells of runs and returned
	yield func(paused bool) bool

	runs     bool // the request waits for the middleware
	returned bool // the middleware has
	over     bool // the request is
	mishap   *mishap

	passed *http.Request // what next was asked for; nil: nothing
	direct bool          // the answer passes as it is
	got    *answer       // for next to write; nil: nothing has come
	output

	interrupting sync.Mutex // held while the request is interrupted
	released     bool       // it must not be any more
}

// Request implements [filter.HTTP].
func (m *middleware) Request(x *filter.Exchange) filter.Action {
	c := &call{m: m, x: x, view: exchange{head{x.Request}, x, &m.plugin}}
	c.seen.Exchange, c.ctx.call, c.turn.L = &c.view, c, &c.mu
	if err := c.incoming(); err != nil {
		return x.Reply(filter.Reply{Status: http.StatusBadRequest, Details: "bad_path", Cause: failures.BadRequest, Why: err.Error()})
	}
	x.SetLocal(m, c)
	x.OnEnd(c.end)
	c.memory, c.ownLimit = x.Reserve(), max(x.BodyLimit(), maxOwnAnswer)
	if !x.OnGone(c.ctx.cancel) {
		return filter.Abandon
	}
	c.routine = m.routines.take(c)
	asked := c.resume()
	x.OnGone(nil)
	if c.noMemory.Load() {
		c.answered = true
		return x.Reply(c.m.outOfMemory())
	}
	if asked {
		if reply := c.handOn(); reply != nil {
			c.answered = true
			return x.Reply(*reply)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if asked && !c.early {
		return filter.Continue
	}
	c.answered = true
	if c.mishap != nil && c.mishap.aborted() || c.mishap == nil && c.ctx.Err() != nil {
		return filter.Abandon
	}
	return x.Reply(c.ownAnswer())
}

// hold accounts for n more bytes, and reports whether memory was available.
func (c *call) hold(n int) bool {
	if !c.memory.Grow(n) {
		c.noMemory.Store(true)
	}
	return !c.noMemory.Load()
}

func (m *middleware) outOfMemory() filter.Reply {
	return callout.NoMemory("not enough memory to buffer a body for extension " + m.called)
}

// run is the middleware's side of the call, from its beginning to its end.
func (c *call) run(yield func(paused bool) bool) {
	c.yield, c.runs = yield, true
	defer func() {
		v := recover()
		c.mu.Lock()
		defer c.mu.Unlock()
		if v != nil {
			c.mishap = &mishap{v, debug.Stack()}
		}
		c.returned = true
		c.turn.Broadcast()
		if !c.runs && !c.started { // another goroutine still waits in next
			go c.interrupt()
		}
		for !c.runs {
			c.turn.Wait()
		}
		c.runs = false
	}()
	c.m.handler.ServeHTTP((*writer)(c), c.request)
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
		if onRoutine() {
			panic(v) // The middleware may recover, and call.run does otherwise.
		}
		// Nothing may recover on a goroutine that the middleware has started.
		m.logPanic(&mishap{v, debug.Stack()})
		if c == nil {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.cut = true
	}()
	ctx := r.Context()
	c, ok := ctx.Value(callKey{}).(*call)
	if !ok {
		panic("extend: the request passed to next must use a context derived from the incoming request")
	}
	if _, bounded := ctx.Deadline(); bounded {
		defer context.AfterFunc(ctx, c.interrupt)()
	}
	own, direct := w.(*writer)
	switch got, passes := c.ask(r, direct && (*call)(own) == c); {
	case got != nil:
		c.copy(ctx, w, got)
	case !passes:
		abort()
		w.WriteHeader(http.StatusBadGateway)
	}
}

// ask lets the request go on, and waits for its answer. That is either got, or it has passed as it was; otherwise there is none.
func (c *call) ask(r *http.Request, direct bool) (got *answer, passes bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.passed != nil {
		panic("extend: next was called more than once")
	}
	if c.returned {
		return nil, false
	}
	c.passed, c.direct, c.early = r, direct, c.status != 0
	c.pause(nil)
	if c.early || c.returned {
		return nil, c.early
	}
	return c.got, c.direct && c.started
}

// interrupt ends the request's wait for its endpoint.
func (c *call) interrupt() {
	c.interrupting.Lock()
	defer c.interrupting.Unlock()
	if !c.released {
		c.x.Interrupt()
	}
}

// Response implements [filter.Responder].
func (m *middleware) Response(x *filter.Exchange) {
	c, ok := x.Local(m).(*call)
	if !ok || c.answered {
		return
	}
	c.answered = true
	if c.arrive() {
		if len(c.header) > 0 { // what it has set before it asked goes with the endpoint's, as behind a httputil.ReverseProxy
			for _, name := range slices.Sorted(maps.Keys(c.header)) {
				add(&x.Response.Fields, strings.ToLower(name), c.header[name])
			}
		}
		return
	}
	if c.resume() && c.rewrite(x.Response) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	x.Reply(c.ownAnswer())
}

// arrive leaves the answer where next finds it, or tells that it passes as it is.
func (c *call) arrive() (passes bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch h := c.x.Response; {
	case c.early || c.returned:
	case c.direct || h.Status == http.StatusSwitchingProtocols:
		c.direct, c.started = true, true
	default:
		c.got = c.m.answerOf(h, c.x.TakeBody())
	}
	return c.started
}

// end lets the middleware finish, when the request is over.
func (c *call) end() {
	c.x.SetLocal(c.m, nil)
	c.interrupting.Lock()
	c.released = true
	c.interrupting.Unlock()

	c.mu.Lock()
	c.over = true
	passed := c.direct && c.started
	c.mu.Unlock()
	if !passed { // it may wait for that
		c.ctx.cancel()
	}
	c.resume()
	c.ctx.cancel()
	if c.mishap != nil && !c.mishap.aborted() {
		c.m.logPanic(c.mishap)
	}
}
