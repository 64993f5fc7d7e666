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
type Newcomers struct {
	Max    int           // at the same time; 0: any number
	Closed atomic.Uint64 // to make room

	mu      sync.Mutex
	count   int
	clients map[netip.Addr]*list.List // of newcomers, the oldest first
}

type newcomer struct {
	conn   net.Conn
	from   netip.Addr
	place  *list.Element
	listed atomic.Bool
}

// add makes c one of them, and makes room for it.
func (n *Newcomers) add(c net.Conn) *newcomer {
	w := &newcomer{conn: c}
	if n == nil || n.Max <= 0 {
		return w
	}
	w.from = AddrPort(c.RemoteAddr()).Addr()
	n.mu.Lock()
	if n.clients == nil {
		n.clients = map[netip.Addr]*list.List{}
	}
	most := n.clients[w.from]
	if most == nil {
		most = list.New()
		n.clients[w.from] = most
	}
	w.place = most.PushBack(w)
	w.listed.Store(true)
	n.count++
	var out *newcomer
	if n.count > n.Max {
		for _, other := range n.clients {
			if other.Len() > most.Len() {
				most = other
			}
		}
		out = most.Front().Value.(*newcomer)
		n.drop(out)
	}
	n.mu.Unlock()
	if out != nil {
		n.Closed.Add(1)
		_ = out.conn.Close() // who serves it sees that
	}
	return w
}

// leave is called with the connection's first stream, and with its end.
func (n *Newcomers) leave(w *newcomer) {
	if !w.listed.Load() {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if w.listed.Load() {
		n.drop(w)
	}
}

// drop takes w out of the lists. It is called with the lock held.
func (n *Newcomers) drop(w *newcomer) {
	w.listed.Store(false)
	n.count--
	l := n.clients[w.from]
	if l.Remove(w.place); l.Len() == 0 {
		delete(n.clients, w.from)
	}
}
