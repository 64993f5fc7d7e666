package extension

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// answer is the endpoint's, or one of the proxy's own, on its way to a ResponseWriter of the middleware's. It has nothing of the exchange, which may be
// another request's before next is through with it.
type upstreamResponse struct {
	status int
	header http.Header
	body   filter.BodySource // nil: it has none
}

func (m *middleware) newUpstreamResponse(h *message.Head, body filter.BodySource) *upstreamResponse {
	a := &upstreamResponse{status: h.Status, header: make(http.Header, h.Fields.Len()), body: body}
	for name, value := range h.Fields.Lines {
		if !callout.IsFramingHeader(name) || name == "content-length" {
			key := m.nameCache.canonical(name)
			a.header[key] = append(a.header[key], value)
		}
	}
	return a
}

// pieceSize is the most that next writes at a time.
const copyChunkSize = 32 << 10

// copy writes an answer to a ResponseWriter of the middleware's. ctx is the one that next was given.
func (c *call) copyResponse(ctx context.Context, w http.ResponseWriter, a *upstreamResponse) {
	for key, values := range a.header {
		w.Header()[key] = append(w.Header()[key], values...)
	}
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
		if n > 0 && c.buffersResponse() && !c.reserveMemory(2*n) { // A growing buffer has up to twice the size.
			c.abortResponse(ctx)
			return
		}
		if n > 0 {
			if _, err := w.Write(buf[:n]); err != nil {
				return
			}
			if buffered, _ := a.body.Buffered(); buffered == 0 {
				_ = http.NewResponseController(w).Flush() // one that cannot sends it later
			}
		}
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			c.abortResponse(ctx)
			return
		}
	}
	if t := a.body.Trailer(); t != nil {
		for name, value := range t.Lines {
			w.Header().Add(http.TrailerPrefix+c.m.nameCache.canonical(name), value)
		}
	}
}

// buffersResponse reports whether the middleware has not begun its response yet,
// in which case it presumably keeps what is written to it.
func (c *call) buffersResponse() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.headersSent
}

// cutOff makes sure that the client sees that an answer is not whole, whatever the middleware makes of it. But one that has set a deadline, and does not wait for
// next beyond it, has an answer of its own.
func (c *call) abortResponse(ctx context.Context) {
	if ctx.Err() == nil || inCoroutine() {
		c.mu.Lock()
		c.truncated = true
		c.mu.Unlock()
	}
	abortHandler()
}

// output is what the middleware writes. call.mu guards it, save for the header, which is the middleware's while it runs.
type responseState struct {
	header      http.Header // nil: nobody has asked
	status      int
	headersSent bool // the request knows the head, or its own passes
	// early: the middleware has written while the answer was not there. Such an answer is kept in own, and sent as a whole.
	wroteEarly   bool
	localBody    []byte
	bodyTooLarge bool   // for own
	pendingChunk []byte // of the body, which is on its way
	truncated    bool   // the endpoint's answer has ended before its end
}

// maxOwnAnswer limits a response that a middleware produces by itself, which is
// buffered. A higher buffer limit in the configuration raises it.
const maxLocalBodyBytes = 1 << 20

var errBodyTooLarge = errors.New("an extension's response body must not exceed 1 MiB or the configured buffer limit")

// ownAnswer is what the client gets in the place of an endpoint's. The caller holds mu.
func (c *call) localReply() filter.Reply {
	switch {
	case c.noMemory.Load():
		return c.m.outOfMemoryReply()
	case c.recovered != nil && !c.recovered.isAbort():
		return c.m.panicReply()
	case c.recovered != nil || c.truncated:
		return filter.Reply{Status: http.StatusBadGateway, Details: "extension_aborted", Cause: failures.CutOff}
	case c.bodyTooLarge:
		return filter.Reply{
			Status: http.StatusInternalServerError, Details: "extension_answer_too_long", Cause: failures.FilterFailed,
			Reason: c.m.displayName + ": " + errBodyTooLarge.Error(),
		}
	}
	r := filter.Reply{
		Status: c.status, Body: string(c.localBody), Details: c.m.displayName, Cause: failures.ConfiguredAnswer,
		Reason: "extension " + c.m.displayName + " sent the response",
	}
	if r.Status < http.StatusOK {
		r.Status = http.StatusOK
	}
	r.Headers = flattenHeaders(c.header)
	return r
}

// lines are the headers of an answer of an extension's own, as far as they can be sent: name, value, name, value.
func flattenHeaders(h http.Header) (out []string) {
	for _, key := range slices.Sorted(maps.Keys(h)) {
		for _, v := range h[key] {
			out = callout.AppendHeader(out, key, v)
		}
	}
	return out
}

// rewrite makes the answer's head what the middleware has written, and its body what it goes on to write. false: that is not an answer.
func (c *call) applyResponse(h *message.Head) bool {
	if c.isTruncated() || c.noMemory.Load() {
		return false
	}
	h.Status = c.status
	length := c.header.Get("Content-Length")
	c.m.nameCache.syncHeaders(&h.Fields, c.header)
	h.Fields.Del(header.ContentLength)
	if _, err := strconv.ParseUint(length, 10, 63); err == nil {
		h.Fields.Set(header.ContentLength, length)
	}
	body := &writtenBody{call: c}
	if c.x.HasBody() {
		c.x.SetBodySource(body)
		return true
	}
	all, err := io.ReadAll(io.LimitReader(body, int64(c.localBodyLimit)+1)) // the endpoint's answer had none
	if len(all) > c.localBodyLimit {
		c.mu.Lock()
		c.bodyTooLarge = true
		c.mu.Unlock()
		return false
	}
	if !c.reserveMemory(cap(all)) {
		return false
	}
	if len(all) > 0 {
		c.x.SetBody(all)
	}
	return err == nil
}

func (c *call) isTruncated() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.truncated
}

// writer is the ResponseWriter that the middleware gets.
type responseWriter call

func (w *responseWriter) Header() http.Header {
	if w.header == nil {
		w.header = http.Header{}
	}
	return w.header
}

func (w *responseWriter) WriteHeader(status int) {
	if status < http.StatusOK { // nobody waits for informational ones
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	(*call)(w).beginResponse(status)
}

// begin takes the status, and stops if the request waits for this head. The caller holds mu.
func (c *call) beginResponse(status int) {
	if c.status != 0 || c.headersSent || c.returned {
		return
	}
	c.status = status
	switch {
	case c.nextRequest == nil:
	case c.running && c.response != nil && !c.requestEnded:
		c.headersSent = true
		c.pause(nil)
	default:
		c.wroteEarly = true
	}
}

func (w *responseWriter) Write(p []byte) (int, error) {
	c := (*call)(w)
	c.mu.Lock()
	defer c.mu.Unlock()
	switch c.beginResponse(http.StatusOK); {
	case c.passThrough && c.headersSent: // the client has had the endpoint's answer
	case c.requestEnded || c.returned:
		return 0, errRequestEnded
	case !c.headersSent:
		if c.bodyTooLarge = c.bodyTooLarge || len(c.localBody)+len(p) > c.localBodyLimit; c.bodyTooLarge {
			return 0, errBodyTooLarge
		}
		if !c.reserveMemory(2 * len(p)) { // The reply has a copy.
			return 0, filter.ErrNoMemory
		}
		c.localBody = append(c.localBody, p...)
	case len(p) > 0:
		c.pause(p)
	}
	return len(p), nil
}

var errRequestEnded = errors.New("request has already ended")

// Flush implements [http.Flusher]: pieces are sent as they come.
func (w *responseWriter) Flush() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.nextRequest != nil {
		(*call)(w).beginResponse(http.StatusOK)
	}
}

// written is the answer's body, as the middleware writes it.
type writtenBody struct {
	call    *call
	unread  []byte // of the last piece
	done    bool
	trailer *header.Fields
}

func (b *writtenBody) Read(p []byte) (int, error) {
	for len(b.unread) == 0 {
		if b.done = b.done || !b.call.resume(); b.done {
			return 0, b.finish()
		}
		b.unread = b.call.pendingChunk
	}
	n := copy(p, b.unread)
	b.unread = b.unread[n:]
	return n, nil
}

// finish is the end of the body: in order, unless the middleware or the endpoint has given up.
func (b *writtenBody) finish() error {
	c := b.call
	if c.recovered != nil || c.isTruncated() || c.noMemory.Load() {
		return errors.New("extension's response ended prematurely")
	}
	if b.trailer != nil {
		return io.EOF
	}
	for name, values := range c.header {
		if trailer, ok := strings.CutPrefix(name, http.TrailerPrefix); ok {
			if b.trailer == nil {
				b.trailer = &header.Fields{}
			}
			appendHeaders(b.trailer, strings.ToLower(trailer), values)
		}
	}
	return io.EOF
}

func (b *writtenBody) Buffered() (int, bool)   { return len(b.unread), b.done }
func (b *writtenBody) Trailer() *header.Fields { return b.trailer }
func (b *writtenBody) Close()                  { b.call.ctx.cancel() }
