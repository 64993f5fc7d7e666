package h2

import "time"

// This file keeps a stream's claim on the budget in line with what the stream
// is doing: receiving, waiting for a slow reader, or nothing.

// windowCheckInterval is how often an enlarged window must prove that it is
// needed. It is longer than any usual round trip.
const windowCheckInterval = time.Second

// watchWindow schedules checkWindow if s holds a reservation. The caller must
// hold s.recv.mu.
func (s *Stream) watchWindow() {
	if w := &s.recv.window; w.reservedBytes > 0 && !w.watched {
		w.watched = true
		time.AfterFunc(windowCheckInterval, s.checkWindow)
	}
}

// checkWindow returns the part of the reservation that s has not needed since
// the last check. The peer keeps its credit.
func (s *Stream) checkWindow() {
	s.recv.mu.Lock()
	defer s.recv.mu.Unlock()
	w := &s.recv.window
	switch {
	case int64(s.recv.bodyQueue.queuedBytes) > w.initialSize:
		// The reader is slow or has paused, so the memory is in use.
	case w.checkBytes == 0:
		// The window keeps its size, so that the next transfer starts fast.
		w.reserve(0, s.conn)
	default:
		w.resize(min(w.size, max(int64(w.checkBytes), w.initialSize)), s.conn)
	}
	w.checkBytes = 0
	w.watched = false
	s.watchWindow()
}

// noteArrival records that n more bytes are about to be queued. The caller must
// hold s.recv.mu.
func (s *Stream) noteArrival(n int) {
	w := &s.recv.window
	budget := s.conn.opts.Budget
	queued := int64(s.recv.bodyQueue.queuedBytes + n)
	if w.backlogged || w.noMoreDataExpected || queued <= min(w.initialSize, normalInitialWindow)/2 {
		return
	}
	w.backlogged = true
	budget.addBacklogged(1, s.conn.isClient)
	if !w.tracked {
		w.tracked = true
		budget.Track(s)
	}
}

// endBacklog records that no data is waiting any more. The caller must hold
// s.recv.mu.
func (s *Stream) endBacklog() {
	if w := &s.recv.window; w.backlogged {
		w.backlogged = false
		s.conn.opts.Budget.addBacklogged(-1, s.conn.isClient)
	}
}

// releaseWindow ends the claim of s on the budget. The caller must hold
// s.recv.mu.
func (s *Stream) releaseWindow() {
	w := &s.recv.window
	w.noMoreDataExpected = true
	w.resize(min(w.size, w.initialSize), s.conn)
	s.endBacklog()
	if w.tracked {
		s.conn.opts.Budget.Untrack(s)
	}
}

// UnreservedBytes implements [Receiver].
func (s *Stream) UnreservedBytes() int64 {
	s.recv.mu.Lock()
	defer s.recv.mu.Unlock()
	return int64(s.recv.bodyQueue.queuedBytes) - int64(s.recv.window.reservedBytes)
}
