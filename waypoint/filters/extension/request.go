package extension

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"runtime/debug"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// incoming makes the request as a middleware sees it.
func (c *call) incoming() error {
	h := c.x.Request
	if err := c.parse(h.Path); err != nil {
		return err
	}
	q := (&http.Request{
		Method: h.Method, URL: &c.to, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, Body: http.NoBody, RequestURI: h.Path, Host: h.Authority, RemoteAddr: c.x.Conn.RemoteText,
		Header: make(http.Header, h.Fields.Len()),
	}).WithContext(withSpan(&c.ctx, c.x.Record))
	if q.RemoteAddr == "" {
		q.RemoteAddr = c.x.Record.DownstreamRemote.String()
	}
	values := c.values[:0]
	if n := h.Fields.Len(); n > len(c.values) {
		values = make([]string, 0, n)
	}
	for i := range h.Fields.All() {
		l := h.Fields.At(i)
		name := c.m.names.canonical(l.Name)
		if before := q.Header[name]; before != nil {
			q.Header[name] = append(before, l.Value)
			continue
		}
		values = append(values, l.Value)
		q.Header[name] = values[len(values)-1 : len(values) : len(values)]
	}
	if h.Upgrade != "" {
		q.Header.Set("Connection", "Upgrade")
		q.Header.Set("Upgrade", h.Upgrade)
	} else if c.x.HasBody() {
		c.body = &requestBody{call: c}
		q.Body, q.ContentLength = c.body, -1
		if n, err := strconv.ParseInt(h.Fields.Value(header.ContentLength), 10, 64); err == nil {
			q.ContentLength = n
		}
	}
	c.request = q
	return nil
}

// parse reads a path as url.ParseRequestURI does. Most have nothing in them that is encoded.
func (c *call) parse(path string) error {
	plain, query, asks := strings.Cut(path, "?")
	if strings.HasPrefix(plain, "/") && all(plain, inPath) && all(query, inQuery) {
		c.to = url.URL{Path: plain, RawQuery: query, ForceQuery: asks && query == ""}
	} else {
		to, err := url.ParseRequestURI(path)
		if err != nil {
			return err
		}
		c.to = *to
	}
	c.came = [3]string{c.to.Path, c.to.RawPath, c.to.RawQuery}
	return nil
}

func all(s string, is func(c byte) bool) bool {
	for i := range len(s) {
		if !is(s[i]) {
			return false
		}
	}
	return true
}

func inPath(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '/' <= c && c <= '9' || c == '-' || c == '.' || c == '_' || c == '~'
}

func inQuery(c byte) bool { return c > ' ' && c < 0x7f }

// moved tells whether the middleware has changed the path.
func (c *call) moved(to *url.URL) bool {
	return c.came != [3]string{to.Path, to.RawPath, to.RawQuery} || to.Opaque != "" || to.Scheme != "" && to != &c.to
}

// handOn applies the middleware's changes to the request. It returns a reply if
// the request cannot be sent.
func (c *call) handOn() (reply *filter.Reply) {
	defer c.m.recoverTo(&reply) // The body is the middleware's code.
	h, q := c.x.Request, c.passed
	callout.SetPseudo(h, ":method", q.Method)
	callout.SetPseudo(h, ":authority", q.Host)
	if c.moved(q.URL) {
		callout.SetPseudo(h, ":path", q.URL.RequestURI())
	}
	c.m.names.replace(&h.Fields, q.Header)
	switch b := q.Body; {
	case c.body != nil && b == io.ReadCloser(c.body) && c.body.leave(): // nobody has read any of it
	case b == nil || b == http.NoBody:
		if c.body != nil {
			c.body.leave()
			c.x.SetBody(nil)
			h.Fields.Del(header.ContentLength)
		}
	default:
		if q.ContentLength >= 0 {
			h.Fields.Set(header.ContentLength, strconv.FormatInt(q.ContentLength, 10))
		} else {
			h.Fields.Del(header.ContentLength)
		}
		if c.body == nil { // it had none
			return c.setBody(b)
		}
		c.body.forwarded.Store(true)
		c.x.GiveBody(&given{ReadCloser: b, call: c, from: c.body.take()})
	}
	return nil
}

// setBody gives a body to a request that had none.
func (c *call) setBody(r io.Reader) *filter.Reply {
	all, err := io.ReadAll(io.LimitReader(r, int64(c.ownLimit)+1))
	switch {
	case err != nil:
		return &filter.Reply{
			Status: http.StatusInternalServerError, Details: "extension_aborted", Cause: failures.FilterFailed,
			Why: "failed to read the request body from extension " + c.m.called + ": " + err.Error(),
		}
	case len(all) > c.ownLimit:
		return new(callout.BodyTooLarge(false, c.ownLimit, "extension "+c.m.called))
	case !c.hold(cap(all)):
		return new(c.m.outOfMemory())
	}
	c.x.SetBody(all)
	c.x.Request.Fields.Set(header.ContentLength, strconv.Itoa(len(all)))
	return nil
}

// recoverTo is deferred, and turns a panic into the reply for it.
func (p *plugin) recoverTo(reply **filter.Reply) {
	if v := recover(); v != nil {
		p.logPanic(&mishap{v, debug.Stack()})
		*reply = new(p.panicked())
	}
}

// requestBody is the request's body as the middleware reads it. It is taken out of the request when somebody reads. call.mu guards it.
type requestBody struct {
	call *call
	from filter.Source
	left bool // the request has gone on without its being taken
	// forwarded is set when the request goes upstream. The middleware presumably
	// keeps what it reads before that, and streams the rest.
	forwarded atomic.Bool
}

// take takes the body out of the request. nil: it is too late for that.
func (b *requestBody) take() filter.Source {
	c := b.call
	c.mu.Lock()
	defer c.mu.Unlock()
	if b.from == nil && !b.left && (!c.returned || c.passed != nil) {
		b.from = c.x.TakeBody()
	}
	return b.from
}

// leave keeps the body in the request. false: it has been taken.
func (b *requestBody) leave() bool {
	b.call.mu.Lock()
	defer b.call.mu.Unlock()
	b.left = b.from == nil
	return b.left
}

func (b *requestBody) Read(p []byte) (int, error) {
	from := b.take()
	if from == nil {
		return 0, http.ErrBodyReadAfterClose
	}
	n, err := from.Read(p)
	if !b.forwarded.Load() && !b.call.hold(2*n) { // A growing buffer has up to twice the size.
		return 0, filter.ErrNoMemory
	}
	return n, err
}

// Close implements io.Closer. The proxy ends the body.
func (b *requestBody) Close() error { return nil }

// given is the body that the middleware hands on.
type given struct {
	io.ReadCloser
	call *call
	from filter.Source // the client's
}

// Read gives the client the answer that a reader of the middleware's writes when it does not like the body.
func (g *given) Read(p []byte) (int, error) {
	n, panicked, err := g.read(p)
	if panicked != nil {
		return 0, panicked
	}
	if _, long := errors.AsType[*http.MaxBytesError](err); long {
		return n, new(callout.TooLong("the request body exceeds a limit set by an extension"))
	}
	c := g.call
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.early {
		return 0, new(c.ownAnswer())
	}
	return n, err
}

func (g *given) read(p []byte) (n int, panicked *filter.Reply, err error) {
	defer g.call.m.recoverTo(&panicked)
	n, err = g.ReadCloser.Read(p)
	return n, nil, err
}

func (g *given) Buffered() (int, bool)   { return 0, false }
func (g *given) Trailer() *header.Fields { return g.from.Trailer() }
func (g *given) Close()                  { g.from.Close() }
