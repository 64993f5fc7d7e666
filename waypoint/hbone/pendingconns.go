package hbone

import (
	"container/list"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
)

// Newcomers are connections that have not had a stream yet. Each takes some 30 KiB. A client that connects to send a request opens its first stream
// within milliseconds; one that does not could open thousands, and fill memory until they time out.
//
// So there are at most Max of them. When one more comes, the client with the most newcomers loses its oldest. Others notice nothing. A client is an
// address here: before the handshake nothing else is known of it.
type PendingConnLimiter struct {
	Max     int           // at the same time; 0: any number
	Evicted atomic.Uint64 // to make room

	mu      sync.Mutex
	count   int
	clients map[netip.Addr]*list.List // of newcomers, the oldest first
}

type pendingConn struct {
	conn     net.Conn
	clientIP netip.Addr
	element  *list.Element
	tracked  atomic.Bool
}

// add makes c one of them, and makes room for it.
func (n *PendingConnLimiter) add(c net.Conn) *pendingConn {
	w := &pendingConn{conn: c}
	if n == nil || n.Max <= 0 {
		return w
	}
	w.clientIP = AddrPort(c.RemoteAddr()).Addr()
	n.mu.Lock()
	if n.clients == nil {
		n.clients = map[netip.Addr]*list.List{}
	}
	largest := n.clients[w.clientIP]
	if largest == nil {
		largest = list.New()
		n.clients[w.clientIP] = largest
	}
	w.element = largest.PushBack(w)
	w.tracked.Store(true)
	n.count++
	var evicted *pendingConn
	if n.count > n.Max {
		for _, other := range n.clients {
			if other.Len() > largest.Len() {
				largest = other
			}
		}
		evicted = largest.Front().Value.(*pendingConn)
		n.removeLocked(evicted)
	}
	n.mu.Unlock()
	if evicted != nil {
		n.Evicted.Add(1)
		_ = evicted.conn.Close() // who serves it sees that
	}
	return w
}

// leave is called with the connection's first stream, and with its end.
func (n *PendingConnLimiter) remove(w *pendingConn) {
	if !w.tracked.Load() {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if w.tracked.Load() {
		n.removeLocked(w)
	}
}

// drop takes w out of the lists. It is called with the lock held.
func (n *PendingConnLimiter) removeLocked(w *pendingConn) {
	w.tracked.Store(false)
	n.count--
	l := n.clients[w.clientIP]
	if l.Remove(w.element); l.Len() == 0 {
		delete(n.clients, w.clientIP)
	}
}
