package h2

import (
	"bytes"
	"errors"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A fakeNonBlockingTransport is a [memoryTransport] that supports direct
// writes.
type fakeNonBlockingTransport struct {
	*memoryTransport
	// These fields are guarded by the transport's lock.
	directWrites int
	unsent       []byte
	output       []byte
}

func (bt *fakeNonBlockingTransport) WriteNonBlocking(p []byte) bool {
	bt.mu.Lock()
	defer bt.mu.Unlock()
	bt.directWrites++
	if bt.peerStoppedReading || bt.writeErr != nil {
		bt.unsent = bytes.Clone(p)
		return false
	}
	bt.onWrite(p)
	return true
}

func (bt *fakeNonBlockingTransport) FinishWrite() error {
	_, err := bt.Write(bt.unsent)
	return err
}

// A directWriteFixture is a client connection with one open tunnel.
type directWriteFixture struct {
	t         *testing.T
	transport *fakeNonBlockingTransport
	conn      *Conn
	stream    *Stream
	written   strings.Builder // everything that was passed to Write
}

func withDirectWriteFixture(t *testing.T, threads int, run func(*directWriteFixture)) {
	t.Helper()
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(threads))
	synctest.Test(t, func(t *testing.T) {
		bt := &fakeNonBlockingTransport{}
		bt.memoryTransport = newMemoryTransport(func(p []byte) { bt.output = append(bt.output, p...) }, func(string) {})
		bt.supportsBulkIO = true
		f := &directWriteFixture{t: t, transport: bt, conn: NewClient(bt, Options{})}
		go func() { _ = f.conn.Serve() }()
		defer func() {
			f.conn.Close(nil)
			<-f.conn.Done()
		}()
		var err error
		if f.stream, err = f.conn.Open(); err != nil {
			t.Fatal(err)
		}
		if err := f.stream.WriteHead(&message.Head{Method: "CONNECT", Authority: "10.0.0.1:80"}, false); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		run(f)
	})
}

// write sends text on the stream, waits until the connection is idle, and
// reports whether the write was direct.
func (f *directWriteFixture) write(text string) (direct bool) {
	f.t.Helper()
	before := f.transport.directWrites
	if _, err := f.stream.Write([]byte(text)); err != nil {
		f.t.Fatal(err)
	}
	f.written.WriteString(text)
	synctest.Wait()
	return f.transport.directWrites > before
}

// enableDirectWrites writes single frames until the next
// maxDirectWritesPerBatch writes can be direct.
func (f *directWriteFixture) enableDirectWrites() {
	f.t.Helper()
	for range 1000 {
		f.write("warm-up ")
		if f.conn.writer.inlineWrites.inlineWritesAllowed == maxDirectWritesPerBatch {
			return
		}
	}
	f.t.Fatal("single frames do not enable direct writes")
}

func (f *directWriteFixture) setPeerStalled(stalled bool) {
	f.transport.mutateAndWakeWaiters(func(mt *memoryTransport) { mt.peerStoppedReading = stalled })
	synctest.Wait()
}

// checkOutput verifies that the peer has received exactly the written data, and
// returns the type of the last frame.
func (f *directWriteFixture) checkOutput() (last frameType) {
	f.t.Helper()
	var data []byte
	for b := f.transport.output[len(clientPreface):]; len(b) > 0; {
		h := parseFrameHeader(b)
		if last = h.typ; last == frameData {
			data = append(data, b[frameHeaderLen:frameHeaderLen+h.length]...)
		}
		b = b[frameHeaderLen+h.length:]
	}
	if string(data) != f.written.String() {
		f.t.Errorf("the peer received %q, want %q", data, f.written.String())
	}
	if got, want := f.conn.Stats().BytesWritten, int64(len(f.transport.output)); got != want {
		f.t.Errorf("BytesWritten = %d, want %d", got, want)
	}
	return last
}

func TestIdleConnectionWritesDirectly(t *testing.T) {
	withDirectWriteFixture(t, 2, func(f *directWriteFixture) {
		f.enableDirectWrites()
		direct := 0
		for i := range 170 {
			if f.write(string(rune('a' + i%26))) {
				direct++
			}
		}
		if direct != 160 {
			f.t.Errorf("%d of 170 writes were direct, want 160", direct)
		}
		if f.write(strings.Repeat("x", maxDirectWriteSize)) {
			f.t.Error("a large frame was written directly")
		}
		f.checkOutput()
	})
}

func TestSingleCPUAlwaysUsesWriterGoroutine(t *testing.T) {
	withDirectWriteFixture(t, 1, func(f *directWriteFixture) {
		for range 100 {
			if f.write("single ") {
				f.t.Fatal("a write was direct")
			}
		}
		f.checkOutput()
	})
}

// TestWriterGoroutineTakesOverWhenFramesAreBatched verifies that frames go
// through the writer goroutine again once it has had several frames to combine.
// It also verifies that a direct write to a stalled peer does not block its
// stream, and that later frames do not overtake it.
func TestWriterGoroutineTakesOverWhenFramesAreBatched(t *testing.T) {
	withDirectWriteFixture(t, 2, func(f *directWriteFixture) {
		f.enableDirectWrites()
		f.setPeerStalled(true)
		if !f.write("first ") {
			f.t.Error(`stalled peer: write("first ") = false, want true`)
		}
		if f.write("second ") {
			f.t.Error(`stalled peer: write("second ") = true, want false`)
		}
		if f.write("third ") {
			f.t.Error(`stalled peer: write("third ") = true, want false`)
		}
		f.setPeerStalled(false)
		f.checkOutput()
		for i := range batchesBeforeDirectWrites + 1 {
			if f.write("single ") {
				f.t.Errorf("write %d after a combined batch was direct", i+1)
			}
		}
		if !f.write("direct") {
			f.t.Error("direct writes did not resume")
		}
		f.checkOutput()
	})
}

func TestFailedDirectWriteClosesConnection(t *testing.T) {
	withDirectWriteFixture(t, 2, func(f *directWriteFixture) {
		f.enableDirectWrites()
		f.transport.mutateAndWakeWaiters(func(mt *memoryTransport) { mt.writeErr = errFakeTransportBroken })
		if !f.write("lost") {
			f.t.Error("the write was not direct")
		}
		if err := f.conn.Err(); !errors.Is(err, errFakeTransportBroken) {
			f.t.Errorf("connection error = %v, want %v", err, errFakeTransportBroken)
		}
		if _, err := f.stream.Write([]byte("more")); err == nil {
			f.t.Error("a write after the failure succeeded")
		}
	})
}

func TestCloseWaitsForUnfinishedDirectWrite(t *testing.T) {
	withDirectWriteFixture(t, 2, func(f *directWriteFixture) {
		f.enableDirectWrites()
		f.setPeerStalled(true)
		f.write("last")
		f.conn.Close(nil)
		time.Sleep(closeTimeout / 2)
		f.setPeerStalled(false)
		if last := f.checkOutput(); last != frameGoAway {
			f.t.Errorf("the last frame has type %v, want GOAWAY", last)
		}
	})
}

func TestCloseAbandonsStalledDirectWrite(t *testing.T) {
	withDirectWriteFixture(t, 2, func(f *directWriteFixture) {
		f.enableDirectWrites()
		f.setPeerStalled(true)
		f.write("never read")
		start := time.Now()
		f.conn.Close(nil)
		<-f.conn.Done()
		if took := time.Since(start); took != closeTimeout {
			f.t.Errorf("the connection closed after %v, want %v", took, closeTimeout)
		}
	})
}
