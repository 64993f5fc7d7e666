package h2

import "sync/atomic"

// NonBlockingWriter is an optional interface of a [LargeBodyTransport]. It lets
// a stream send a small frame from its own goroutine.
type NonBlockingWriter interface {
	// WriteNonBlocking accepts all of p, which fits in one TLS record, and
	// sends as much as it can without waiting for the peer. If it returns
	// false, the caller must call FinishWrite before it writes again.
	WriteNonBlocking(p []byte) (sent bool)
	// FinishWrite blocks until the rest of the data is sent. It returns the
	// error of a write that has failed.
	FinishWrite() error
}

// An inlineWriteState decides when a stream writes its frame to the transport
// itself, instead of waking the connection's writer goroutine.
//
// The writer goroutine combines the frames of many streams into one system
// call, which more than halves the cost of a request under load. At light load
// there is nothing to combine, and the handoff only wakes a second thread. A
// stream cannot see whether other streams are about to write, so the decision
// is based on the writer's recent batches. After a run of batches with a single
// frame, each further such batch permits a few direct writes. A batch with
// several frames stops them.
//
// The fields are guarded by frameWriter.mu.
type inlineWriteState struct {
	transport NonBlockingWriter // nil if direct writes are disabled

	queuedFrames        int // HEADERS and DATA frames in the output buffer
	singleFlushes       int // consecutive batches that had one such frame
	inlineWritesAllowed int // direct writes permitted before the next batch

	// isWriteInProgress is true while a direct write uses the transport. It
	// stays true if the write fails, so that no later frame is sent.
	isWriteInProgress bool
	err               error // the error of a failed direct write
}

const (
	// batchesBeforeDirectWrites is the number of consecutive single-frame
	// batches that permit no direct write yet. A busy proxy with many
	// connections also has short runs of such batches, and direct writes cost
	// it 3% more CPU.
	batchesBeforeDirectWrites = 8
	// maxDirectWritesPerBatch is the most direct writes that follow one batch
	// of the writer goroutine. When the load rises suddenly, at most this many
	// frames are sent separately before they are combined again.
	maxDirectWritesPerBatch = 16
	// maxDirectWriteSize is the size of the largest direct write, in bytes. A
	// larger frame is likely to be followed by more of the same body.
	maxDirectWriteSize = 8 << 10
)

// updateAllowanceOnFlush updates the number of permitted direct writes when the
// writer goroutine takes a batch of frames.
func (s *inlineWriteState) updateAllowanceOnFlush() {
	switch s.queuedFrames {
	case 0: // control frames reveal nothing about the load
		return
	case 1:
		s.singleFlushes = min(s.singleFlushes+1, batchesBeforeDirectWrites+maxDirectWritesPerBatch)
	default:
		s.singleFlushes = 0
	}
	s.queuedFrames = 0
	s.inlineWritesAllowed = max(s.singleFlushes-batchesBeforeDirectWrites, 0)
}

// canWriteDirectly reports whether a stream that has just appended a frame to
// the output buffer may send that buffer itself. The caller must hold fw.mu.
func (fw *frameWriter) canWriteDirectly() bool {
	s := &fw.inlineWrites
	// The writer goroutine sleeps with frames queued only during a direct
	// write, so these conditions imply that the buffer holds just the caller's
	// frame.
	return s.inlineWritesAllowed > 0 && s.transport != nil && fw.writerSleeping && !s.isWriteInProgress &&
		!fw.closing && len(fw.buf.b) <= maxDirectWriteSize
}

// writeDirectly sends the output buffer from the calling goroutine, and adds
// its size to bytesWritten. It does not wait for the peer, because a timeout or
// a reset could not interrupt that wait. The caller must hold fw.mu, which is
// released during the write.
func (fw *frameWriter) writeDirectly(bytesWritten *atomic.Int64) {
	s, buf := &fw.inlineWrites, fw.buf
	fw.buf = nil
	fw.bufferSwapCount++
	s.inlineWritesAllowed--
	s.queuedFrames = 0
	s.isWriteInProgress = true
	fw.mu.Unlock()
	sent := s.transport.WriteNonBlocking(buf.b)
	bytesWritten.Add(int64(len(buf.b)))
	freeOutputBuffer(buf)
	fw.mu.Lock()
	if sent {
		fw.endDirectWrite(nil)
		return
	}
	go func() {
		err := s.transport.FinishWrite()
		fw.mu.Lock()
		defer fw.mu.Unlock()
		fw.endDirectWrite(err)
	}()
}

// endDirectWrite returns the transport to the writer goroutine. It wakes that
// goroutine if frames were queued in the meantime, or if the write has failed.
// The caller must hold fw.mu.
func (fw *frameWriter) endDirectWrite(err error) {
	fw.inlineWrites.isWriteInProgress = err != nil
	fw.inlineWrites.err = err
	if fw.buf != nil || err != nil {
		fw.wakeWriter()
	} else {
		fw.releaseLargeOutput()
	}
}
