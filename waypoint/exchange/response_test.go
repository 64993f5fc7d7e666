package exchange

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestDisconnectAfterFullResponseIsNotFailure verifies that a response counts
// as complete, without the DC flag, if the client resets its tunnel after the
// last byte. Clients without keep-alive do that.
func TestDisconnectAfterFullResponseIsNotFailure(t *testing.T) {
	for _, c := range []struct {
		name, length string
		sent         uint64
		whole        bool
	}{
		{"all of content-length", "285", 285, true},
		{"less than content-length", "285", 284, false},
		{"no content-length: the end was still to come", "", 285, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			gone := &message.ResetError{Code: message.Cancel, ResetByPeer: true}
			e := &exchange{}
			e.fwd.deadlines.downstreamReset.Store(gone)
			if c.length != "" {
				e.fwd.resp.Fields.Set(header.ContentLength, c.length)
			}
			e.fwd.rec.BytesSent = c.sent
			e.abortResponse(gone)
			if (e.phase == phaseComplete) != c.whole {
				t.Errorf("response complete = %v, want %v", e.phase == phaseComplete, c.whole)
			}
		})
	}
}

// A chunkedResponseStream is an upstream stream that returns its body in
// chunks. Each chunk becomes available when the previous one has been read.
type chunkedResponseStream struct {
	message.Stream
	chunks []string
}

func (s *chunkedResponseStream) Buffered() (int, bool) {
	if len(s.chunks) == 0 {
		return 0, true
	}
	return len(s.chunks[0]), len(s.chunks) == 1
}

func (s *chunkedResponseStream) Read(p []byte) (int, error) {
	if len(s.chunks) == 0 {
		return 0, io.EOF
	}
	n := copy(p, s.chunks[0])
	s.chunks = s.chunks[1:]
	return n, nil
}

func (s *chunkedResponseStream) Trailer() *header.Fields { return nil }

// A slowClientStream is a downstream stream on which each Write blocks for a
// fixed time.
type slowClientStream struct {
	message.Stream
	writeDelay time.Duration
}

func (s *slowClientStream) Write(p []byte) (int, error) {
	time.Sleep(s.writeDelay)
	return len(p), nil
}

func (s *slowClientStream) Flush() error                    { return nil }
func (s *slowClientStream) CloseWrite(*header.Fields) error { return nil }

// TestLastByteTimeIsRecorded verifies the telemetry timestamp for the last
// response byte received from the upstream, which must not come from an
// outdated cached clock reading. If the body arrives in several parts, the
// timestamp includes the time spent writing earlier parts to a slow client. If
// the whole body arrives in one part, it does not.
func TestLastByteTimeIsRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			chunks []string
			late   bool
		}{{[]string{"whole"}, false}, {[]string{"first", "last"}, true}, {[]string{"first", "second", "last"}, true}} {
			const each = 30 * time.Millisecond
			e := &exchange{
				requestState: requestState{
					hcm:        &compiled.HTTPManager{},
					downstream: &slowClientStream{writeDelay: each},
				},
			}
			e.fwd.deadlines.start = time.Now()
			e.copyResponseBody(&chunkedResponseStream{chunks: c.chunks})
			last, ok := e.fwd.rec.Timing.UpstreamLastRx.SinceStart().Get()
			if !ok || (last >= each) != c.late {
				t.Errorf("%q: time of the last byte = %v (set: %v), want late = %v", c.chunks, last, ok, c.late)
			} else if e.phase != phaseComplete {
				t.Errorf("%q: phase = %v, want complete", c.chunks, e.phase)
			}
		}
	})
}

// A fakeUnbufferedUpstreamStream is a fake upstream stream that behaves like an
// HTTP/1.1 response on a plain TCP socket. It always reports zero buffered
// bytes and does not support zero-copy reads, so the proxy must call Read to
// get the body.
type fakeUnbufferedUpstreamStream struct {
	resetRecordingStream
	remainingBytes, readCount int
}

func (s *fakeUnbufferedUpstreamStream) Buffered() (int, bool) { return 0, s.remainingBytes == 0 }

func (s *fakeUnbufferedUpstreamStream) ReadBlock(int64) (message.Block, error) { return nil, nil }

func (s *fakeUnbufferedUpstreamStream) Read(p []byte) (int, error) {
	if s.remainingBytes == 0 {
		return 0, io.EOF
	}
	n := min(len(p), s.remainingBytes)
	s.remainingBytes -= n
	s.readCount++
	return n, nil
}

// TestLargeSocketResponseUsesLargeReads verifies that a large response is not
// read through the small buffer meant for idle streams, because each read from
// a socket is a system call.
func TestLargeSocketResponseUsesLargeReads(t *testing.T) {
	const size = 1 << 20
	e, up := &exchange{
		requestState: requestState{hcm: &compiled.HTTPManager{}, downstream: &slowClientStream{}},
	},
		&fakeUnbufferedUpstreamStream{remainingBytes: size}
	e.fwd.proxy = &Proxy{}
	e.copyResponseBody(up)
	if e.phase != phaseComplete {
		t.Errorf("phase = %v, want %v", e.phase, phaseComplete)
	}
	if e.fwd.rec.BytesSent != size {
		t.Errorf("BytesSent = %d, want %d", e.fwd.rec.BytesSent, size)
	}
	if up.readCount > size/maxFilterChunkBytes+1 {
		t.Errorf("reads = %d, want at most %d", up.readCount, size/maxFilterChunkBytes+1)
	}
}

func TestLargeChunkIsBorrowed(t *testing.T) {
	proxy := &Proxy{MemoryBudget: h2.NewBudget(4 * message.LargeChunkSize)} // enough for one
	var first, second chunkLoan
	for i, step := range []struct {
		loan       *chunkLoan
		size, want int
	}{
		{&first, message.LargeChunkSize, message.LargeChunkSize},
		{&first, message.LargeChunkSize, message.LargeChunkSize},
		{&second, message.LargeChunkSize, message.MediumChunkSize},
		{&first, 0, 0},
		{&second, message.LargeChunkSize, message.LargeChunkSize},
	} {
		if got := step.loan.resize(proxy, step.size); got != step.want {
			t.Errorf("step %d: resize(%d) = %d, want %d", i, step.size, got, step.want)
		}
	}
}
