package h2

import (
	"maps"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/monotime"
)

// idleHandlerState tracks whether a stream's handler is suspended, which means
// that it has released its goroutine while the stream is idle.
//
// A handler that waits for an idle peer holds a goroutine whose stack has grown
// to 8 KiB. With ten thousand idle tunnels, these stacks are most of the
// proxy's memory. [Conn.SuspendIdle], which is called about once a second while
// handlers are waiting, therefore suspends handlers that have been waiting
// since its previous call. When the peer sends data, a new goroutine resumes
// the handler. Busy streams are not affected.
type idleHandlerState struct {
	waitingForPeerData bool          // blocked in WaitOrSuspend
	wasIdle            bool          // already waiting at the last SuspendIdle
	suspendRequested   bool          // set by SuspendIdle
	obsolete           bool          // the last result of TunnelOwner.IsObsolete
	hasOwner           bool          // Stream.userData is a TunnelOwner
	resumeHandler      func()        // non-nil while suspended
	idleTimeout        time.Duration // set by SetIdleTimeout; 0 means none
	// idleSinceNanos is the time, from [monotime.Nanos], at which SuspendIdle
	// first found the handler waiting.
	idleSinceNanos int64
	// suspendCount counts the goroutines on which the handler was suspended,
	// and handlerReturnCount those that have returned from the handler. The
	// last goroutine to return finishes the stream.
	suspendCount, handlerReturnCount uint32
}

// A SuspendableStreamHandler is a stream handler that can release its goroutine
// while its tunnel is idle, and continue on a new goroutine when data arrives.
type SuspendableStreamHandler interface {
	// Suspend is called on the handler's goroutine just before that goroutine
	// is released. It frees the resources that an idle tunnel does not need,
	// and returns the function that later resumes the handler.
	Suspend() (resume func())
}

// WaitOrSuspend waits for the tunnel to become readable, and lets the calling
// goroutine exit if the wait is long. It returns false when Read would not
// block.
//
// It returns true if the periodic scan in [Conn.SuspendIdle] finds the tunnel
// idle first. The caller must then return from the stream's handler without
// using the stream again. The stream stays open.
//
// Before it returns true, WaitOrSuspend obtains a continuation function from
// handler (see [SuspendableStreamHandler]). A new goroutine calls that function
// when data, the end of the stream or an error arrives. The function then acts
// as the stream's handler, under the same rules.
func (t tunnel) WaitOrSuspend(handler SuspendableStreamHandler) (suspended bool) {
	r := &t.recv
	r.mu.Lock()
	p := &r.ensureRare().handlerSuspension
	// An obsolete tunnel ends instead of blocking, as if the peer had closed it.
	wouldBlock := func() bool {
		idle := r.bodyQueue.queuedBytes == 0 && !r.endStream && r.err == nil && !r.readClosed
		if idle && p.obsolete {
			r.readClosed = true
			r.readShutdown = true
		}
		return idle && !p.obsolete
	}
	p.waitingForPeerData = true
	p.wasIdle = false
	p.suspendRequested = false
	t.conn.scheduleIdleStreamCheck()
	for wouldBlock() && !p.suspendRequested {
		r.readCond.Wait()
	}
	suspended = wouldBlock()
	p.waitingForPeerData = false
	r.mu.Unlock()
	if !suspended {
		return false
	}
	resume := handler.Suspend()
	r.mu.Lock()
	p.resumeHandler = resume
	p.suspendCount++
	r.isHandlerSuspended.Store(true)
	readable := !wouldBlock()
	r.mu.Unlock()
	if readable { // became readable while Suspend was running
		t.resume()
	}
	return true
}

// SetIdleTimeout sets the tunnel's idle timeout. If WaitOrSuspend waits for
// longer than the timeout, the wait ends as if the peer had closed the tunnel.
// Zero means no timeout. Only the periodic calls of [Conn.SuspendIdle] check
// the timeout, so it may fire late by up to the interval between those calls.
func (t tunnel) SetIdleTimeout(after time.Duration) {
	t.recv.mu.Lock()
	defer t.recv.mu.Unlock()
	t.recv.ensureRare().handlerSuspension.idleTimeout = after
}

// A TunnelOwner knows whether a tunnel can still serve its peer.
type TunnelOwner interface{ IsObsolete() bool }

// SetOwner makes the tunnel subject to [Conn.CloseObsoleteTunnels]. The owner
// replaces the user data, and may be set only once.
func (t tunnel) SetOwner(owner TunnelOwner) {
	t.recv.mu.Lock()
	defer t.recv.mu.Unlock()
	t.userData = owner
	t.recv.ensureRare().handlerSuspension.hasOwner = true
}

// CloseObsoleteTunnels ends the current or next wait in WaitOrSuspend of each
// obsolete tunnel, as its idle timeout would. A suspended handler resumes, and
// must call WaitOrSuspend again. Calls must not overlap.
func (c *Conn) CloseObsoleteTunnels() {
	c.mu.Lock()
	list := slices.Collect(maps.Values(c.streams))
	c.mu.Unlock()
	for _, s := range list {
		r := &s.recv
		r.mu.Lock()
		hasOwner := r.readRare().handlerSuspension.hasOwner
		r.mu.Unlock()
		if !hasOwner {
			continue
		}
		obsolete := s.userData.(TunnelOwner).IsObsolete()
		r.mu.Lock()
		r.rare.handlerSuspension.obsolete = obsolete
		r.mu.Unlock()
		if obsolete {
			s.wakeReader()
		}
	}
}

// scheduleIdleStreamCheck calls [Options.OnStreamHandlerIdle], unless it has
// been called since the last call of SuspendIdle.
func (c *Conn) scheduleIdleStreamCheck() {
	if c.opts.OnStreamHandlerIdle != nil && !c.idleCheckPending.Load() && !c.idleCheckPending.Swap(true) {
		c.opts.OnStreamHandlerIdle()
	}
}

// SuspendIdle releases the goroutines of streams that have been waiting in
// WaitOrSuspend since the previous call. It returns their number, and the number
// of streams that have resumed since that call. It also enforces the idle
// timeouts set by SetIdleTimeout, and returns the time until the next one
// expires, or 0 if there is none.
func (c *Conn) SuspendIdle() (suspended, resumed int, nextTimeout time.Duration) {
	c.idleCheckPending.Store(false)
	resumed = int(c.handlersResumed.Swap(0))
	c.mu.Lock()
	list := slices.Collect(maps.Values(c.streams))
	c.mu.Unlock()
	now := monotime.Nanos()
	for _, s := range list {
		r := &s.recv
		r.mu.Lock()
		if r.rare == nil { // the handler has never waited
			r.mu.Unlock()
			continue
		}
		p := &r.rare.handlerSuspension
		if p.waitingForPeerData && !p.wasIdle {
			p.idleSinceNanos = now
		}
		idle := false
		if (p.waitingForPeerData || p.resumeHandler != nil) && p.idleTimeout > 0 &&
			r.bodyQueue.queuedBytes == 0 && !r.readClosed {
			left := p.idleTimeout - time.Duration(now-p.idleSinceNanos)
			idle = left <= 0
			if !idle && (nextTimeout == 0 || left < nextTimeout) {
				nextTimeout = left
			}
		}
		if idle {
			r.readClosed = true
			r.readShutdown = true
		}
		if p.waitingForPeerData {
			p.suspendRequested = p.wasIdle
			if p.suspendRequested {
				suspended++
				r.readCond.Broadcast()
			} else {
				c.scheduleIdleStreamCheck()
			}
			p.wasIdle = true
		}
		r.mu.Unlock()
		if idle {
			s.wakeReader() // the handler sees the end and closes
		}
	}
	return suspended, resumed, nextTimeout
}

// wakeReader wakes the goroutine that is waiting to read from s. If the idle
// handler has released its goroutine, wakeReader resumes the handler on a new
// one.
func (s *Stream) wakeReader() {
	s.recv.readCond.Broadcast()
	if s.recv.isHandlerSuspended.Load() {
		s.resume()
	}
}

func (s *Stream) resume() {
	r := &s.recv
	r.mu.Lock()
	p := &r.rare.handlerSuspension // allocated by WaitOrSuspend
	f := p.resumeHandler
	p.resumeHandler = nil
	r.isHandlerSuspended.Store(false)
	r.mu.Unlock()
	if f != nil {
		s.conn.handlersResumed.Add(1)
		s.conn.opts.Workers.start(task{stream: s, resume: f})
	}
}

// markHandlerGoroutineDone records that one goroutine has returned from the
// stream's handler, and reports whether that was the last one. A stream can
// have several such goroutines, because an idle handler may exit and later
// continue on a new goroutine. The old goroutine may return after the new one.
func (s *Stream) markHandlerGoroutineDone() (last bool) {
	r := &s.recv
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.rare == nil { // never suspended
		return true
	}
	p := &r.rare.handlerSuspension
	p.handlerReturnCount++
	return p.handlerReturnCount > p.suspendCount
}
