package h2

import (
	"maps"
	"slices"
	"time"
)

// parkState tracks whether a stream's handler is parked, which means that it
// has released its goroutine while the stream is idle.
//
// A handler that waits for an idle peer holds a goroutine whose stack has grown
// to 8 KiB. With ten thousand idle tunnels, these stacks are most of the
// proxy's memory. [Conn.ParkIdle], which is called about once a second while
// handlers are waiting, therefore parks handlers that have been waiting since
// its previous call. When the peer sends data, a new goroutine resumes the
// handler. Busy streams are not affected.
type suspendState struct {
	awaitingData     bool          // blocked in AwaitOrPark
	idleAtLastScan   bool          // already waiting at the last ParkIdle
	suspendRequested bool          // set by ParkIdle
	resumeHandler    func()        // non-nil while parked
	idleTimeout      time.Duration // set by CloseIdle; 0 means none
	// waitingSince is the time, in Unix nanoseconds, at which ParkIdle first
	// found the handler waiting.
	waitingSince int64
	// parkCount counts the goroutines that parked, and handlerReturnCount those
	// that have returned from the handler. The last goroutine to return
	// finishes the stream.
	suspendCount, handlerReturnCount uint32
}

// A Parkable is a stream handler that can release its goroutine while it waits
// in AwaitOrPark.
type SuspendableHandler interface {
	// Park is called on the handler's goroutine just before that goroutine is
	// released. It frees the resources that an idle tunnel does not need, and
	// returns the function that later resumes the handler.
	Suspend() (resume func())
}

// AwaitOrPark waits until Read would not block and returns false. It returns
// true instead if [Conn.ParkIdle] first parks the stream, which means that the
// idle handler must release its goroutine.
//
// After it returns true, the caller must return from the stream's handler
// without using the stream again. The function returned by handler.Park is
// called in another goroutine when data, the end of the stream or an error
// arrives. That function replaces the handler, and the same rules apply to it.
func (t tunnel) AwaitDataOrSuspend(handler SuspendableHandler) (parked bool) {
	r := &t.recv
	p := &r.suspendState
	wouldBlock := func() bool { return r.bodyQueue.queuedBytes == 0 && !r.endStream && r.err == nil && !r.readClosed }
	r.mu.Lock()
	p.awaitingData, p.idleAtLastScan, p.suspendRequested = true, false, false
	t.conn.requestIdleScan()
	for wouldBlock() && !p.suspendRequested {
		r.readCond.Wait()
	}
	p.awaitingData, parked = false, wouldBlock()
	r.mu.Unlock()
	if !parked {
		return false
	}
	resume := handler.Suspend()
	r.mu.Lock()
	p.resumeHandler = resume
	p.suspendCount++
	r.handlerSuspended.Store(true)
	readable := !wouldBlock()
	r.mu.Unlock()
	if readable { // became readable while Park was running
		t.resumeSuspendedHandler()
	}
	return true
}

// CloseIdle sets an idle timeout for AwaitOrPark. A wait that exceeds the given
// duration ends as if the peer had closed the tunnel. Zero means no timeout.
// ParkIdle enforces the timeout, so it may fire up to one ParkIdle interval
// late.
func (t tunnel) CloseIdle(after time.Duration) {
	t.recv.mu.Lock()
	defer t.recv.mu.Unlock()
	t.recv.suspendState.idleTimeout = after
}

// requestIdleScan calls [Options.OnIdleScanNeeded], unless it has been called
// since the last call of ParkIdle.
func (c *Conn) requestIdleScan() {
	if c.opts.OnIdleScanNeeded != nil && !c.idleScanRequested.Load() && !c.idleScanRequested.Swap(true) {
		c.opts.OnIdleScanNeeded()
	}
}

// ParkIdle releases the goroutines of streams that have been waiting in
// AwaitOrPark since the previous call, and returns their number. It also
// enforces the idle timeouts set by CloseIdle, and returns the time until the
// next one expires, or 0 if there is none.
func (c *Conn) SuspendIdleHandlers() (parked int, nextTimeout time.Duration) {
	c.idleScanRequested.Store(false)
	c.mu.Lock()
	list := slices.Collect(maps.Values(c.streams))
	c.mu.Unlock()
	now := time.Now().UnixNano()
	for _, s := range list {
		r := &s.recv
		r.mu.Lock()
		p := &r.suspendState
		if p.awaitingData && !p.idleAtLastScan {
			p.waitingSince = now
		}
		idle := false
		if (p.awaitingData || p.resumeHandler != nil) && p.idleTimeout > 0 &&
			r.bodyQueue.queuedBytes == 0 && !r.readClosed {
			left := p.idleTimeout - time.Duration(now-p.waitingSince)
			if idle = left <= 0; !idle && (nextTimeout == 0 || left < nextTimeout) {
				nextTimeout = left
			}
		}
		if idle {
			r.readClosed, r.writeStillOpen = true, true
		}
		if p.awaitingData {
			if p.suspendRequested = p.idleAtLastScan; p.suspendRequested {
				parked++
				r.readCond.Broadcast()
			} else {
				c.requestIdleScan()
			}
			p.idleAtLastScan = true
		}
		r.mu.Unlock()
		if idle {
			s.wakeReader() // the handler sees the end and closes
		}
	}
	return parked, nextTimeout
}

// wakeReader wakes the goroutine that waits to read from s, or resumes the
// handler if it is parked.
func (s *Stream) wakeReader() {
	s.recv.readCond.Broadcast()
	if s.recv.handlerSuspended.Load() {
		s.resumeSuspendedHandler()
	}
}

func (s *Stream) resumeSuspendedHandler() {
	r := &s.recv
	r.mu.Lock()
	f := r.suspendState.resumeHandler
	r.suspendState.resumeHandler = nil
	r.handlerSuspended.Store(false)
	r.mu.Unlock()
	if f != nil {
		s.conn.opts.Workers.start(handlerJob{stream: s, resume: f})
	}
}

// countHandlerReturn records that a goroutine has returned from the stream's
// handler, and reports whether the handler is now finished on all goroutines. A
// handler uses several goroutines if it releases one while idle and resumes on
// another, and they may return in any order.
func (s *Stream) countHandlerReturn() (last bool) {
	r := &s.recv
	r.mu.Lock()
	defer r.mu.Unlock()
	r.suspendState.handlerReturnCount++
	return r.suspendState.handlerReturnCount > r.suspendState.suspendCount
}
