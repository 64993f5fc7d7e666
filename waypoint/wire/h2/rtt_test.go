package h2

import (
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A delayedConn is one end of a simulated network path with latency and
// unlimited bandwidth.
type delayedConn struct {
	net.Conn
	oneWayDelay          *atomic.Int64 // current value, in nanoseconds
	exposesRoundTripTime bool          // if false, RoundTripTime returns 0
	pendingWrites        chan delayedWrite

	once   sync.Once
	closed chan struct{}
}

type delayedWrite struct {
	data      []byte
	deliverAt time.Time
}

func newDelayedConn(nc net.Conn, oneWayDelay *atomic.Int64, reportsRTT bool) *delayedConn {
	c := &delayedConn{
		Conn:                 nc,
		oneWayDelay:          oneWayDelay,
		exposesRoundTripTime: reportsRTT,
		pendingWrites:        make(chan delayedWrite, 1<<16),
		closed:               make(chan struct{}),
	}
	go func() {
		for {
			select {
			case p := <-c.pendingWrites:
				time.Sleep(time.Until(p.deliverAt))
				if _, err := nc.Write(p.data); err != nil {
					return
				}
			case <-c.closed:
				return
			}
		}
	}()
	return c
}

func (c *delayedConn) Write(b []byte) (int, error) {
	select {
	case c.pendingWrites <- delayedWrite{
		append([]byte(nil), b...), time.Now().Add(time.Duration(c.oneWayDelay.Load())),
	}:
		return len(b), nil
	case <-c.closed:
		return 0, net.ErrClosed
	}
}

func (c *delayedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func (c *delayedConn) RoundTripTime() time.Duration {
	if !c.exposesRoundTripTime {
		return 0
	}
	return 2 * time.Duration(c.oneWayDelay.Load())
}

// TestUploadAdaptsToRTT verifies that an upload takes few round trips
// regardless of the latency, and that an increase in latency on an open
// connection is detected within a second or two.
func TestUploadAdaptsToRTT(t *testing.T) {
	const size = 32 << 20
	for _, c := range []struct {
		name          string
		reportsRTT    bool // the transport reports the RTT
		from, to      time.Duration
		maxRoundTrips int // allowed right after the increase
	}{
		{"measured by the transport", true, 20 * time.Millisecond, 200 * time.Millisecond, 20},
		{"measured by HTTP/2", false, 20 * time.Millisecond, 200 * time.Millisecond, 30},
		{"from near to far", false, 200 * time.Microsecond, 20 * time.Millisecond, 80},
		{"from near to very far", false, 200 * time.Microsecond, 200 * time.Millisecond, 30},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var oneWayDelay atomic.Int64
				oneWayDelay.Store(int64(c.from / 2))
				a, b := net.Pipe()
				serverConn, clientConn := newDelayedConn(a, &oneWayDelay, c.reportsRTT),
					newDelayedConn(b, &oneWayDelay, c.reportsRTT)
				server, client := NewServer(serverConn, Options{}, respondAfterBody), NewClient(clientConn, Options{})
				go func() { _ = server.Serve() }()
				go func() { _ = client.Serve() }()
				upload := func() int {
					began := time.Now()
					s := openStream(t, client, getRequest("/"), false)
					if _, err := io.Copy(s, &patternReader{n: size}); err != nil {
						t.Fatal(err)
					}
					_ = s.CloseWrite(nil)
					readHead(t, s)
					return int(time.Since(began) / (2 * time.Duration(oneWayDelay.Load())))
				}
				if n := upload(); n > 20 && c.from > time.Millisecond {
					t.Errorf("32 MiB took %d round trips, want at most 20 (8 with 4 MiB windows, plus their growth)", n)
				}
				oneWayDelay.Store(int64(c.to / 2))
				// A fast upload may finish before enough PINGs have been
				// measured, so allow at least two uploads and two seconds.
				for i, changed := 0, time.Now(); i < 2 || time.Since(changed) < 2*time.Second; i++ {
					if n := upload(); n > c.maxRoundTrips {
						t.Errorf("the upload took %d round trips after the RTT grew, want at most %v",
							n, c.maxRoundTrips)
					}
				}
				if n := upload(); n > 20 {
					t.Errorf("got %d round trips after the new RTT was measured, want at most 20", n)
				}
				client.Close(nil)
				server.Close(nil)
				time.Sleep(time.Second) // let the data in transit arrive
			})
		})
	}
}

// respondAfterBody is a handler that reads the whole request body and then
// responds with 200.
func respondAfterBody(s *Stream) {
	if _, err := io.Copy(io.Discard, s); err == nil {
		_ = s.WriteHead(okResponse(), true)
	}
}
