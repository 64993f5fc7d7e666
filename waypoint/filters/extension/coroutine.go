package extension

import (
	"iter"
	"net/http"
	"runtime"
	"strings"
)

// routine is a coroutine that runs a middleware for one request after the other: to begin one for each would cost as much as all else.
type coroutine struct {
	next func() (paused, ok bool) // not paused: the middleware has returned
	stop func()
	call *call // nil while it rests
}

func newCoroutine() *coroutine {
	r := &coroutine{}
	r.next, r.stop = iter.Pull(func(yield func(paused bool) bool) {
		for r.call.run(yield); yield(false); r.call.run(yield) {
		}
	})
	return r
}

// routines are those that rest. Others end when their request does.
type coroutinePool chan *coroutine

// maxResting is how many routines of a middleware rest at most.
const maxIdleCoroutines = 32

func (pool coroutinePool) acquire(c *call) *coroutine {
	var r *coroutine
	select {
	case r = <-pool:
	default:
		r = newCoroutine()
	}
	r.call = c
	return r
}

func (pool coroutinePool) release(r *coroutine) {
	r.call = nil
	select {
	case pool <- r:
	default:
		r.stop()
	}
}

// end is called when nobody uses the middleware any more.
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

// resume lets the middleware go on, up to where it stops. more: it has not returned.
func (c *call) resume() (more bool) {
	if c.coroutine == nil {
		return false
	}
	if paused, _ := c.coroutine.next(); paused {
		return true
	}
	c.m.coroutinePool.release(c.coroutine)
	c.coroutine = nil
	return false
}

// pause lets the request go on, with a piece of the body perhaps, until it resumes the middleware. Any goroutine of the middleware's may, but one at a time: a
// coroutine has room for one that waits. The caller holds mu.
func (c *call) pause(chunk []byte) {
	for !c.running && !c.returned {
		c.stateChanged.Wait()
	}
	if c.requestEnded || c.returned {
		return
	}
	c.running, c.pendingChunk = false, chunk
	c.mu.Unlock()
	c.yield(true)
	c.mu.Lock()
	c.running = true
	c.stateChanged.Broadcast()
}

// abort ends the middleware as httputil.ReverseProxy does when there is no whole answer, so that none keeps a part for the whole. On a goroutine of the
// middleware's own it returns: nobody might recover there, and the process would end.
func abortHandler() {
	if inCoroutine() {
		panic(http.ErrAbortHandler)
	}
}

// onRoutine tells whether the caller is on the goroutine on which its middleware began.
func inCoroutine() bool {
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
