package hbone

import (
	"container/list"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
)

// A PendingConnLimiter limits the number of connections that have not opened a
// stream yet. Each takes about 30 KiB. A normal client opens its first stream
// within milliseconds, but a misbehaving one could open thousands of
// connections and fill memory until they time out.
//
// When a new connection exceeds Max, the oldest pending connection of the
// client with the most pending connections is closed. Other clients are not
// affected. Clients are identified by IP address, because nothing else is known
// before the handshake.
type PendingConnLimiter struct {
	MaxPendingConns int           // concurrent pending connections; 0: no limit
	EvictedCount    atomic.Uint64 // connections closed to stay within MaxPendingConns

	mu                sync.Mutex
	pendingCount      int
	pendingByClientIP map[netip.Addr]*list.List // lists of *pendingConn, oldest first
}

type pendingConn struct {
	conn             net.Conn
	clientIP         netip.Addr
	element          *list.Element
	countedByLimiter atomic.Bool
}

// add registers c as pending, and evicts another pending connection if the
// limit is exceeded.
func (cl *PendingConnLimiter) add(c net.Conn) *pendingConn {
	w := &pendingConn{conn: c}
	if cl == nil || cl.MaxPendingConns <= 0 {
		return w
	}
	w.clientIP = AddrPort(c.RemoteAddr()).Addr()
	cl.mu.Lock()
	if cl.pendingByClientIP == nil {
		cl.pendingByClientIP = map[netip.Addr]*list.List{}
	}
	largest := cl.pendingByClientIP[w.clientIP]
	if largest == nil {
		largest = list.New()
		cl.pendingByClientIP[w.clientIP] = largest
	}
	w.element = largest.PushBack(w)
	w.countedByLimiter.Store(true)
	cl.pendingCount++
	var evicted *pendingConn
	if cl.pendingCount > cl.MaxPendingConns {
		for _, other := range cl.pendingByClientIP {
			if other.Len() > largest.Len() {
				largest = other
			}
		}
		evicted = largest.Front().Value.(*pendingConn)
		cl.removeLocked(evicted)
	}
	cl.mu.Unlock()
	if evicted != nil {
		cl.EvictedCount.Add(1)
		_ = evicted.conn.Close() // its serving goroutine sees the error
	}
	return w
}

// remove stops counting w against the limit on connections that have not opened
// a stream yet. It is called when the connection opens a stream, and again when
// the connection closes. Repeated calls do nothing.
func (cl *PendingConnLimiter) remove(w *pendingConn) {
	if !w.countedByLimiter.Load() {
		return
	}
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if w.countedByLimiter.Load() {
		cl.removeLocked(w)
	}
}

// removeLocked removes w from its client's list. The caller must hold cl.mu.
func (cl *PendingConnLimiter) removeLocked(w *pendingConn) {
	w.countedByLimiter.Store(false)
	cl.pendingCount--
	l := cl.pendingByClientIP[w.clientIP]
	l.Remove(w.element)
	if l.Len() == 0 {
		delete(cl.pendingByClientIP, w.clientIP)
	}
}
