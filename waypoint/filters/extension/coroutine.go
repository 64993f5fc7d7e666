package extension

import (
	"iter"
	"net/http"
	"runtime"
	"strings"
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

func (pool coroutinePool) acquire(c *call) *coroutine {
	var r *coroutine
	select {
	case r = <-pool:
	default:
		r = newCoroutine()
	}
	r.currentCall = c
	return r
}

func (pool coroutinePool) release(r *coroutine) {
	r.currentCall = nil
	select {
	case pool <- r:
	default:
		r.stop()
	}
}

// stopAll stops the idle coroutines. It is called when the middleware is no
// longer used.
func (pool coroutinePool) stopAll() {
	for {
		select {
		case r := <-pool:
			r.stop()
		default:
			return
		}
	}
}

// resume runs the middleware until it pauses or returns. It reports whether the
// middleware has paused.
func (c *call) resume() (more bool) {
	if c.coroutine == nil {
		return false
	}
	if paused, _ := c.coroutine.resume(); paused {
		return true
	}
	c.middleware.coroutinePool.release(c.coroutine)
	c.coroutine = nil
	return false
}

// pause suspends the net/http middleware and returns control to the proxy,
// until the proxy calls resume. If the middleware is writing the response body,
// chunk holds the bytes to forward; otherwise it is nil.
//
// Any goroutine of the middleware may call pause. The calls run one at a time,
// because only one goroutine can wait in a coroutine. The caller must hold
// c.mu.
func (c *call) yieldToProxy(chunk []byte) {
	for !c.middlewareRunning && !c.middlewareReturned {
		c.stateChanged.Wait()
	}
	if c.requestEnded || c.middlewareReturned {
		return
	}
	c.middlewareRunning, c.pendingChunk = false, chunk
	c.mu.Unlock()
	c.yieldCoroutine(true)
	c.mu.Lock()
	c.middlewareRunning = true
	c.stateChanged.Broadcast()
}

// abortHandler aborts a middleware whose upstream response is incomplete, so
// that the middleware cannot mistake it for a complete one. Like
// httputil.ReverseProxy, it panics with [http.ErrAbortHandler]. If it is called
// on a goroutine that the middleware started, it simply returns, because an
// unrecovered panic there would crash the process.
func abortHandler() {
	if isCalledFromMiddlewareCoroutine() {
		panic(http.ErrAbortHandler)
	}
}

// isOnMiddlewareCoroutine reports whether the caller is running on the
// middleware's coroutine, rather than on a goroutine that the middleware has
// started.
func isCalledFromMiddlewareCoroutine() bool {
	callers := make([]uintptr, 256)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for more := true; more; {
		var f runtime.Frame
		if f, more = frames.Next(); strings.HasSuffix(f.Function, "/extension.(*call).run") {
			return true
		}
	}
	return false
}
