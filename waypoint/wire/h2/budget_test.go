package h2

import (
	"errors"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestWindowGrowthRespectsBudget verifies that a stream's receive window grows
// when needed, that the growth stays within the memory budget, and that the
// memory is released afterward.
func TestWindowGrowthRespectsBudget(t *testing.T) {
	send := func(s *Stream) {
		readHead(t, s)
		_ = s.WriteHead(okResponse(), false)
		_, _ = io.Copy(struct{ io.Writer }{s}, &patternReader{n: 16 << 20})
		_ = s.CloseWrite(nil)
	}
	download := func(b *MemoryBudget) {
		_, client := newConnPair(t, Options{}, Options{Budget: b}, send)
		// A long RTT, so that the window grows.
		client.rttStats.minRTTNanos.Store(int64(time.Second))
		s := openStream(t, client, getRequest("/"), true)
		readHead(t, s)
		if n, _ := readChecksum(t, s); n != 16<<20 {
			t.Errorf("read %v bytes, want 16 MiB", n)
		}
		testutil.WaitFor(t, "the stream has ended", func() bool { return client.ActiveStreams() == 0 })
		testutil.WaitFor(t, "the budget to be released", func() bool {
			return b.RecvWindowGrowthBytes() == 0 && b.QueuedBytes() == 0
		})
	}
	roomy, tight := NewBudget(64<<20), NewBudget(1<<20)
	download(roomy)
	download(tight)

	c := newConn(nil, Options{Budget: tight}, false)
	c.rttStats.minRTTNanos.Store(int64(time.Second))
	w := recvWindow{initialSize: 1 << 16, size: 1 << 16}
	// half simulates reading half the window within the last round trip.
	half := func(queued int) {
		w.availableBytes = w.size/2 - int64(queued)
		w.sampleBytes = 0
		w.sampleStartNanos = int64(time.Since(c.startTime) - time.Second/2)
		w.autotune(queued, c)
	}
	half(1 << 14)
	if w.size != 1<<16 {
		t.Errorf("window with a slow reader = %d, want 65536 unchanged", w.size)
	}
	for range 20 {
		half(0)
	}
	if w.size != 512<<10 || tight.RecvWindowGrowthBytes() != w.size-1<<16 {
		t.Errorf("window = %d with %d bytes of growth, want half the budget, 512 KiB",
			w.size, tight.RecvWindowGrowthBytes())
	}
	tight.AddQueued(600 << 10) // more than half the budget is queued
	for range 20 {
		half(0)
	}
	if w.size != lowMemoryWindowSize || tight.RecvWindowGrowthBytes() != 0 {
		t.Errorf("window = %d with %d bytes of growth, want %v and 0",
			w.size, tight.RecvWindowGrowthBytes(), lowMemoryWindowSize)
	}
	tight.AddQueued(600 << 10)
	if !tight.isExhausted() {
		t.Error("isExhausted() = false, want true so that new streams are refused")
	}
}

func TestExhaustedBudgetRejectsStreams(t *testing.T) {
	b := NewBudget(1000)
	b.AddQueued(1001)
	var overloadCalls atomic.Int32
	server, client := newConnPair(t, Options{
		Budget: b,
		ShouldRefuseStream: func() bool {
			overloadCalls.Add(1)
			return true
		},
	}, Options{}, echoHandler)
	s := openStream(t, client, getRequest("/"), true)
	var h message.Head
	_, err := s.ReadHead(&h)
	if n := overloadCalls.Load(); n != 1 {
		t.Errorf("the overload callback ran %d times, want 1", n)
	}
	var e *message.ResetError
	if !errors.As(err, &e) || !e.IsRefusedStream() {
		t.Errorf("ReadHead() error = %v, want REFUSED_STREAM", err)
	}
	if got := server.Stats().StreamsRefused; got != 1 {
		t.Errorf("StreamsRefused = %d, want 1", got)
	}
}

// TestLargeHeadersCountAgainstBudget verifies that large headers use budget
// while their stream is open and are rejected when the budget is full, while
// small headers are still accepted.
func TestLargeHeadersCountAgainstBudget(t *testing.T) {
	b := NewBudget(30_000)
	respond := make(chan struct{})
	_, client := newConnPair(t, Options{Budget: b}, Options{}, func(s *Stream) {
		if _, err := s.ReadHead(new(message.Head)); err != nil {
			return // the stream was already reset
		}
		<-respond
		_ = s.WriteHead(okResponse(), true)
	})
	long := getRequest("/")
	long.Fields.Append("x", strings.Repeat("v", 10_000))
	first := openStream(t, client, long, true)
	testutil.WaitFor(t, "the first has its room", func() bool { return b.HeldBytes() > 10_000 })
	var h message.Head
	_, err := openStream(t, client, long, true).ReadHead(&h)
	var e *message.ResetError
	if !errors.As(err, &e) || !e.IsRefusedStream() {
		t.Errorf("second ReadHead() = %v, want REFUSED_STREAM", err)
	}
	upload := openStream(t, client, getRequest("/"), false)
	if err := upload.CloseWrite(&long.Fields); err != nil { // send the large headers as trailers
		t.Fatal(err)
	}
	if _, err = upload.ReadHead(&h); !errors.As(err, &e) || e.Code != message.EnhanceYourCalm {
		t.Errorf("ReadHead() after large trailers = %v, want ENHANCE_YOUR_CALM", err)
	}
	short := openStream(t, client, getRequest("/"), true)
	close(respond)
	readHead(t, first)
	readHead(t, short)
	testutil.WaitFor(t, "released", func() bool { return b.HeldBytes() == 0 })
}

// TestHeaderFragmentsCountAgainstBudget verifies that the frames of an
// incomplete header block use budget, and that the connection closes when they
// do not fit.
func TestHeaderFragmentsCountAgainstBudget(t *testing.T) {
	b := NewBudget(60_000)
	addr := listenTLS(t, func(nc net.Conn) { _ = NewServer(nc, Options{Budget: b}, echoHandler).Serve() })
	fr, _ := dialRawClient(t, addr)
	// The start of a 1 MB header value.
	part := append([]byte{0x10, 1, 'x', 0x7f, 0xff, 0xff, 0x3f}, make([]byte, 12_000)...)
	_ = fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: part})
	_ = fr.WriteContinuation(1, false, part)
	testutil.WaitFor(t, "both have their room", func() bool { return b.HeldBytes() == int64(2*len(part)) })
	_ = fr.WriteContinuation(1, false, part)
	for {
		f, err := fr.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if goAway, ok := f.(*http2.GoAwayFrame); ok {
			if goAway.ErrCode != http2.ErrCodeEnhanceYourCalm {
				t.Error(goAway.ErrCode)
			}
			break
		}
	}
	testutil.WaitFor(t, "released", func() bool { return b.HeldBytes() == 0 })
}

// TestQueuedBytesAreReleased verifies that a stalled stream buffers one window
// of data, and that resetting the stream releases it.
func TestQueuedBytesAreReleased(t *testing.T) {
	b := NewBudget(1 << 30)
	_, client := newConnPair(t, Options{}, Options{Budget: b}, func(s *Stream) {
		readHead(t, s)
		_ = s.WriteHead(okResponse(), false)
		_, _ = io.Copy(struct{ io.Writer }{s}, &patternReader{n: 1 << 20})
	})
	s := openStream(t, client, getRequest("/"), true)
	testutil.WaitFor(t, "the window is full", func() bool { return b.QueuedBytes() == 1<<16 })
	s.Reset(message.Cancel)
	testutil.WaitFor(t, "released", func() bool { return b.QueuedBytes() == 0 })
}
