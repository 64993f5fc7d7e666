package extproc

import (
	"bytes"
	"io"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"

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
func (c *session) newStreamedBody(s httpDirection) *streamedBody {
	f := &streamedBody{
		session: c, direction: s, httpMessageSendModes: c.mode[s], source: c.exchange.TakeBody(),
		memoryReservation: c.exchange.NewReservation(),
	}
	c.exchange.OnEnd(f.Close) // a local reply may replace the message
	// The data of an upgraded connection cannot be read before the upstream has
	// accepted the upgrade, so the first Read starts sendLoop in that case.
	if s == dirResponse || c.exchange.Request.Upgrade == "" {
		f.start()
	}
	return f
}

func (f *streamedBody) start() {
	f.sendLoopStarted = true
	go f.sendLoop()
}

// bypassProcessor stops sending the body to the external processor. The rest of
// the body is forwarded unchanged. The result lost is true if part of the body
// can no longer be forwarded, because the proxy sent it to the processor
// without keeping a copy.
func (f *streamedBody) bypassProcessor() (lost bool) {
	c := f.session
	c.mu.Lock()
	defer c.mu.Unlock()
	f.processorBypassed, c.discardReplies[f.direction] = true, true
	for _, a := range c.queuedResponses[f.direction] {
		c.queuedResponseBytes -= estimateQueuedResponseBytes(a)
		c.responseMemory.Grow(-estimateQueuedResponseBytes(a))
	}
	c.queuedResponses[f.direction] = nil
	// No response is awaited any more, so nothing else would end a blocked
	// send.
	time.AfterFunc(c.parentFilter.messageTimeout, func() {
		if f.sendingChunk.Load() {
			c.cancel(errMessageTimeout)
		}
	})
	c.stateChanged.Broadcast()
	return f.unrecoverable
}

// holdsData reports whether the proxy has sent part of the body to the external
// processor without keeping a copy. That part would be lost if the processor
// stopped responding.
func (f *streamedBody) holdsData() bool {
	f.session.mu.Lock()
	defer f.session.mu.Unlock()
	return f.unrecoverable
}

// replaceWholeBody discards the original body and makes b the whole body that
// is forwarded.
func (f *streamedBody) replaceWholeBody(b []byte) {
	f.unreadBytes = b
	f.done = true
}

// sendLoop reads the original body and sends each chunk to the processor as it
// arrives.
func (f *streamedBody) sendLoop() {
	buf := make([]byte, maxChunkBytes)
	for {
		n, err := 0, error(nil)
		for n < len(buf) && err == nil { // include buffered bytes and the end
			var m int
			m, err = f.source.Read(buf[n:])
			n += m
			if buffered, all := f.source.Buffered(); buffered == 0 && !all {
				break
			}
		}
		if n == 0 && err == nil {
			continue
		}
		if !f.sendChunk(buf[:n], err) {
			return
		}
	}
}

// sendChunk queues the chunk b and sends it to the processor, as the mode
// requires. err is the error of the read that returned b; io.EOF marks the end
// of the body. It returns false if no more chunks should be read.
func (f *streamedBody) sendChunk(b []byte, err error) (more bool) {
	c := f.session
	var tail *header.Fields
	if err == io.EOF {
		tail = f.source.Trailer()
	}
	c.mu.Lock()
	for f.queuedBytes > maxQueuedChunkBytes-len(b) && f.queuedBytes > 0 && !f.closed {
		c.stateChanged.Wait()
	}
	if f.closed {
		c.mu.Unlock()
		return false
	}
	// A small body stays exempt from the budget, so its copies are not counted.
	copies := 0
	if f.queuedBytes+len(b) > maxChunkBytes {
		copies = memoryCopiesPerBodyChunk * len(b)
	}
	if f.memoryReservation.Resize(f.queuedBytes + len(b) + copies) {
		f.bytesReservedForChunkCopies = copies
	} else {
		b, tail, err = nil, nil,
			new(callout.NoMemoryReply("not enough memory to buffer the body for the external processor"))
	}
	processing := !c.processingStopped && !f.processorBypassed && f.bodyMode != extprocv3.ProcessingMode_NONE
	last := err == io.EOF && tail == nil
	sends := processing && (len(b) > 0 || last)
	if f.isDuplex() && processing {
		f.unrecoverable = f.unrecoverable || sends
	} else if len(b) > 0 || sends {
		f.queuedChunks = append(f.queuedChunks,
			bodyChunk{bytes: bytes.Clone(b), sentToProcessor: sends, receivedAt: time.Now()})
		f.queuedBytes += len(b)
	}
	f.sourceTrailers, f.sourceEnded = tail, err == io.EOF
	if err != nil && err != io.EOF {
		f.sourceErr = err
		// The reader waits for the processor without a timeout.
		c.isBodyReaderClosed[f.direction] = c.isBodyReaderClosed[f.direction] || f.isDuplex()
	}
	stopped := c.processingStopped || f.processorBypassed
	f.sendingChunk.Store(sends)
	defer f.sendingChunk.Store(false)
	c.stateChanged.Broadcast()
	c.mu.Unlock()
	if sends {
		// The waiter reports the error.
		_ = c.send(c.bodyRequest(f.direction, bytes.Clone(b), last))
	}
	if tail != nil && f.sendTrailers && !stopped {
		_ = c.send(c.trailersRequest(f.direction, tail)) // the waiter reports the error
	}
	return err == nil
}

// Read implements [filter.BodySource].
func (f *streamedBody) Read(p []byte) (int, error) {
	if !f.sendLoopStarted {
		f.start()
	}
	for len(f.unreadBytes) == 0 {
		if f.done {
			return 0, io.EOF
		}
		if err := f.nextChunk(); err != nil {
			return 0, err
		}
	}
	n := copy(p, f.unreadBytes)
	f.unreadBytes = f.unreadBytes[n:]
	return n, nil
}

// nextChunk waits for the next part of the processed body and stores it in
// f.unreadBytes.
func (f *streamedBody) nextChunk() error {
	if f.isDuplex() && !f.processorBypassed && (f.holdsData() || !f.session.isStopped()) {
		return f.nextDuplexChunk()
	}
	c := f.session
	c.mu.Lock()
	for len(f.queuedChunks) == 0 && !f.sourceEnded && f.sourceErr == nil && !f.closed {
		c.stateChanged.Wait()
	}
	switch {
	case f.closed:
		c.mu.Unlock()
		return errRequestEnded
	case len(f.queuedChunks) == 0 && f.sourceErr != nil:
		c.mu.Unlock()
		return f.sourceErr
	case len(f.queuedChunks) == 0:
		c.mu.Unlock()
		return f.finishTrailers()
	}
	p, stopped := f.queuedChunks[0], c.processingStopped
	c.mu.Unlock()
	b := p.bytes
	if p.sentToProcessor && !stopped && !f.processorBypassed {
		if out, err := f.awaitProcessedChunk(p); err == nil {
			b = out
		} else if err = f.handleError(err); err != nil {
			return err
		}
	}
	c.mu.Lock()
	f.queuedChunks[0] = bodyChunk{}
	f.queuedChunks = f.queuedChunks[1:]
	f.queuedBytes -= len(p.bytes)
	f.memoryReservation.Resize(f.queuedBytes + f.bytesReservedForChunkCopies)
	c.stateChanged.Broadcast()
	c.mu.Unlock()
	f.unreadBytes = b
	return nil
}

// awaitProcessedChunk waits for the processor's response about the chunk p, and
// returns the bytes to forward instead of p.
func (f *streamedBody) awaitProcessedChunk(p bodyChunk) ([]byte, error) {
	a, err := f.session.nextResponse(f.direction,
		max(f.session.parentFilter.messageTimeout-time.Since(p.receivedAt), time.Nanosecond))
	if err != nil {
		return nil, err
	}
	r, err := expectResponse(f.session, f.direction, "a body", a.GetRequestBody(), a.GetResponseBody())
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
func (f *streamedBody) finishTrailers() error {
	f.done, f.trailer = true, f.sourceTrailers
	if f.sourceTrailers == nil || !f.sendTrailers || f.processorBypassed || f.session.isStopped() {
		return nil
	}
	a, err := f.session.nextResponse(f.direction, f.session.parentFilter.messageTimeout)
	if err == nil {
		err = f.session.applyTrailers(f.direction, f.sourceTrailers, a)
	}
	if err != nil {
		return f.handleError(err)
	}
	return nil
}

// nextDuplexChunk waits for the next chunk or the trailers that the processor
// returns in FULL_DUPLEX_STREAMED mode.
func (f *streamedBody) nextDuplexChunk() error {
	a, err := f.session.nextResponse(f.direction, 0)
	if err != nil {
		f.session.mu.Lock()
		failed, closed := f.sourceErr, f.closed
		f.session.mu.Unlock()
		switch {
		case failed != nil:
			return failed
		case closed:
			return errRequestEnded
		}
		return f.handleError(err)
	}
	r, t := a.GetRequestBody(), a.GetRequestTrailers()
	if f.direction == dirResponse {
		r, t = a.GetResponseBody(), a.GetResponseTrailers()
	}
	switch streamed := r.GetResponse().GetBodyMutation().GetStreamedResponse(); {
	case streamed != nil:
		f.session.parentFilter.incCounter("stream_msgs_received")
		f.unreadBytes, f.done = streamed.GetBody(), streamed.GetEndOfStream()
	case t != nil:
		f.done = true
		f.session.mu.Lock()
		f.trailer = f.sourceTrailers
		f.session.mu.Unlock()
		if f.trailer == nil {
			f.trailer = &header.Fields{}
		}
		if err := f.session.applyTrailers(f.direction, f.trailer, a); err != nil {
			return f.handleError(err)
		}
	default:
		return f.handleError(spuriousMessageError("FULL_DUPLEX_STREAMED requires a streamed_response"))
	}
	if f.done {
		f.session.mu.Lock()
		f.unrecoverable = false
		f.session.mu.Unlock()
	}
	return nil
}

// handleError decides how to continue after the external processor has failed
// with err during a streamed body. It returns the local reply that aborts the
// body, or nil if the rest of the body is forwarded without the processor.
func (f *streamedBody) handleError(err error) error {
	if r := f.session.replyForError(err, f.holdsData()); r != nil {
		return r
	}
	return nil
}

// Buffered implements [filter.BodySource].
func (f *streamedBody) Buffered() (n int, complete bool) {
	return len(f.unreadBytes), f.done && f.trailer == nil
}

// Trailer implements [filter.BodySource].
func (f *streamedBody) Trailer() *header.Fields { return f.trailer }

// Close implements [filter.BodySource].
func (f *streamedBody) Close() {
	c := f.session
	c.mu.Lock()
	defer c.mu.Unlock()
	f.closed = true
	if w := c.waiters[f.direction]; w != nil { // only the reader can be waiting now
		c.isBodyReaderClosed[f.direction] = true
	}
	c.stateChanged.Broadcast()
}
