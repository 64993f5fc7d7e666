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
func (n *PendingConnLimiter) add(c net.Conn) *pendingConn {
	w := &pendingConn{conn: c}
	if n == nil || n.MaxPendingConns <= 0 {
		return w
	}
	w.clientIP = AddrPort(c.RemoteAddr()).Addr()
	n.mu.Lock()
	if n.pendingByClientIP == nil {
		n.pendingByClientIP = map[netip.Addr]*list.List{}
	}
	largest := n.pendingByClientIP[w.clientIP]
	if largest == nil {
		largest = list.New()
		n.pendingByClientIP[w.clientIP] = largest
	}
	w.element = largest.PushBack(w)
	w.countedByLimiter.Store(true)
	n.pendingCount++
	var evicted *pendingConn
	if n.pendingCount > n.MaxPendingConns {
		for _, other := range n.pendingByClientIP {
			if other.Len() > largest.Len() {
				largest = other
			}
		}
		evicted = largest.Front().Value.(*pendingConn)
		n.removeLocked(evicted)
	}
	n.mu.Unlock()
	if evicted != nil {
		n.EvictedCount.Add(1)
		_ = evicted.conn.Close() // its serving goroutine sees the error
	}
	return w
}

// remove stops counting w against the limit on connections that have not opened
// a stream yet. It is called when the connection opens a stream, and again when
// the connection closes. Repeated calls do nothing.
func (n *PendingConnLimiter) remove(w *pendingConn) {
	if !w.countedByLimiter.Load() {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if w.countedByLimiter.Load() {
		n.removeLocked(w)
	}
}

// removeLocked removes w from its client's list. The caller must hold n.mu.
func (n *PendingConnLimiter) removeLocked(w *pendingConn) {
	w.countedByLimiter.Store(false)
	n.pendingCount--
	l := n.pendingByClientIP[w.clientIP]
	if l.Remove(w.element); l.Len() == 0 {
		delete(n.pendingByClientIP, w.clientIP)
	}
}
