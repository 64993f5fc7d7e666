package sniff

import (
	"bytes"
	"errors"
	"net/http"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// HTTP2Preface is the connection preface that an HTTP/2 client with prior
// knowledge sends (RFC 9113, 3.4).
const HTTP2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// maxFirstLineBytes limits how many bytes are read to find the end of the first
// line. Envoy's http_inspector also closes the connection after 64 KiB without
// a line ending.
const maxFirstLineBytes = 64 << 10

// errFirstLineTooLong means that the client sent maxFirstLineBytes bytes that
// could be a request line, without a line ending.
var errFirstLineTooLong = errors.New("cannot detect the protocol: the first line looks like HTTP but exceeds 64 KiB")

// DetectProtocol reads until it can determine the protocol, from the HTTP/2
// preface or from the first line. It returns [compiled.UnknownProtocol] for
// input that is not HTTP, and if the client closes before the end of its first
// line.
//
// If the error is [ErrTimeout], the connection is still usable. Any other error
// means that it cannot be served.
func (in *Inspector) DetectProtocol() (compiled.SniffedProtocol, error) {
	for {
		if p, done := classifyProtocol(in.buf); done {
			return p, nil
		}
		if len(in.buf) >= maxFirstLineBytes {
			return compiled.UnknownProtocol, errFirstLineTooLong
		}
		if err := in.readMore(); err != nil {
			if rest, _ := skipEmptyLines(in.buf); bytes.IndexByte(rest, '\n') >= 0 {
				// A complete line that is still ambiguous is a truncated HTTP/2
				// preface. An HTTP server could interpret it as a request, so
				// it must not reach the TCP chain. The HTTP/2 server rejects
				// it.
				return compiled.H2C, nil
			}
			if errors.Is(err, ErrTimeout) || len(in.buf) == 0 {
				return compiled.UnknownProtocol, err
			}
			return compiled.UnknownProtocol, nil
		}
	}
}

// classifyProtocol determines whether b, the first bytes of a connection, is
// HTTP/1.0, HTTP/1.1, HTTP/2 or another protocol. The result done is false if
// more bytes are needed.
//
// As in Envoy's HTTP inspector, an unknown method still counts as HTTP. A
// request line with a version other than 1.1, or with no version (HTTP/0.9),
// counts as HTTP/1.0. If there is no filter chain for HTTP/1.0, that traffic is
// handled as TCP. ALLOW rules on the method or path then never match, and DENY
// rules deny every client that they could apply to.
//
// There are two differences from Envoy:
//
//   - A first word that is not in upper case is not treated as a method.
//     Clients of other protocols therefore do not hang while the proxy waits
//     for the end of a line.
//   - A slightly malformed HTTP/1.1 request line, for example with a space in
//     the path or the version HTTP/1.10, counts as HTTP/1.1 and is then
//     rejected. Envoy forwards it as plain TCP, although the server might parse
//     it as a request.
func classifyProtocol(b []byte) (p compiled.SniffedProtocol, done bool) {
	if b, done = skipEmptyLines(b); !done {
		return compiled.UnknownProtocol, false
	}
	if len(b) >= len(HTTP2Preface) && string(b[:len(HTTP2Preface)]) == HTTP2Preface {
		return compiled.H2C, true
	}
	if len(b) < len(HTTP2Preface) && string(b) == HTTP2Preface[:len(b)] {
		return compiled.UnknownProtocol, false
	}
	method := bytes.IndexByte(b, ' ')
	word := b
	if method >= 0 {
		word = b[:method]
	}
	for _, c := range word {
		if (c < 'A' || c > 'Z') && c != '-' && c != '_' {
			return compiled.UnknownProtocol, true
		}
	}
	end := bytes.IndexByte(b, '\n')
	switch {
	case method == 0 || len(word) > maxMethodLen:
		return compiled.UnknownProtocol, true
	case end < 0:
		return compiled.UnknownProtocol, false
	}
	// Servers skip these characters between words and at the end of the line.
	words := bytes.FieldsFunc(b[:end], func(r rune) bool { return r <= ' ' })
	switch {
	case len(words) < 2:
		return compiled.UnknownProtocol, true
	case isNonHTTP11VersionString(words[len(words)-1]):
		return compiled.HTTP10, true
	case len(words[len(words)-1]) >= 5 && bytes.EqualFold(words[len(words)-1][:5], []byte("HTTP/")):
		return compiled.HTTP11, true
	case words[1][0] == '/':
		return compiled.HTTP10, true
	}
	return compiled.UnknownProtocol, true
}

// isNonHTTP11VersionString reports whether w is an HTTP version other than
// HTTP/1.1.
func isNonHTTP11VersionString(w []byte) bool {
	_, _, ok := http.ParseHTTPVersion(string(w))
	return ok && string(w) != "HTTP/1.1"
}

// skipEmptyLines removes leading empty lines from b. HTTP servers skip one
// empty line before a request (RFC 9112, 2.2), and nginx and Node.js skip any
// number. Without this, a client could bypass the HTTP chain. done is false if
// more empty lines may follow.
func skipEmptyLines(b []byte) (rest []byte, done bool) {
	for {
		switch {
		case bytes.HasPrefix(b, []byte("\r\n")):
			b = b[2:]
		case len(b) > 0 && b[0] == '\n':
			b = b[1:]
		default:
			return b, len(b) > 0 && string(b) != "\r"
		}
	}
}

// maxMethodLen exceeds the length of every registered HTTP method.
const maxMethodLen = 32
