package hbone

import (
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// A connFrom is a connection from 10.0.0.x.
type connFrom struct {
	net.Conn
	x      byte
	closed bool
}

func (c *connFrom) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.x)} }

func (c *connFrom) Close() error {
	c.closed = true
	return nil
}

func acceptFrom(cl *PendingConnLimiter, x byte) *pendingConn {
	c := &connFrom{x: x}
	if !cl.makeRoom(c) {
		return &pendingConn{conn: c}
	}
	return cl.add(c)
}

func TestHealthyConnectionsWaitAtLimit(t *testing.T) {
	for _, addresses := range []byte{1, 100} {
		synctest.Test(t, func(t *testing.T) {
			cl := &PendingConnLimiter{MaxPendingConns: 10}
			began := time.Now()
			for i := range byte(100) {
				c := acceptFrom(cl, i%addresses)
				time.AfterFunc(time.Second, func() { cl.remove(c) })
			}
			if got := time.Since(began).Round(time.Second); got != 9*time.Second {
				t.Errorf("the last handshake began after %v, want 9s for ten at a time", got)
			}
			if n := cl.EvictedCount.Load(); n > 0 {
				t.Errorf("%d connections from %d addresses were closed, want none", n, addresses)
			}
		})
	}
}

// TestPendingConnFloodEvictsOnlyFlooder verifies that a client that opens many
// silent connections makes room for others, and delays the queue only once.
func TestPendingConnFloodEvictsOnlyFlooder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := &PendingConnLimiter{MaxPendingConns: 10}
		began := time.Now()
		all := []*pendingConn{acceptFrom(cl, 1), acceptFrom(cl, 1), acceptFrom(cl, 1), acceptFrom(cl, 2)}
		cl.remove(all[3]) // it has opened a stream
		for range 100 {
			all = append(all, acceptFrom(cl, 2))
		}
		all = append(all, acceptFrom(cl, 3))
		for i, c := range all {
			if got, want := c.conn.(*connFrom).closed, i == 4 || (i > 10 && i < len(all)-1); got != want {
				t.Errorf("connection %d: closed = %t, want %t", i, got, want)
			}
		}
		if got := time.Since(began); got != silentClientDelay {
			t.Errorf("the queue waited for %v, want %v", got, silentClientDelay)
		}
	})
}
