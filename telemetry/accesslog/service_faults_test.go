package accesslog

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/open_telemetry/v3"
	"google.golang.org/grpc"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestStalledServiceDoesNotBlock verifies that a service that stops reading
// does not block Log. Entries that exceed the buffer limit must be dropped and
// counted.
func TestStalledServiceDoesNotBlock(t *testing.T) {
	l, c := listenLoopback(t), &fakeCollector{unblockReads: make(chan struct{})}
	c.serveGRPC(t, l)
	s := newTestServices(t, l.Addr().String(),
		ServiceOptions{Buffer: 64 << 10, Timeout: 100 * time.Millisecond, Keep: time.Second})
	logs := mustCompileLoggers(t, s, httpALSLoggerJSON)
	r := sampleRecord()
	const n = 1000
	// If Log waited for the service, this loop would hang, because the service
	// reads nothing until stall is closed.
	for range n {
		logs.Log(&r)
	}
	if d := s.Counts().Dropped; d == 0 {
		t.Errorf("dropped none of %d entries, want some", n)
	}
	close(c.unblockReads)
	ctx, cancel := context.WithTimeout(t.Context(), testutil.WaitLimit)
	defer cancel()
	s.Close(ctx)
	if got := s.Counts(); got.Sent+got.Dropped+got.Failed != n {
		t.Errorf("Counts() = %+v, want a total of %d", got, n)
	}
}

// TestDeliveryFailuresAreLogged verifies that, for every protocol, the proxy
// logs that it is retrying, the error, and the number of entries that were
// finally lost.
func TestDeliveryFailuresAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, logger := range map[string]string{
			"ALS": httpALSLoggerJSON, "OpenTelemetry": otelLoggerJSON, "OpenTelemetry over HTTP": otelHTTPLoggerJSON,
		} {
			out := &testutil.Buffer{}
			s := newTestServices(t, "", ServiceOptions{
				Timeout: 200 * time.Millisecond,
				Keep:    time.Second,
				Log:     slog.New(slog.NewTextHandler(out, nil)),
			})
			s.opts.Dial = func(string) (Dialer, error) {
				return func(context.Context) (net.Conn, error) { return nil, syscall.ECONNREFUSED }, nil
			}
			r := sampleRecord()
			mustCompileLoggers(t, s, logger).Log(&r)
			s.Close(t.Context())
			wait, lost, _ := strings.Cut(out.String(), "\n")
			if !strings.Contains(wait,
				`msg="failed to send log entries to the log service; retrying" service=logs.default.svc`) ||
				!strings.Contains(wait, "connection refused") {
				t.Errorf(`%s: first log line = %s, want a retry after "connection refused"`, name, wait)
			}
			for _, want := range []string{
				`msg="dropped log entries that could not be delivered to the log service" service=logs.default.svc`,
				"connection refused",
			} {
				if !strings.Contains(lost, want) {
					t.Errorf("%s: rest of the log = %q, want it to contain %q", name, lost, want)
				}
			}
			if !strings.HasSuffix(lost, " lost=1\n") {
				t.Errorf("%s: rest of the log = %q, want it to end with lost=1", name, lost)
			}
			if n := strings.Count(lost, "\n"); n != 1 {
				t.Errorf("%s: rest of the log has %d lines, want 1:\n%s", name, n, lost)
			}
		}
	})
}

// TestEntriesDeliveredAfterServiceRecovers verifies that a service that was
// down, busy or restarted receives every entry after it recovers.
func TestEntriesDeliveredAfterServiceRecovers(t *testing.T) {
	for name, logger := range map[string]string{
		"ALS": httpALSLoggerJSON, "OpenTelemetry": otelLoggerJSON, "OpenTelemetry over HTTP": otelHTTPLoggerJSON,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			// at is nil while the service is down. Dialing the old address
			// would be unsafe, because another process may have reused the
			// port.
			var at atomic.Pointer[string]
			c, s, connected := &fakeCollector{}, newTestServices(t, "", ServiceOptions{}), &atomic.Int32{}
			defer s.Close(t.Context())
			s.opts.Dial = func(string) (Dialer, error) {
				return func(ctx context.Context) (net.Conn, error) {
					addr := at.Load()
					if addr == nil {
						return nil, syscall.ECONNREFUSED
					}
					c, err := (&net.Dialer{}).DialContext(ctx, "tcp", *addr)
					if err == nil {
						connected.Add(1)
						c = &closeNotifyConn{Conn: c, onClose: sync.OnceFunc(func() { connected.Add(-1) })}
					}
					return c, err
				}, nil
			}
			logs, r, n := mustCompileLoggers(t, s, logger), sampleRecord(), 0
			for _, busy := range []int{0, 2, 0} { // requests to fail before accepting one
				for range 10 {
					logs.Log(&r)
					time.Sleep(10 * time.Millisecond) // queue several batches
					n++
				}
				l := listenLoopback(t)
				at.Store(new(l.Addr().String()))
				c.busyResponsesLeft.Store(int32(busy))
				stop := c.serveGRPCOrHTTP(t, l, name == "OpenTelemetry over HTTP")
				// Wait for the response too; without it the batch would be sent
				// twice.
				testutil.WaitFor(t, "all entries", func() bool {
					return c.entryCount() == n && s.Counts().Sent == uint64(n)
				})
				at.Store(nil)
				stop()
				// An access log service sends no acknowledgments, so entries
				// sent while it shuts down would be lost.
				testutil.WaitFor(t, "the connections to close", func() bool { return connected.Load() == 0 })
			}
			if got := s.Counts(); got != (ServiceCounts{Sent: uint64(n)}) {
				t.Errorf("Counts() = %+v, want %v sent", got, n)
			}
		})
	}
}

// A closeNotifyConn is a net.Conn that calls onClose when it is closed.
type closeNotifyConn struct {
	net.Conn
	onClose func()
}

func (c *closeNotifyConn) Close() error {
	c.onClose()
	return c.Conn.Close()
}

// TestOTLPPartialSuccessIsCounted verifies that the records a collector rejects
// from a batch are counted as rejected and the rest as sent. Nothing is
// retried, and the collector's message is logged.
func TestOTLPPartialSuccessIsCounted(t *testing.T) {
	for name, logger := range map[string]string{"gRPC": otelLoggerJSON, "HTTP": otelHTTPLoggerJSON} {
		t.Run(name, func(t *testing.T) {
			l, c, out := listenLoopback(t), &fakeCollector{rejectedRecordsPerExport: 3}, &testutil.Buffer{}
			defer c.serveGRPCOrHTTP(t, l, name == "HTTP")()
			s := newTestServices(t, l.Addr().String(), ServiceOptions{Log: slog.New(slog.NewTextHandler(out, nil))})
			logs, r := mustCompileLoggers(t, s, strings.Replace(logger, `"0.02s"`, `"10s"`, 1)), sampleRecord()
			for range 10 {
				logs.Log(&r)
			}
			s.Close(t.Context())
			if got := s.Counts(); got != (ServiceCounts{Sent: 7, Failed: 3, Rejected: 3}) || c.entryCount() != 10 {
				t.Errorf("Counts() = %+v with %d entries received, want 7 sent and 3 rejected of 10",
					got, c.entryCount())
			}
			if !strings.Contains(out.String(), "too old") || !strings.Contains(out.String(), "lost=3") {
				t.Errorf(`log = %s, want "too old" and lost=3`, out)
			}
		})
	}
}

// TestRejectedStreamIsLogged verifies that the proxy logs the reason when a
// service closes each stream immediately, as it does if it does not implement
// the method or denies access.
func TestRejectedStreamIsLogged(t *testing.T) {
	l, out := listenLoopback(t), &testutil.Buffer{}
	server := grpc.NewServer() // no service is registered
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	s := newTestServices(t, l.Addr().String(), ServiceOptions{Log: slog.New(slog.NewTextHandler(out, nil))})
	defer s.Close(t.Context())
	logs, r := mustCompileLoggers(t, s, httpALSLoggerJSON), sampleRecord()
	testutil.WaitFor(t, "the log line", func() bool {
		logs.Log(&r)
		return strings.Contains(out.String(), "dropped log entries") && strings.Contains(out.String(), "Unimplemented")
	})
}

// A blackholeConn simulates a peer that disappears silently, as when its node
// fails. Once discardWrites is set, writes succeed but are discarded, so no
// response arrives.
type blackholeConn struct {
	net.Conn
	discardWrites *atomic.Bool
}

func (c blackholeConn) Write(p []byte) (int, error) {
	if c.discardWrites.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// TestUnresponsiveServiceIsRedialed verifies that the connection to a service
// that silently disappears is replaced, so that entries can reach another
// endpoint.
func TestUnresponsiveServiceIsRedialed(t *testing.T) {
	for name, logger := range map[string]string{"als": httpALSLoggerJSON, "otel": otelLoggerJSON} {
		t.Run(name, func(t *testing.T) {
			l, c := listenLoopback(t), &fakeCollector{}
			c.serveGRPC(t, l)
			s := newTestServices(t, l.Addr().String(), ServiceOptions{Timeout: 300 * time.Millisecond})
			defer s.Close(t.Context())
			dial, last := s.opts.Dial, &atomic.Pointer[atomic.Bool]{}
			s.opts.Dial = func(cluster string) (Dialer, error) {
				d, err := dial(cluster)
				return func(ctx context.Context) (net.Conn, error) {
					conn, err := d(ctx)
					m := blackholeConn{conn, &atomic.Bool{}}
					last.Store(m.discardWrites)
					return m, err
				}, err
			}
			logs, r := mustCompileLoggers(t, s, logger), sampleRecord()
			// Use large entries, because an ALS stream detects an unresponsive
			// peer only when its flow-control window is full.
			r.RequestHeaders = fakeHeaders{"user-agent": strings.Repeat("x", 30_000)}
			arrived := func() int {
				c.mu.Lock()
				defer c.mu.Unlock()
				return len(c.httpEntries) + len(c.exportRequests)
			}
			arrives := func() {
				before := arrived()
				testutil.WaitFor(t, "another entry", func() bool {
					logs.Log(&r)
					return arrived() > before
				})
			}
			arrives()
			last.Load().Store(true)
			time.Sleep(50 * time.Millisecond) // let in-flight entries arrive
			arrives()
		})
	}
}

// TestIdleServiceConnectionIsClosed verifies that the connection is closed when
// nothing is logged, and reopened for the next entry.
func TestIdleServiceConnectionIsClosed(t *testing.T) {
	l, c := listenLoopback(t), &fakeCollector{}
	c.serveGRPC(t, l)
	s := newTestServices(t, l.Addr().String(), ServiceOptions{Idle: 20 * time.Millisecond})
	defer s.Close(t.Context())
	logs := mustCompileLoggers(t, s, httpALSLoggerJSON)
	r := sampleRecord()
	testutil.WaitFor(t, "a second stream", func() bool {
		logs.Log(&r)
		time.Sleep(500 * time.Millisecond)
		c.mu.Lock()
		defer c.mu.Unlock()
		return len(c.streamIDs) >= 2
	})
}
