package extproc

import (
	"bytes"
	"io"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
)

// A streamedBody streams a body through the external processor. sendLoop reads
// the original body and sends it to the processor, and Read yields the
// processed body.
//
// In the mode STREAMED, each chunk waits for the processor's response about it.
// In FULL_DUPLEX_STREAMED, the processor consumes the chunks and returns new
// ones at its own pace. In NONE, the chunks pass unchanged and only the
// trailers are sent.
type streamedBody struct {
	session   *session
	direction httpDirection
	httpMessageSendModes
	source            filter.BodySource
	memoryReservation *filter.MemoryReservation // reserves queuedChunks
	sendingChunk      atomic.Bool               // sendLoop is sending a chunk

	// The following fields are guarded by session.mu.
	queuedChunks                []bodyChunk // read but not yet forwarded
	queuedBytes                 int
	bytesReservedForChunkCopies int  // reserved for the copies of the last chunk
	unrecoverable               bool // only the processor has part of the body
	sourceEnded                 bool
	sourceTrailers              *header.Fields
	sourceErr                   error
	closed                      bool
	// processorBypassed is written before the first Read, so the reader needs
	// no lock.
	processorBypassed bool

	// The following fields belong to the goroutine that calls Read.
	sendLoopStarted bool
	unreadBytes     []byte
	done            bool
	trailer         *header.Fields
}

type bodyChunk struct {
	bytes           []byte
	sentToProcessor bool // sent to the processor for a response
	receivedAt      time.Time
}

// maxQueuedChunkBytes limits the bytes of a body that may wait for the
// processor's responses.
const maxQueuedChunkBytes = 256 << 10

// maxChunkBytes is the size of the largest chunk that is sent to the processor.
const maxChunkBytes = 32 << 10

// memoryCopiesPerBodyChunk is the number of copies of a chunk that exist
// outside the queue while it is being sent: in the read buffer, in the request
// to the processor, and in that request's encoding.
const memoryCopiesPerBodyChunk = 3

// newStreamedBody detaches the body of the current message, which must have
// one, and starts streaming it to the processor.
func (se *session) newStreamedBody(s httpDirection) *streamedBody {
	sb := &streamedBody{
		session:              se,
		direction:            s,
		httpMessageSendModes: se.mode[s],
		source:               se.exchange.TakeBody(),
		memoryReservation:    se.exchange.NewReservation(),
	}
	se.exchange.OnEnd(sb.Close) // a local reply may replace the message
	// The data of an upgraded connection cannot be read before the upstream has
	// accepted the upgrade, so the first Read starts sendLoop in that case.
	if s == dirResponse || se.exchange.Request.Upgrade == "" {
		sb.start()
	}
	return sb
}

func (sb *streamedBody) start() {
	sb.sendLoopStarted = true
	go sb.sendLoop()
}

// bypassProcessor stops sending the body to the external processor. The rest of
// the body is forwarded unchanged. The result lost is true if part of the body
// can no longer be forwarded, because the proxy sent it to the processor
// without keeping a copy.
func (sb *streamedBody) bypassProcessor() (lost bool) {
	se := sb.session
	se.mu.Lock()
	defer se.mu.Unlock()
	sb.processorBypassed = true
	se.discardReplies[sb.direction] = true
	for _, a := range se.queuedResponses[sb.direction] {
		se.queuedResponseBytes -= estimateQueuedResponseBytes(a)
		se.responseMemory.Grow(-estimateQueuedResponseBytes(a))
	}
	se.queuedResponses[sb.direction] = nil
	// No response is awaited any more, so nothing else would end a blocked
	// send.
	time.AfterFunc(se.parentFilter.messageTimeout, func() {
		if sb.sendingChunk.Load() {
			se.cancel(errMessageTimeout)
		}
	})
	se.stateChanged.Broadcast()
	return sb.unrecoverable
}

// holdsData reports whether the proxy has sent part of the body to the external
// processor without keeping a copy. That part would be lost if the processor
// stopped responding.
func (sb *streamedBody) holdsData() bool {
	sb.session.mu.Lock()
	defer sb.session.mu.Unlock()
	return sb.unrecoverable
}

// replaceWholeBody discards the original body and makes b the whole body that
// is forwarded.
func (sb *streamedBody) replaceWholeBody(b []byte) {
	sb.unreadBytes = b
	sb.done = true
}

// sendLoop reads the original body and sends each chunk to the processor as it
// arrives.
func (sb *streamedBody) sendLoop() {
	buf := make([]byte, maxChunkBytes)
	for {
		n, err := 0, error(nil)
		for n < len(buf) && err == nil { // include buffered bytes and the end
			var m int
			m, err = sb.source.Read(buf[n:])
			n += m
			if buffered, all := sb.source.Buffered(); buffered == 0 && !all {
				break
			}
		}
		if n == 0 && err == nil {
			continue
		}
		if !sb.sendChunk(buf[:n], err) {
			return
		}
	}
}

// sendChunk queues the chunk b and sends it to the processor, as the mode
// requires. err is the error of the read that returned b; io.EOF marks the end
// of the body. It returns false if no more chunks should be read.
func (sb *streamedBody) sendChunk(b []byte, err error) (more bool) {
	se := sb.session
	var tail *header.Fields
	if err == io.EOF {
		tail = sb.source.Trailer()
	}
	se.mu.Lock()
	for sb.queuedBytes > maxQueuedChunkBytes-len(b) && sb.queuedBytes > 0 && !sb.closed {
		se.stateChanged.Wait()
	}
	if sb.closed {
		se.mu.Unlock()
		return false
	}
	// A small body stays exempt from the budget, so its copies are not counted.
	copies := 0
	if sb.queuedBytes+len(b) > maxChunkBytes {
		copies = memoryCopiesPerBodyChunk * len(b)
	}
	if sb.memoryReservation.Resize(sb.queuedBytes + len(b) + copies) {
		sb.bytesReservedForChunkCopies = copies
	} else {
		b = nil
		tail = nil
		err = new(callout.NoMemoryReply("not enough memory to buffer the body for the external processor"))
	}
	processing := !se.processingStopped && !sb.processorBypassed && sb.bodyMode != extprocv3.ProcessingMode_NONE
	last := err == io.EOF && tail == nil
	sends := processing && (len(b) > 0 || last)
	if sb.isDuplex() && processing {
		sb.unrecoverable = sb.unrecoverable || sends
	} else if len(b) > 0 || sends {
		sb.queuedChunks = append(sb.queuedChunks,
			bodyChunk{bytes: bytes.Clone(b), sentToProcessor: sends, receivedAt: time.Now()})
		sb.queuedBytes += len(b)
	}
	sb.sourceTrailers = tail
	sb.sourceEnded = err == io.EOF
	if err != nil && err != io.EOF {
		sb.sourceErr = err
		// The reader waits for the processor without a timeout.
		se.isBodyReaderClosed[sb.direction] = se.isBodyReaderClosed[sb.direction] || sb.isDuplex()
	}
	stopped := se.processingStopped || sb.processorBypassed
	sb.sendingChunk.Store(sends)
	defer sb.sendingChunk.Store(false)
	se.stateChanged.Broadcast()
	se.mu.Unlock()
	if sends {
		// The waiter reports the error.
		_ = se.send(se.bodyRequest(sb.direction, bytes.Clone(b), last))
	}
	if tail != nil && sb.sendTrailers && !stopped {
		_ = se.send(se.trailersRequest(sb.direction, tail)) // the waiter reports the error
	}
	return err == nil
}

// Read implements [filter.BodySource].
func (sb *streamedBody) Read(p []byte) (int, error) {
	if !sb.sendLoopStarted {
		sb.start()
	}
	for len(sb.unreadBytes) == 0 {
		if sb.done {
			return 0, io.EOF
		}
		if err := sb.nextChunk(); err != nil {
			return 0, err
		}
	}
	n := copy(p, sb.unreadBytes)
	sb.unreadBytes = sb.unreadBytes[n:]
	return n, nil
}

// nextChunk waits for the next part of the processed body and stores it in
// sb.unreadBytes.
func (sb *streamedBody) nextChunk() error {
	if sb.isDuplex() && !sb.processorBypassed && (sb.holdsData() || !sb.session.isStopped()) {
		return sb.nextDuplexChunk()
	}
	se := sb.session
	se.mu.Lock()
	for len(sb.queuedChunks) == 0 && !sb.sourceEnded && sb.sourceErr == nil && !sb.closed {
		se.stateChanged.Wait()
	}
	switch {
	case sb.closed:
		se.mu.Unlock()
		return errRequestEnded
	case len(sb.queuedChunks) == 0 && sb.sourceErr != nil:
		se.mu.Unlock()
		return sb.sourceErr
	case len(sb.queuedChunks) == 0:
		se.mu.Unlock()
		return sb.finishTrailers()
	}
	p, stopped := sb.queuedChunks[0], se.processingStopped
	se.mu.Unlock()
	b := p.bytes
	if p.sentToProcessor && !stopped && !sb.processorBypassed {
		if out, err := sb.awaitProcessedChunk(p); err == nil {
			b = out
		} else if err = sb.handleError(err); err != nil {
			return err
		}
	}
	se.mu.Lock()
	sb.queuedChunks[0] = bodyChunk{}
	sb.queuedChunks = sb.queuedChunks[1:]
	sb.queuedBytes -= len(p.bytes)
	sb.memoryReservation.Resize(sb.queuedBytes + sb.bytesReservedForChunkCopies)
	se.stateChanged.Broadcast()
	se.mu.Unlock()
	sb.unreadBytes = b
	return nil
}

// awaitProcessedChunk waits for the processor's response about the chunk p, and
// returns the bytes to forward instead of p.
func (sb *streamedBody) awaitProcessedChunk(p bodyChunk) ([]byte, error) {
	a, err := sb.session.nextResponse(sb.direction,
		max(sb.session.parentFilter.messageTimeout-time.Since(p.receivedAt), time.Nanosecond))
	if err != nil {
		return nil, err
	}
	r, err := expectResponse(sb.session, sb.direction, "a body", a.GetRequestBody(), a.GetResponseBody())
	if err != nil {
		return nil, err
	}
	out, changed, err := mutatedBody(r.GetResponse().GetBodyMutation())
	if err != nil || !changed {
		return p.bytes, err
	}
	return out, nil
}

// finishTrailers marks the body as complete and passes on its trailers. If the
// trailers were sent to the external processor, it first waits for the
// processor's response and applies the requested changes to them.
func (sb *streamedBody) finishTrailers() error {
	sb.done = true
	sb.trailer = sb.sourceTrailers
	if sb.sourceTrailers == nil || !sb.sendTrailers || sb.processorBypassed || sb.session.isStopped() {
		return nil
	}
	a, err := sb.session.nextResponse(sb.direction, sb.session.parentFilter.messageTimeout)
	if err == nil {
		err = sb.session.applyTrailers(sb.direction, sb.sourceTrailers, a)
	}
	if err != nil {
		return sb.handleError(err)
	}
	return nil
}

// nextDuplexChunk waits for the next chunk or the trailers that the processor
// returns in FULL_DUPLEX_STREAMED mode.
func (sb *streamedBody) nextDuplexChunk() error {
	a, err := sb.session.nextResponse(sb.direction, 0)
	if err != nil {
		sb.session.mu.Lock()
		failed, closed := sb.sourceErr, sb.closed
		sb.session.mu.Unlock()
		switch {
		case failed != nil:
			return failed
		case closed:
			return errRequestEnded
		}
		return sb.handleError(err)
	}
	r, t := a.GetRequestBody(), a.GetRequestTrailers()
	if sb.direction == dirResponse {
		r = a.GetResponseBody()
		t = a.GetResponseTrailers()
	}
	streamed := r.GetResponse().GetBodyMutation().GetStreamedResponse()
	switch {
	case streamed != nil:
		sb.session.parentFilter.incCounter("stream_msgs_received")
		sb.unreadBytes = streamed.GetBody()
		sb.done = streamed.GetEndOfStream()
	case t != nil:
		sb.done = true
		sb.session.mu.Lock()
		sb.trailer = sb.sourceTrailers
		sb.session.mu.Unlock()
		if sb.trailer == nil {
			sb.trailer = &header.Fields{}
		}
		if err := sb.session.applyTrailers(sb.direction, sb.trailer, a); err != nil {
			return sb.handleError(err)
		}
	default:
		return sb.handleError(spuriousMessageError("FULL_DUPLEX_STREAMED requires a streamed_response"))
	}
	if sb.done {
		sb.session.mu.Lock()
		sb.unrecoverable = false
		sb.session.mu.Unlock()
	}
	return nil
}

// handleError decides how to continue after the external processor has failed
// with err during a streamed body. It returns the local reply that aborts the
// body, or nil if the rest of the body is forwarded without the processor.
func (sb *streamedBody) handleError(err error) error {
	if r := sb.session.replyForError(err, sb.holdsData()); r != nil {
		return r
	}
	return nil
}

// Buffered implements [filter.BodySource].
func (sb *streamedBody) Buffered() (n int, complete bool) {
	return len(sb.unreadBytes), sb.done && sb.trailer == nil
}

// Trailer implements [filter.BodySource].
func (sb *streamedBody) Trailer() *header.Fields { return sb.trailer }

// Close implements [filter.BodySource].
func (sb *streamedBody) Close() {
	se := sb.session
	se.mu.Lock()
	defer se.mu.Unlock()
	sb.closed = true
	if w := se.waiters[sb.direction]; w != nil { // only the reader can be waiting now
		se.isBodyReaderClosed[sb.direction] = true
	}
	se.stateChanged.Broadcast()
}
