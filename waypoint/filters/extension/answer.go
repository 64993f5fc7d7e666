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
type answer struct {
	status int
	header http.Header
	body   filter.Source // nil: it has none
}

func (m *middleware) answerOf(h *message.Head, body filter.Source) *answer {
	a := &answer{status: h.Status, header: make(http.Header, h.Fields.Len()), body: body}
	for name, value := range h.Fields.Lines {
		if !callout.Framing(name) || name == "content-length" {
			key := m.names.canonical(name)
			a.header[key] = append(a.header[key], value)
		}
	}
	return a
}

// pieceSize is the most that next writes at a time.
const pieceSize = 32 << 10

// copy writes an answer to a ResponseWriter of the middleware's. ctx is the one that next was given.
func (c *call) copy(ctx context.Context, w http.ResponseWriter, a *answer) {
	for key, values := range a.header {
		w.Header()[key] = append(w.Header()[key], values...)
	}
	w.WriteHeader(a.status)
	if a.body == nil {
		return
	}
	defer a.body.Close()
	size := pieceSize
	if there, all := a.body.Buffered(); all {
		size = min(there+1, size)
	}
	for buf := make([]byte, size); ; {
		n, err := a.body.Read(buf)
		if n > 0 && c.buffersResponse() && !c.hold(2*n) { // A growing buffer has up to twice the size.
			c.cutOff(ctx)
			return
		}
		if n > 0 {
			if _, err := w.Write(buf[:n]); err != nil {
				return
			}
			if there, _ := a.body.Buffered(); there == 0 {
				_ = http.NewResponseController(w).Flush() // one that cannot sends it later
			}
		}
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			c.cutOff(ctx)
			return
		}
	}
	if t := a.body.Trailer(); t != nil {
		for name, value := range t.Lines {
			w.Header().Add(http.TrailerPrefix+c.m.names.canonical(name), value)
		}
	}
}

// buffersResponse reports whether the middleware has not begun its response yet,
// in which case it presumably keeps what is written to it.
func (c *call) buffersResponse() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.started
}

// cutOff makes sure that the client sees that an answer is not whole, whatever the middleware makes of it. But one that has set a deadline, and does not wait for
// next beyond it, has an answer of its own.
func (c *call) cutOff(ctx context.Context) {
	if ctx.Err() == nil || onRoutine() {
		c.mu.Lock()
		c.cut = true
		c.mu.Unlock()
	}
	abort()
}

// output is what the middleware writes. call.mu guards it, save for the header, which is the middleware's while it runs.
type output struct {
	header  http.Header // nil: nobody has asked
	status  int
	started bool // the request knows the head, or its own passes
	// early: the middleware has written while the answer was not there. Such an answer is kept in own, and sent as a whole.
	early   bool
	own     []byte
	tooLong bool   // for own
	piece   []byte // of the body, which is on its way
	cut     bool   // the endpoint's answer has ended before its end
}

// maxOwnAnswer limits a response that a middleware produces by itself, which is
// buffered. A higher buffer limit in the configuration raises it.
const maxOwnAnswer = 1 << 20

var errTooLong = errors.New("an extension's response body must not exceed 1 MiB or the configured buffer limit")

// ownAnswer is what the client gets in the place of an endpoint's. The caller holds mu.
func (c *call) ownAnswer() filter.Reply {
	switch {
	case c.noMemory.Load():
		return c.m.outOfMemory()
	case c.mishap != nil && !c.mishap.aborted():
		return c.m.panicked()
	case c.mishap != nil || c.cut:
		return filter.Reply{Status: http.StatusBadGateway, Details: "extension_aborted", Cause: failures.CutOff}
	case c.tooLong:
		return filter.Reply{Status: http.StatusInternalServerError, Details: "extension_answer_too_long", Cause: failures.FilterFailed, Why: c.m.called + ": " + errTooLong.Error()}
	}
	r := filter.Reply{Status: c.status, Body: string(c.own), Details: c.m.called, Cause: failures.ConfiguredAnswer, Why: "extension " + c.m.called + " sent the response"}
	if r.Status < http.StatusOK {
		r.Status = http.StatusOK
	}
	r.Headers = lines(c.header)
	return r
}

// lines are the headers of an answer of an extension's own, as far as they can be sent: name, value, name, value.
func lines(h http.Header) (out []string) {
	for _, key := range slices.Sorted(maps.Keys(h)) {
		for _, v := range h[key] {
			out = callout.AppendLine(out, key, v)
		}
	}
	return out
}

// rewrite makes the answer's head what the middleware has written, and its body what it goes on to write. false: that is not an answer.
func (c *call) rewrite(h *message.Head) bool {
	if c.isCut() || c.noMemory.Load() {
		return false
	}
	h.Status = c.status
	length := c.header.Get("Content-Length")
	c.m.names.replace(&h.Fields, c.header)
	h.Fields.Del(header.ContentLength)
	if _, err := strconv.ParseUint(length, 10, 63); err == nil {
		h.Fields.Set(header.ContentLength, length)
	}
	body := &written{call: c}
	if c.x.HasBody() {
		c.x.GiveBody(body)
		return true
	}
	all, err := io.ReadAll(io.LimitReader(body, int64(c.ownLimit)+1)) // the endpoint's answer had none
	if len(all) > c.ownLimit {
		c.mu.Lock()
		c.tooLong = true
		c.mu.Unlock()
		return false
	}
	if !c.hold(cap(all)) {
		return false
	}
	if len(all) > 0 {
		c.x.SetBody(all)
	}
	return err == nil
}

func (c *call) isCut() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cut
}

// writer is the ResponseWriter that the middleware gets.
type writer call

func (w *writer) Header() http.Header {
	if w.header == nil {
		w.header = http.Header{}
	}
	return w.header
}

func (w *writer) WriteHeader(status int) {
	if status < http.StatusOK { // nobody waits for informational ones
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	(*call)(w).begin(status)
}

// begin takes the status, and stops if the request waits for this head. The caller holds mu.
func (c *call) begin(status int) {
	if c.status != 0 || c.started || c.returned {
		return
	}
	c.status = status
	switch {
	case c.passed == nil:
	case c.runs && c.got != nil && !c.over:
		c.started = true
		c.pause(nil)
	default:
		c.early = true
	}
}

func (w *writer) Write(p []byte) (int, error) {
	c := (*call)(w)
	c.mu.Lock()
	defer c.mu.Unlock()
	switch c.begin(http.StatusOK); {
	case c.direct && c.started: // the client has had the endpoint's answer
	case c.over || c.returned:
		return 0, errOver
	case !c.started:
		if c.tooLong = c.tooLong || len(c.own)+len(p) > c.ownLimit; c.tooLong {
			return 0, errTooLong
		}
		if !c.hold(2 * len(p)) { // The reply has a copy.
			return 0, filter.ErrNoMemory
		}
		c.own = append(c.own, p...)
	case len(p) > 0:
		c.pause(p)
	}
	return len(p), nil
}

var errOver = errors.New("request has already ended")

// Flush implements [http.Flusher]: pieces are sent as they come.
func (w *writer) Flush() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.passed != nil {
		(*call)(w).begin(http.StatusOK)
	}
}

// written is the answer's body, as the middleware writes it.
type written struct {
	call    *call
	rest    []byte // of the last piece
	over    bool
	trailer *header.Fields
}

func (b *written) Read(p []byte) (int, error) {
	for len(b.rest) == 0 {
		if b.over = b.over || !b.call.resume(); b.over {
			return 0, b.finish()
		}
		b.rest = b.call.piece
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}

// finish is the end of the body: in order, unless the middleware or the endpoint has given up.
func (b *written) finish() error {
	c := b.call
	if c.mishap != nil || c.isCut() || c.noMemory.Load() {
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
			add(b.trailer, strings.ToLower(trailer), values)
		}
	}
	return io.EOF
}

func (b *written) Buffered() (int, bool)   { return len(b.rest), b.over }
func (b *written) Trailer() *header.Fields { return b.trailer }
func (b *written) Close()                  { b.call.ctx.cancel() }
