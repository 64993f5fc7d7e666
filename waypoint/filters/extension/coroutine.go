package extension

import (
	"iter"
	"net/http"
	"reflect"
	"runtime"
)

// A coroutine runs a net/http middleware so that the proxy can pause and resume
// it. It handles one request after another. It is reused because starting a
// coroutine for each request would cost as much as all the other work.
type coroutine struct {
	resume      func() (paused, ok bool) // paused is false once the middleware returns
	stop        func()
	currentCall *call // nil while idle
}

func newCoroutine() *coroutine {
	r := &coroutine{}
	r.resume, r.stop = iter.Pull(func(yield func(paused bool) bool) {
		for r.currentCall.run(yield); yield(false); r.currentCall.run(yield) {
		}
	})
	return r
}

// A coroutinePool holds the idle coroutines of a middleware. A coroutine that
// does not fit in the pool is stopped when its request ends.
type coroutinePool chan *coroutine

// maxIdleCoroutines is the capacity of a middleware's coroutinePool.
const maxIdleCoroutines = 32

func (p coroutinePool) acquire(c *call) *coroutine {
	var r *coroutine
	select {
	case r = <-p:
	default:
		r = newCoroutine()
	}
	r.currentCall = c
	return r
}

func (p coroutinePool) release(r *coroutine) {
	r.currentCall = nil
	select {
	case p <- r:
	default:
		r.stop()
	}
}

// stopAll stops the idle coroutines. It is called when the middleware is no
// longer used.
func (p coroutinePool) stopAll() {
	for {
		select {
		case r := <-p:
			r.stop()
		default:
			return
		}
	}
}

// resume runs the middleware until it pauses or returns. It reports whether the
// middleware has paused.
func (c *call) resume() (more bool) {
	if c.middlewareCoroutine == nil {
		return false
	}
	if paused, _ := c.middlewareCoroutine.resume(); paused {
		return true
	}
	c.middleware.coroutinePool.release(c.middlewareCoroutine)
	c.middlewareCoroutine = nil
	return false
}

// pause blocks the net/http middleware and lets the proxy continue with the
// request. It returns after the proxy calls resume. The middleware and the
// proxy take turns in this way. chunk holds response body bytes for the proxy
// to forward, or is nil.
//
// Any of the middleware's goroutines may call pause, but only one can be paused
// at a time, and the others wait. The caller must hold c.mu.
func (c *call) pause(chunk []byte) {
	for !c.middlewareRunning && !c.middlewareReturned {
		c.stateChanged.Wait()
	}
	if c.requestEnded || c.middlewareReturned {
		return
	}
	c.middlewareRunning = false
	c.pendingChunk = chunk
	c.mu.Unlock()
	c.yieldCoroutine(true)
	c.mu.Lock()
	c.middlewareRunning = true
	c.stateChanged.Broadcast()
}

// abortHandler panics with [http.ErrAbortHandler], as httputil.ReverseProxy
// does when the upstream response is cut short. The panic stops the middleware
// from treating a truncated response as complete. On a goroutine that the
// middleware started itself, abortHandler does nothing, because a panic there
// would crash the process.
func abortHandler() {
	if inCoroutine() {
		panic(http.ErrAbortHandler)
	}
}

// inCoroutine reports whether the current goroutine is the one on which the
// proxy called the middleware's ServeHTTP. It returns false on a goroutine that
// the middleware started itself. It works by inspecting the call stack.
func inCoroutine() bool {
	run := runtime.FuncForPC(reflect.ValueOf((*call).run).Pointer()).Name()
	callers := make([]uintptr, 256)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for more := true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		if f.Function == run {
			return true
		}
	}
	return false
}
