package h2

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// startFeeds returns a function that opens a stream. For each byte n that is
// written to it, the server sends n times 64 KiB. Windows grow to 1 MiB.
func startFeeds(t *testing.T, b *MemoryBudget) (open func() *Stream) {
	near, far := net.Pipe()
	server := NewServer(far, Options{}, func(s *Stream) {
		readHead(t, s)
		_ = s.WriteHead(okResponse(), false)
		for n := make([]byte, 1); ; {
			if _, err := s.Read(n); err != nil {
				return
			}
			_, _ = s.Write(make([]byte, int(n[0])*64*kib))
		}
	})
	client := NewClient(distantConn{near}, Options{Budget: b, MaxWindow: mib})
	go func() { _ = server.Serve() }()
	go func() { _ = client.Serve() }()
	t.Cleanup(func() {
		client.Close(nil)
		time.Sleep(time.Minute)
		if got := b.Usage(); got != (BudgetUsage{}) {
			t.Errorf("the budget has %+v at the end, want nothing", got)
		}
	})
	return func() *Stream {
		s := openStream(t, client, getRequest("/"), false)
		readHead(t, s)
		return s
	}
}

type distantConn struct{ net.Conn }

func (distantConn) RoundTripTime() time.Duration { return 20 * time.Millisecond }

func orderFeed(s *Stream, bytes int64) { testutil.Must(s.Write([]byte{byte(bytes / (64 * kib))})) }

func readFeed(s *Stream, bytes int64) {
	orderFeed(s, bytes)
	testutil.Must(io.CopyN(io.Discard, s, bytes))
}

func TestReservationFollowsActivity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const full = mib - normalInitialWindow
		b := NewBudget(16 * mib)
		s := startFeeds(t, b)()
		check := func(state string, least, most int64) {
			t.Helper()
			if got := b.RecvWindowGrowthBytes(); got < least || got > most {
				t.Errorf("a stream that is %s reserves %d bytes, want %d to %d", state, got, least, most)
			}
		}
		readFeed(s, 8*mib)
		check("fast", full, full)
		time.Sleep(3 * windowCheckInterval)
		check("idle", 0, 0)
		readFeed(s, 512*kib)
		check("active again", full, full)
		orderFeed(s, 2*mib)
		time.Sleep(time.Hour)
		check("paused", full, full)
		testutil.Must(io.CopyN(io.Discard, s, 2*mib))
		for range 50 {
			time.Sleep(200 * time.Millisecond)
			readFeed(s, 64*kib)
		}
		check("slow", 0, 512*kib)
	})
}

func TestTooManyResumingStreamsLoseTheLargest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(4 * mib)
		var reported atomic.Int64
		b.OnEvict = func(int64) { reported.Add(1) }
		open := startFeeds(t, b)
		var idle []*Stream
		for range 20 {
			s := open()
			readFeed(s, 8*mib)
			time.Sleep(3 * windowCheckInterval)
			idle = append(idle, s)
		}
		active := open()
		readFeed(active, 8*mib)
		orderFeed(active, mib)
		orderFeed(idle[0], 128*kib)
		for _, s := range idle[1:] {
			orderFeed(s, mib)
		}
		synctest.Wait()
		if got := b.QueuedBytes(); got < 4*mib || got > 6*mib {
			t.Errorf("%d bytes are queued, want 4 to 6 MiB", got)
		}
		if _, err := io.CopyN(io.Discard, active, mib); err != nil {
			t.Errorf("the stream with a reservation failed: %v", err)
		}
		if _, err := io.CopyN(io.Discard, idle[0], 128*kib); err != nil {
			t.Errorf("the stream that holds the least failed: %v", err)
		}
		var evicted int64
		for _, s := range idle[1:] {
			if _, err := io.CopyN(io.Discard, s, mib); errors.Is(err, message.ErrEvicted) {
				evicted++
			} else {
				testutil.NoError(t, err)
			}
		}
		if evicted == 0 || evicted != reported.Load() {
			t.Errorf("%d streams were evicted and %d reported, want the same number above 0", evicted, reported.Load())
		}
	})
}

func TestStreamThatIsBeingReadIsNotStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startFeeds(t, NewBudget(16*mib))()
		orderFeed(s, mib)
		synctest.Wait()
		s.conn.CountStreamsForLoadShedding()
		testutil.Must(s.Read(make([]byte, 10)))
		for want := range 2 {
			if _, got := s.conn.CountStreamsForLoadShedding(); got != want {
				t.Errorf("count %d after a read found %d stalled streams, want %d", want+1, got, want)
			}
		}
	})
}

func TestFailedWriteReturnsOutputBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(16 * mib)
		near, far := net.Pipe()
		c := NewClient(near, Options{Budget: b})
		go func() { _ = c.Serve() }()
		testutil.Must(openStream(t, c, getRequest("/"), false).Write(make([]byte, 60*kib)))
		if b.Usage().OutputBytes == 0 {
			t.Error("a connection with 60 KiB of output has borrowed nothing")
		}
		testutil.NoError(t, far.Close())
		<-c.Done()
		if got := b.Usage(); got != (BudgetUsage{}) {
			t.Errorf("the budget has %+v after the connection failed, want nothing", got)
		}
	})
}

func TestHandlersWaitForAllowance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const requests = 5 * maxWaitingTasks
		var running, asked atomic.Int64
		ask := func() { asked.Add(1) }
		pool := new(WorkerPool)
		defer pool.Close()
		pool.Allow(10, ask)
		finish := make(chan struct{})
		c := newConn(nil, Options{}, false)
		c.handler = func(*Stream) {
			running.Add(1)
			<-finish
		}
		go func() {
			for range requests {
				pool.start(task{stream: newStream(c, 0)})
				pool.awaitRoom()
			}
		}()
		check := func(when string, want int64) {
			t.Helper()
			time.Sleep(time.Second)
			if got := running.Load(); got != want {
				t.Errorf("%d handlers have started %s, want %d", got, when, want)
			}
		}
		check("with an allowance of 10", 10)
		if asked.Load() != 1 || !pool.crowded.Load() {
			t.Errorf("the pool asked %d times and is crowded: %t; want 1 and true", asked.Load(), pool.crowded.Load())
		}
		if !pool.Allow(0, ask) {
			t.Error("Allow() = false, want true because handlers are waiting")
		}
		check("without free memory", 10+minAllowance)
		close(finish)
		check("after the first ones returned", requests)
	})
}
