package hbone

import (
	"container/list"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// A PendingConnLimiter limits the number of connections that have not opened a
// stream yet. Each takes about 30 KiB. A normal client opens its first stream
// within milliseconds, but a misbehaving one could open thousands of
// connections and fill memory until they time out.
//
// At the limit, further connections wait in the kernel's queue. They do not wait
// for silent clients, whose connections are closed instead. Clients are
// identified by IP address, because nothing else is known before the handshake.
type PendingConnLimiter struct {
	MaxPendingConns int           // concurrent pending connections; 0: no limit
	EvictedCount    atomic.Uint64 // connections closed to stay within MaxPendingConns

	mu           sync.Mutex
	pendingCount int
	clients      map[netip.Addr]*pendingClient
}

// silentClientDelay is how long a connection may be pending before its client
// counts as silent. It allows for a busy node, and leaves a client in the queue
// most of ztunnel's 10 s.
const silentClientDelay = 3 * time.Second

// pendingRetryDelay is the time between attempts to find room. It is about as
// long as a few handshakes.
const pendingRetryDelay = 5 * time.Millisecond

type pendingClient struct {
	conns list.List // of *pendingConn, oldest first; never empty
}

func (c *pendingClient) oldest() *pendingConn { return c.conns.Front().Value.(*pendingConn) }

type pendingConn struct {
	conn             net.Conn
	clientIP         netip.Addr
	since            time.Time
	element          *list.Element
	countedByLimiter atomic.Bool
}

func (cl *PendingConnLimiter) isUnlimited() bool { return cl == nil || cl.MaxPendingConns <= 0 }

// makeRoom waits until c is within the limit, which takes at
// most silentClientDelay. It closes c and returns false if c is from a silent client,
// whose further handshakes would hold up the queue.
func (cl *PendingConnLimiter) makeRoom(c net.Conn) bool {
	for !cl.isUnlimited() {
		victim, full := cl.findVictim(c)
		switch {
		case !full:
			return true
		case victim == nil:
			time.Sleep(pendingRetryDelay)
		default:
			cl.EvictedCount.Add(1)
			_ = victim.Close() // its serving goroutine sees the error
			return victim != c
		}
	}
	return true
}

// findVictim reports whether the limit has been reached. If so, it looks for the
// silent client with the most connections. The victim is next if that is from the
// same client, and otherwise that client's oldest connection, which it removes.
func (cl *PendingConnLimiter) findVictim(next net.Conn) (victim net.Conn, full bool) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if cl.pendingCount < cl.MaxPendingConns {
		return nil, false
	}
	now := time.Now()
	most := 0
	var oldest *pendingConn
	for _, c := range cl.clients {
		if now.Sub(c.oldest().since) >= silentClientDelay && c.conns.Len() > most {
			most = c.conns.Len()
			oldest = c.oldest()
		}
	}
	switch {
	case oldest == nil:
		return nil, true
	case oldest.clientIP == AddrPort(next.RemoteAddr()).Addr():
		return next, true
	}
	cl.removeLocked(oldest)
	return oldest.conn, true
}

// add registers c as pending.
func (cl *PendingConnLimiter) add(c net.Conn) *pendingConn {
	w := &pendingConn{conn: c}
	if cl.isUnlimited() {
		return w
	}
	w.clientIP = AddrPort(c.RemoteAddr()).Addr()
	w.since = time.Now()
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if cl.clients == nil {
		cl.clients = map[netip.Addr]*pendingClient{}
	}
	if cl.clients[w.clientIP] == nil {
		cl.clients[w.clientIP] = new(pendingClient)
	}
	w.element = cl.clients[w.clientIP].conns.PushBack(w)
	w.countedByLimiter.Store(true)
	cl.pendingCount++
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
	l := &cl.clients[w.clientIP].conns
	l.Remove(w.element)
	if l.Len() == 0 {
		delete(cl.clients, w.clientIP)
	}
}
