package h1

import (
	"io"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Poller is a connection that can tell without waiting whether Read would return at once: with bytes, the end or an error.
//
// A client connection is used again only if it is a Poller: bytes that came while nobody asked, and were then taken for the
// answer to the next client's request, would hand one client another's data.
type Poller interface {
	Readable() bool
}

// Waiter is a connection that can wait until Read would not block: nil if there are bytes, or the error that Read would return.
// Whoever waits then needs no buffer for what it waits for.
type Waiter interface {
	Await() error
}

// ClientConn is a connection to a backend, and the stream of one exchange after the other on it. It belongs to one goroutine between exchanges.
type ClientConn struct {
	stream
	request      requestInfo
	interimCount int  // informational heads of this exchange
	used         bool // there was an exchange
}

// NewClientConn takes over a connection.
func NewClientConn(c message.Conn, o Options) *ClientConn {
	s := &ClientConn{}
	s.init(c, &o, defaultMaxResponseHeaderBytes)
	return s
}

// Stream begins an exchange. It is the same object each time; call Reusable before.
func (s *ClientConn) Stream() message.Stream {
	s.begin()
	s.request, s.interimCount, s.used = requestInfo{}, 0, true
	return s
}

// Reusable tells whether a (further) exchange can begin: the last one is complete on both sides, neither side wants to close,
// and nothing came since. It may be asked again when the connection has been idle; the answer changes when the backend closes.
func (s *ClientConn) Reusable() bool {
	if s.resetErr.Load() != nil || s.in.buf != nil || s.used && (!s.keepAlive || !s.Complete()) {
		return false
	}
	p, ok := s.conn.(Poller)
	if !ok {
		return !s.used
	}
	return !p.Readable()
}

// EndExchange gives back the memory of the exchange that is over, when nobody uses its stream any more.
func (s *ClientConn) EndExchange() { s.in.releaseBudget() }

// Complete tells whether the last exchange is over in order, on both sides: then the connection can be closed, and need not be reset.
func (s *ClientConn) Complete() bool {
	return s.resetErr.Load() == nil && s.isComplete() && s.out.err == nil
}

// WriteHead writes the request head: with path as the target, or the authority for CONNECT, and the authority as Host. It
// waits for the body unless end, or unless another protocol or a 100 is asked for: then the backend's word comes first. A head
// that cannot be sent is an error, and nothing is sent. An extended CONNECT (HTTP/2's form of Upgrade,
// RFC 8441) becomes a GET with Upgrade, as in Envoy.
func (s *ClientConn) WriteHead(h *message.Head, end bool) error {
	if err := s.localResetErr(); err != nil {
		return err
	}
	w := &s.out
	switch {
	case w.err != nil:
		return s.explainError(w.err)
	case w.headersWritten:
		return errHeadersAlreadySent
	}
	method, target := h.Method, h.Path
	switch {
	case h.Upgrade != "" && method == "CONNECT":
		method = "GET"
	case method == "CONNECT":
		target = h.Authority
	}
	n, err := declaredLength(&h.Fields)
	if err != nil || !header.ValidToken(method) || !isVisibleASCII(target) || !isVisibleASCII(h.Authority) {
		return w.rejectHeaders(errInvalidHeaders)
	}
	s.request = requestInfo{isHEAD: method == "HEAD", isCONNECT: method == "CONNECT", upgrade: h.Upgrade}

	hw := w.beginHeaders(h.NameCasing)
	hw.b = append(hw.b, method...)
	hw.b = append(hw.b, ' ')
	hw.b = append(hw.b, target...)
	hw.b = append(hw.b, " HTTP/1.1"...)
	hw.endLine()
	hw.addField("host", h.Authority)
	hw.addFields(&h.Fields)
	w.headersWritten = true

	switchesProtocol := s.request.isCONNECT || s.request.upgrade != ""
	switch {
	case (end || switchesProtocol) && n > 0:
		return w.rejectHeaders(errBodyTooShort)
	case switchesProtocol:
		w.kind, end, n = noBody, true, -1
		if s.request.upgrade != "" {
			hw.addField("connection", "upgrade")
			hw.addField("upgrade", s.request.upgrade)
		}
	case end:
		w.kind = noBody
		if n < 0 && !isBodilessMethod(method) {
			n = 0
		}
	case n >= 0:
		w.kind = fixedLength
	default:
		w.kind = chunked
	}
	w.remaining = n
	w.done.Store(end)
	return s.explainError(w.finishHeaders(&hw, n, end || h.Fields.Has(header.Expect)))
}

// bodiless are the methods whose requests need not say that they have no body; the list is Envoy's.
func isBodilessMethod(method string) bool {
	switch method {
	case "GET", "HEAD", "DELETE", "TRACE", "CONNECT":
		return true
	}
	return false
}

// ReadHead waits for the next response head: informational ones first. If the connection ends before the first byte
// of a response, the error is a *message.ResetError with Lost set and io.EOF as its cause: the backend may have closed an
// idle connection as the request was on its way. io.ErrUnexpectedEOF as the cause: it ended later.
//
// A *message.Malformed has Status 502. After a 101, or a 2xx to CONNECT, Read and Write carry raw bytes; do not write
// while this call switches.
func (s *ClientConn) ReadHead(h *message.Head) (end bool, err error) {
	h.Reset()
	if err = s.localResetErr(); err != nil {
		return false, err
	}
	s.keepAlive = false
	b, err := s.in.readHeaderBlock(checkStatusLine)
	var fr framing
	if err == nil {
		fr, err = parseResponse(b, s.in.buf, h, s.in.opts, s.request)
	}
	if err == nil && h.IsInformational() {
		if s.interimCount++; s.interimCount > maxInterimResponses {
			err = badRequest("too many informational responses")
		}
	}
	if err != nil {
		switch {
		case s.interimCount == 0 && looksLikeTLS(s.in.unread()):
			err = asBadGateway(badRequest(TLSRecordReason))
		case err == io.EOF && s.interimCount > 0:
			err = truncatedError(err)
		case err == io.EOF:
			err = connLostError(err)
		default:
			err = asBadGateway(err)
		}
		s.in.err = err
		return false, s.explainError(err)
	}
	s.in.skip(len(b))
	s.version = fr.version
	if h.IsInformational() {
		return false, nil
	}
	end = s.in.beginBody(&fr)
	if fr.kind == rawBytes {
		s.out.kind = rawBytes
		s.out.done.Store(false)
	}
	s.keepAlive = fr.keepAlive
	return end, nil
}

// TLSRecord ends the reason of an answer that is one of TLS: mostly an alert, of a server that wants a handshake and not a request.
const TLSRecordReason = "received a TLS record instead of HTTP"

func looksLikeTLS(b []byte) bool { return len(b) > 1 && (b[0] == 21 || b[0] == 22) && b[1] == 3 }

// firstStatusLine refuses an answer whose first line, already there, is none: the rest may never come.
func checkStatusLine(u []byte) error {
	_, _, err := parseStatusLine(u)
	return err
}

// Read is [message.Stream.Read]; what is malformed has Status 502.
func (s *ClientConn) Read(p []byte) (int, error) {
	n, err := s.stream.Read(p)
	if err != nil && err != io.EOF {
		err = asBadGateway(err)
	}
	return n, err
}

var _ message.Stream = (*ClientConn)(nil)
