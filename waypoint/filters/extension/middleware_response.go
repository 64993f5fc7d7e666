package extension

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// An upstreamResponse is a response from the upstream, or a local reply, that
// is to be written to a ResponseWriter that a middleware has wrapped. It holds
// no reference to the [filter.Exchange], which may be reused for another
// request before the writing has finished.
type upstreamResponse struct {
	status int
	header http.Header
	body   filter.BodySource // nil if there is no body
}

func (m *middleware) convertUpstreamResponse(h *message.Head, body filter.BodySource) *upstreamResponse {
	a := &upstreamResponse{status: h.Status, header: make(http.Header, h.Fields.Len()), body: body}
	for name, value := range h.Fields.Lines {
		if !callout.IsFramingHeader(name) || name == "content-length" {
			key := m.nameCache.canonical(name)
			a.header[key] = append(a.header[key], value)
		}
	}
	return a
}

// copyChunkSize is the maximum number of bytes of the upstream response body
// that the proxy passes to a middleware's ResponseWriter in one Write call.
const copyChunkSize = 32 << 10

// copyResponse writes an upstream response to w, a ResponseWriter that the
// middleware has supplied. ctx is the context of the request that was passed to
// the next handler.
func (c *call) copyResponse(ctx context.Context, w http.ResponseWriter, a *upstreamResponse) {
	for key, values := range a.header {
		w.Header()[key] = append(w.Header()[key], values...)
	}
	c.copyUnfinished.Store(a.body != nil)
	w.WriteHeader(a.status)
	if a.body == nil {
		return
	}
	defer a.body.Close()
	size := copyChunkSize
	if buffered, all := a.body.Buffered(); all {
		size = min(buffered+1, size)
	}
	for buf := make([]byte, size); ; {
		n, err := a.body.Read(buf)
		// A growing buffer has up to twice the size.
		if n > 0 && c.isResponseNotStarted() && !c.reserveMemory(2*n) {
			c.abortResponse(ctx, a.status)
			return
		}
		if n > 0 {
			if _, err := w.Write(buf[:n]); err != nil {
				c.abortResponse(ctx, a.status)
				return
			}
			if buffered, _ := a.body.Buffered(); buffered == 0 {
				_ = http.NewResponseController(w).Flush() // without Flush, it is sent later
			}
		}
		if err == io.EOF { // the error of a lost connection may wrap io.EOF
			break
		}
		if err != nil {
			c.abortResponse(ctx, a.status)
			return
		}
	}
	if t := a.body.Trailer(); t != nil {
		c.exchange.Seen.AddTrailers(t)
		for name, value := range t.Lines {
			w.Header().Add(http.TrailerPrefix+c.middleware.nameCache.canonical(name), value)
		}
	}
	c.copyUnfinished.Store(false)
}

// isResponseNotStarted reports whether the middleware has yet to send its
// response headers. Until it does, the proxy assumes that the middleware is
// buffering the upstream body, and counts those bytes against the memory limit.
func (c *call) isResponseNotStarted() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.headersSent
}

// abortResponse records that the body of the upstream response, which has the
// given status, was cut short. The client then sees an error even if the
// middleware ignores the failure.
//
// If ctx has ended and the caller is a goroutine that the middleware started, the
// middleware may still report that failure itself, as [http.TimeoutHandler] does.
// See [responseState.mayBeTruncated].
func (c *call) abortResponse(ctx context.Context, status int) {
	c.mu.Lock()
	c.truncatedStatus = status
	if ctx.Err() == nil || inCoroutine() {
		c.truncated = true
	}
	c.mu.Unlock()
	abortHandler()
}

// responseState holds the status, headers and buffered body that a net/http
// middleware writes to its ResponseWriter. All fields except header are guarded
// by call.mu. Only the middleware accesses header while the middleware is
// running.
type responseState struct {
	header http.Header // nil until Header is called
	status int
	// headersSent is true once the response headers have been handed to the
	// exchange, or the upstream response is being passed through.
	headersSent bool
	// isLocalReply is true if the middleware started a response before the
	// upstream response arrived. Such a response is buffered in localReplyBody
	// and sent as a local reply.
	isLocalReply   bool
	localReplyBody []byte
	bodyTooLarge   bool // localReplyBody exceeded its limit
	pendingChunk   []byte
	truncated      bool
	// truncatedStatus is the status of an upstream response whose body was cut
	// short, or 0.
	truncatedStatus int
	// invalidHeader is the name of a header or trailer that cannot be sent, or "".
	// The response then fails, because it would lack what the middleware has set.
	invalidHeader string
}

// mayBeTruncated reports whether the middleware's response may be an incomplete
// copy of the upstream's. After a cut, only a status that is not a success and
// differs from the upstream's shows that the response is the middleware's own.
func (s *responseState) mayBeTruncated() bool {
	isOwn := s.status >= http.StatusMultipleChoices && s.status != s.truncatedStatus
	return s.truncated || (s.truncatedStatus != 0 && !isOwn)
}

// maxMiddlewareReplyBodyBytes limits the size of a body that a middleware
// generates itself, either for its own response or for a request or response
// that had no body. The proxy buffers such a body. If the configured buffer
// limit is higher, that limit applies instead.
const maxMiddlewareReplyBodyBytes = 1 << 20

var errBodyTooLarge = errors.New("an extension's response body must not exceed 1 MiB or the configured buffer limit")

// localReply returns the local reply that the client gets instead of an
// upstream response. It is the middleware's own response, or an error response
// if the middleware failed. The caller must hold c.mu.
func (c *call) localReply() filter.Reply {
	switch {
	case c.outOfMemory.Load():
		return c.middleware.outOfMemoryReply()
	case c.recoveredPanic != nil && !c.recoveredPanic.isErrAbortHandler():
		return c.middleware.panicReply()
	case c.invalidHeader != "":
		return c.middleware.failedChangeReply(invalidChange(c.invalidHeader))
	case c.recoveredPanic != nil || c.mayBeTruncated():
		return filter.Reply{
			Status:  http.StatusBadGateway,
			Details: "extension_aborted",
			Cause:   failures.CutOff,
		}
	case c.bodyTooLarge:
		return filter.Reply{
			Status:  http.StatusInternalServerError,
			Details: "extension_answer_too_long",
			Cause:   failures.FilterFailed,
			Reason:  c.middleware.logName + ": " + errBodyTooLarge.Error(),
		}
	}
	r := filter.Reply{
		Status:  c.status,
		Body:    string(c.localReplyBody),
		Details: c.middleware.logName,
		Cause:   failures.ConfiguredAnswer,
		Reason:  "extension " + c.middleware.logName + " sent the response",
	}
	if r.Status < http.StatusOK {
		r.Status = http.StatusOK
	}
	// A local reply has no trailers, but is complete before its headers are sent.
	h := c.trailers()
	maps.Copy(h, c.headerWithoutTrailers())
	return c.middleware.replyWithHeaders(r, h)
}

// replyWithHeaders returns r with the headers in h, except for those that control
// framing. If one is invalid, it returns the reply for a failed change instead.
func (f *baseFilter) replyWithHeaders(r filter.Reply, h http.Header) filter.Reply {
	var fields header.Fields
	if name := appendAllHeaders(&fields, h); name != "" {
		return f.failedChangeReply(invalidChange(name))
	}
	for name, value := range fields.Lines {
		r.Headers = append(r.Headers, name, value)
	}
	return r
}

// recordInvalidHeader makes the response fail because of the named header.
func (c *call) recordInvalidHeader(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.invalidHeader = name
}

// applyResponseChanges copies the status and headers that the middleware wrote
// into h, the response to the client. It also makes the proxy read the response
// body from the middleware's subsequent writes. It returns false if the
// middleware has not produced a usable response, for example because the
// upstream body was truncated, a header is invalid or memory ran out.
func (c *call) applyResponseChanges(h *message.Head) bool {
	if c.isUpstreamBodyTruncated() || c.outOfMemory.Load() {
		return false
	}
	h.Status = c.status
	length := c.header.Get("Content-Length")
	if name := c.middleware.nameCache.syncHeaders(&h.Fields, trimResponseValues(c.headerWithoutTrailers())); name != "" {
		c.recordInvalidHeader(name)
		return false
	}
	h.Fields.Del(header.ContentLength)
	if _, err := strconv.ParseUint(length, 10, 63); err == nil {
		h.Fields.Set(header.ContentLength, length)
	}
	body := &middlewareResponseBody{call: c}
	if c.exchange.HasBody() {
		c.exchange.SetBodySource(body)
		return true
	}
	// The upstream response had no body.
	all, err := io.ReadAll(io.LimitReader(body, int64(c.maxReplyBytes)+1))
	if len(all) > c.maxReplyBytes {
		c.mu.Lock()
		c.bodyTooLarge = true
		c.mu.Unlock()
		return false
	}
	if !c.reserveMemory(cap(all)) {
		return false
	}
	if len(all) > 0 {
		c.exchange.SetBody(all)
	}
	return err == nil
}

func (c *call) isUpstreamBodyTruncated() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mayBeTruncated()
}

// responseWriter is the [http.ResponseWriter] that is passed to the middleware.
type responseWriter call

func (w *responseWriter) Header() http.Header {
	if w.header == nil {
		w.header = http.Header{}
	}
	return w.header
}

func (w *responseWriter) WriteHeader(status int) {
	if status < http.StatusOK { // informational responses are dropped
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	(*call)(w).beginResponse(status)
}

// beginResponse records the status code when the middleware starts to write its
// response. If the upstream response has already arrived, it pauses the
// middleware so that the proxy can send the response headers to the client. The
// caller must hold c.mu.
func (c *call) beginResponse(status int) {
	if c.status != 0 || c.headersSent || c.middlewareReturned {
		return
	}
	c.status = status
	switch {
	case c.nextRequest == nil:
	case c.middlewareRunning && c.response != nil && !c.requestEnded:
		c.headersSent = true
		c.pause(nil)
	default:
		c.isLocalReply = true
	}
}

func (w *responseWriter) Write(p []byte) (int, error) {
	c := (*call)(w)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.beginResponse(http.StatusOK)
	switch {
	case c.passThrough && c.headersSent: // the upstream response passed through
	case c.requestEnded || c.middlewareReturned:
		return 0, errRequestEnded
	case !c.headersSent:
		c.bodyTooLarge = c.bodyTooLarge || len(c.localReplyBody)+len(p) > c.maxReplyBytes
		if c.bodyTooLarge {
			return 0, errBodyTooLarge
		}
		if !c.reserveMemory(2 * len(p)) { // The reply has a copy.
			return 0, filter.ErrNoMemory
		}
		c.localReplyBody = append(c.localReplyBody, p...)
	case len(p) > 0:
		c.pause(p)
	}
	return len(p), nil
}

var errRequestEnded = errors.New("request has already ended")

// Flush implements [http.Flusher]. It only starts the response, because each
// chunk is forwarded as soon as it is written.
func (w *responseWriter) Flush() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.nextRequest != nil {
		(*call)(w).beginResponse(http.StatusOK)
	}
}

// A middlewareResponseBody is a [filter.BodySource] that returns the bytes that
// a net/http middleware writes to its ResponseWriter. When it needs more data,
// Read lets the paused middleware run until the middleware's next write.
type middlewareResponseBody struct {
	call        *call
	unreadBytes []byte // the rest of the last chunk
	done        bool
	trailer     *header.Fields
}

func (b *middlewareResponseBody) Read(p []byte) (int, error) {
	for len(b.unreadBytes) == 0 {
		b.done = b.done || !b.call.resume()
		if b.done {
			return 0, b.finish()
		}
		b.unreadBytes = b.call.pendingChunk
	}
	n := copy(p, b.unreadBytes)
	b.unreadBytes = b.unreadBytes[n:]
	return n, nil
}

// finish collects the trailers and returns io.EOF. It returns another error if
// the middleware failed, a trailer is invalid or the upstream response was truncated.
func (b *middlewareResponseBody) finish() error {
	c := b.call
	if c.recoveredPanic != nil || c.isUpstreamBodyTruncated() || c.outOfMemory.Load() {
		return errors.New("extension's response ended prematurely")
	}
	if b.trailer != nil {
		return io.EOF
	}
	for key, values := range trimResponseValues(c.trailers()) {
		if b.trailer == nil {
			b.trailer = &header.Fields{}
		}
		if name := appendHeaders(b.trailer, strings.ToLower(key), values); name != "" {
			b.trailer = nil // another Read must fail too
			c.recordInvalidHeader(name)
			return new(c.middleware.failedChangeReply(invalidChange(name)))
		}
	}
	return io.EOF
}

func (b *middlewareResponseBody) Buffered() (int, bool)   { return len(b.unreadBytes), b.done }
func (b *middlewareResponseBody) Trailer() *header.Fields { return b.trailer }
func (b *middlewareResponseBody) Close()                  { b.call.ctx.cancel() }
