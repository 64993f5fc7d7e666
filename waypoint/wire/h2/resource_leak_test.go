package h2

import (
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestRandomOperationsLeakNothing verifies that no stream, handler or budget is
// leaked, whatever operations the two sides perform and whenever they reset a
// stream.
func TestRandomOperationsLeakNothing(t *testing.T) {
	sb, cb := NewBudget(64<<20), NewBudget(64<<20)
	lenient := Limits{MaxStreamResetBurst: 1 << 30, ControlFrameBurst: 1 << 30, MaxQueuedControlFrames: 1 << 30}
	server, client := newConnPair(t, Options{Budget: sb, Workers: &WorkerPool{}, AbuseLimits: lenient},
		Options{Budget: cb, AbuseLimits: lenient}, func(s *Stream) {
			var h message.Head
			if _, err := s.ReadHead(&h); err != nil {
				return
			}
			if h.Method == "CONNECT" {
				if s.WriteHead(okResponse(), false) == nil {
					doRandomOperations(s.AsTunnelConn())
				}
				return
			}
			doRandomOperations(streamAsConn{s})
		})
	var all sync.WaitGroup
	for range 16 {
		all.Go(func() {
			for end := time.Now().Add(time.Second); time.Now().Before(end); {
				s, err := client.Open()
				if err != nil {
					time.Sleep(time.Millisecond)
					continue
				}
				h := getRequest("/")
				if rand.IntN(2) == 0 {
					h = connectHead()
				} else if rand.IntN(2) == 0 {
					h.Fields.Append("x", strings.Repeat("x", 5000))
				}
				if rand.IntN(8) == 0 {
					go s.Reset(message.Cancel)
				}
				if s.WriteHead(h, false) == nil {
					doRandomOperations(streamAsConn{s})
				}
				s.Reset(message.Cancel)
			}
		})
	}
	all.Wait()
	if server.Err() != nil || client.Err() != nil {
		t.Fatalf("server and client errors = %v, %v, want nil for both", server.Err(), client.Err())
	}
	left := func(c *Conn) int {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.openStreamCount + len(c.streams) + c.runningHandlerCount
	}
	testutil.WaitFor(t, "no stream is left", func() bool { return left(server)+left(client) == 0 })
	for side, b := range map[string]*MemoryBudget{"server": sb, "client": cb} {
		testutil.WaitFor(t, "no window of the "+side+" is grown", func() bool { return b.RecvWindowGrowthBytes() == 0 })
		testutil.WaitFor(t, "no byte of the "+side+" is queued", func() bool { return b.QueuedBytes() == 0 })
		testutil.WaitFor(t, "no head of the "+side+" is held", func() bool { return b.HeldBytes() == 0 })
	}
}

// streamAsConn adapts a non-tunnel Stream to [message.TransportConn].
type streamAsConn struct{ *Stream }

func (c streamAsConn) CloseWrite() error { return c.Stream.CloseWrite(nil) }
func (c streamAsConn) Close() error {
	c.Reset(message.Cancel)
	return nil
}

// doRandomOperations performs a random sequence of reads, writes, closes and
// resets on c.
func doRandomOperations(c message.TransportConn) {
	// Both sides may be blocked.
	defer time.AfterFunc(2*time.Millisecond, func() { c.Reset(message.Cancel) }).Stop()
	if s, ok := c.(streamAsConn); ok && s.conn.isClient {
		var h message.Head
		if rand.IntN(3) > 0 {
			_, _ = s.ReadHead(&h)
		}
	} else if ok {
		_ = s.WriteHead(&message.Head{Status: 200}, rand.IntN(4) == 0)
	}
	b := make([]byte, 40<<10)
	for range rand.IntN(8) {
		switch rand.IntN(7) {
		case 0, 1:
			_, _ = c.Write(b[:rand.IntN(len(b))])
		case 2:
			go func() { _, _ = c.Write(make([]byte, 20<<10)) }()
		case 3:
			_ = c.CloseWrite()
		case 4:
			_, _ = io.ReadAtLeast(c, b, 1+rand.IntN(len(b)-1))
		case 5:
			_ = c.Close()
		case 6:
			c.Reset(message.NoError)
		}
	}
}
