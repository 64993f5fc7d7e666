package tracing

import (
	"context"
	"net"
	"runtime"
	"testing"
	"time"
	"unsafe"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// TestQueuedSpansDoNotRetainHeaderMemory verifies that a queued span does not
// keep a large request or response header block in memory for the few values
// that it uses. All headers of a message are substrings of one string.
func TestQueuedSpansDoNotRetainHeaderMemory(t *testing.T) {
	t.Run("request", func(t *testing.T) {
		checkHeadersAreGarbageCollected(t, func(r *telemetry.Record, head string) {
			r.Method = head[:3]
			r.Authority = head[3:10]
			r.Path = head[10:30]
			r.RequestID = head[30:66]
			r.HeaderBytesReceived = uint64(len(head))
			r.RequestHeaders = headerMap{"user-agent": head[70:80], "x-user": head[80:85]}
		})
	})
	t.Run("answer", func(t *testing.T) {
		checkHeadersAreGarbageCollected(t, func(r *telemetry.Record, head string) {
			r.ResponseHeaders = headerMap{
				"grpc-status": head[:1], "grpc-message": head[1:20],
			}
			r.UpstreamHeaderBytesReceived = uint64(len(head))
		})
	})
}

func checkHeadersAreGarbageCollected(t *testing.T, fill func(r *telemetry.Record, head string)) {
	t.Helper()
	p := NewProvider(testOptions(func(string) (Dialer, error) {
		return func(ctx context.Context) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}, nil
	}))
	defer func() {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		p.Close(ctx)
	}()
	tr := newTracer(t, p, zipkinTracingJSON(""))
	collected := make(chan struct{})
	func() {
		memory := new([60 << 10]byte)
		for i := range memory {
			memory[i] = 'a'
		}
		runtime.AddCleanup(memory, func(c chan struct{}) { close(c) }, collected)
		head := unsafe.String(&memory[0], len(memory))
		r := sampleTelemetryRecord()
		fill(r, head)
		s := tr.Start(headerMap{}, Sampled)
		s.Finish(r, "")
	}()
	for range 100 {
		runtime.GC()
		select {
		case <-collected:
			return
		case <-time.After(10 * time.Millisecond):
		}
	}
	t.Error("the span retains the request headers, want them collected")
}
