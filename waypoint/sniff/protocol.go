package sniff

import (
	"bytes"
	"errors"
	"net/http"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// Preface is how an HTTP/2 client with prior knowledge begins (RFC 9113, 3.4).
const HTTP2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// maxLine bounds what is read for the end of a first line: Envoy's http_inspector closes the connection when it has 64 KiB without one.
const maxFirstLine = 64 << 10

// errLongLine tells that a client said maxLine bytes that may be a request's first line, and no end of it.
var errFirstLineTooLong = errors.New("cannot detect the protocol: the first line looks like HTTP but exceeds 64 KiB")

// Protocol reads until the protocol is clear: HTTP/2's preface, or a first line that ends in an HTTP version. Bytes that are no HTTP, and those of a
// client that ended before the end of its line, are program.Unknown. An error is ErrLate, or says why the connection can't go on.
func (o *Inspector) Protocol() (compiled.SniffedProtocol, error) {
	for {
		if p, done := classifyProtocol(o.buf); done {
			return p, nil
		}
		if len(o.buf) >= maxFirstLine {
			return compiled.UnknownProtocol, errFirstLineTooLong
		}
		if err := o.readMore(); err != nil {
			if rest, _ := skipEmptyLines(o.buf); bytes.IndexByte(rest, '\n') >= 0 {
				// A whole line that is not clear yet: HTTP/2's preface, cut short. An HTTP server may take it for a request, so it does not
				// get the TCP chain; our HTTP/2 server refuses it.
				return compiled.H2C, nil
			}
			if errors.Is(err, ErrTimeout) || len(o.buf) == 0 {
				return compiled.UnknownProtocol, err
			}
			return compiled.UnknownProtocol, nil
		}
	}
}

// classify tells the protocol of a connection's first bytes; clear is false while more are needed.
//
// As in Envoy's inspector a method that nobody knows is HTTP, and every version but 1.1 counts as HTTP/1.0, for which istiod has a chain of its own
// or none: then the bytes go to the TCP chain, whose policies allow nothing by method or path and deny whoever such a policy might mean. So does a
// line without a version (HTTP/0.9).
//
// Two things are otherwise. A first word that is not in capitals is no method, so a client of another protocol does not wait for a line that never
// ends. And a line that is nearly HTTP/1.1 (a space in its path, a version such as HTTP/1.10) is taken for it, and refused by the codec: a
// server might read it as a request, which Envoy passes on as bytes.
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
	words := bytes.FieldsFunc(b[:end], func(r rune) bool { return r <= ' ' }) // what servers skip between words and at the line's end
	switch {
	case len(words) < 2:
		return compiled.UnknownProtocol, true
	case isOtherVersion(words[len(words)-1]):
		return compiled.HTTP10, true
	case len(words[len(words)-1]) >= 5 && bytes.EqualFold(words[len(words)-1][:5], []byte("HTTP/")):
		return compiled.HTTP11, true
	case words[1][0] == '/':
		return compiled.HTTP10, true
	}
	return compiled.UnknownProtocol, true
}

// isOtherVersion tells whether a word is an HTTP version, and not 1.1.
func isOtherVersion(w []byte) bool {
	_, _, ok := http.ParseHTTPVersion(string(w))
	return ok && string(w) != "HTTP/1.1"
}

// skipEmptyLines takes empty lines off, as HTTP servers do before a request, one (RFC 9112, 2.2) or, like nginx and Node.js, any number: else a
// client could take its requests past what the HTTP chain does. clear is false while more of them may come.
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

// maxMethod is longer than any registered method.
const maxMethodLen = 32
