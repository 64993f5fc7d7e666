package extension

import (
	"iter"
	"net/http"
	"runtime"
	"strings"
)

// routine is a coroutine that runs a middleware for one request after the other: to begin one for each would cost as much as all else.
type routine struct {
	next func() (paused, ok bool) // not paused: the middleware has returned
	stop func()
	call *call // nil while it rests
}

func newRoutine() *routine {
	r := &routine{}
	r.next, r.stop = iter.Pull(func(yield func(paused bool) bool) {
		for r.call.run(yield); yield(false); r.call.run(yield) {
		}
	})
	return r
}

// routines are those that rest. Others end when their request does.
type routines chan *routine

// maxResting is how many routines of a middleware rest at most.
const maxResting = 32

func (all routines) take(c *call) *routine {
	var r *routine
	select {
	case r = <-all:
	default:
		r = newRoutine()
	}
	r.call = c
	return r
}

func (all routines) rest(r *routine) {
	r.call = nil
	select {
	case all <- r:
	default:
		r.stop()
	}
}

// end is called when nobody uses the middleware any more.
func (all routines) end() {
	for {
		select {
		case r := <-all:
			r.stop()
		default:
			return
		}
	}
}

// resume lets the middleware go on, up to where it stops. more: it has not returned.
func (c *call) resume() (more bool) {
	if c.routine == nil {
		return false
	}
	if paused, _ := c.routine.next(); paused {
		return true
	}
	c.m.routines.rest(c.routine)
	c.routine = nil
	return false
}

// pause lets the request go on, with a piece of the body perhaps, until it resumes the middleware. Any goroutine of the middleware's may, but one at a time: a
// coroutine has room for one that waits. The caller holds mu.
func (c *call) pause(piece []byte) {
	for !c.runs && !c.returned {
		c.turn.Wait()
	}
	if c.over || c.returned {
		return
	}
	c.runs, c.piece = false, piece
	c.mu.Unlock()
	c.yield(true)
	c.mu.Lock()
	c.runs = true
	c.turn.Broadcast()
}

// abort ends the middleware as httputil.ReverseProxy does when there is no whole answer, so that none keeps a part for the whole. On a goroutine of the
// middleware's own it returns: nobody might recover there, and the process would end.
func abort() {
	if onRoutine() {
		panic(http.ErrAbortHandler)
	}
}

// onRoutine tells whether the caller is on the goroutine on which its middleware began.
func onRoutine() bool {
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
