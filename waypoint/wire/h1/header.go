package h1

import (
	"bytes"
	"net/http"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/failurereason"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A headerLine holds the offsets of a header's name and value within the header
// block.
type headerLine struct {
	nameStart, nameEnd, valueStart, valueEnd int
}

// parseHeaderLines validates the header lines in b, from offset pos to the
// empty line that ends them. It converts the header names to lowercase in
// place, and appends the offsets of each name and value to the given slice.
// size is the size of the request line or status line, which counts toward the
// header size limit.
func parseHeaderLines(b []byte, pos int, lines []headerLine, size int, l *Options) ([]headerLine, error) {
	for {
		eol := bytes.IndexByte(b[pos:], '\n') + pos
		if eol <= pos || b[eol-1] != '\r' {
			return lines, badRequest(reasonBareLF)
		}
		if eol == pos+1 {
			return lines, nil
		}
		if len(lines) == l.MaxHeaderCount {
			return lines, message.TooManyHeaders("http1", l.MaxHeaderCount)
		}
		text := b[pos : eol-1]
		n := 0
		for n < len(text) && text[n] != ':' {
			c := header.ToLower(text[n])
			if c == 0 {
				return lines, invalidNameError(text, n)
			}
			text[n] = c
			n++
		}
		if n == 0 || n == len(text) {
			return lines, badRequest("header line has no name or no colon")
		}
		value, valueEnd := pos+n+1, eol-1
		for value < valueEnd && isSpace(b[value]) {
			value++
		}
		for value < valueEnd && isSpace(b[valueEnd-1]) {
			valueEnd--
		}
		if !header.ValidValue(b[value:valueEnd]) {
			return lines,
				newMalformedError(http.StatusBadRequest, detailInvalidCharacters, failurereason.ControlInHeader)
		}
		size += n + valueEnd - value
		if size > l.MaxHeaderBytes {
			return lines, message.HeadersTooLarge("http1", l.MaxHeaderBytes)
		}
		lines = append(lines, headerLine{pos, pos + n, value, valueEnd})
		pos = eol + 1
	}
}

func invalidNameError(text []byte, at int) error {
	c := text[at]
	switch {
	case at == 0 && isSpace(c):
		// Envoy joins it to the previous line.
		return badRequest(reasonObsFold)
	case isSpace(c):
		return badRequest("space in or after a header name")
	default:
		return badRequest("invalid character in a header name")
	}
}

// hasToken reports whether the comma-separated list contains name, ignoring
// case.
func hasToken(list, name string) bool {
	for part := range strings.SplitSeq(list, ",") {
		if strings.EqualFold(strings.Trim(part, " \t"), name) {
			return true
		}
	}
	return false
}

// upgradeConnectionValue returns the Connection header to send with an upgrade
// request or a 101 response that arrived with the given one.
//
// Some WebSocket implementations compare the value exactly, so it is forwarded
// unchanged, as in Envoy. The exception is a value that lists other headers, with
// which a client could make the next hop remove those that the proxy has added.
// That value, like a missing one, is replaced with the spelling that browsers use.
func upgradeConnectionValue(received string) string {
	const standard = "Upgrade"
	for part := range strings.SplitSeq(received, ",") {
		option := strings.Trim(part, " \t")
		if !strings.EqualFold(option, "upgrade") && !strings.EqualFold(option, "keep-alive") {
			return standard
		}
	}
	return received
}

// maxConnectionOptions is the number of entries in a Connection header at which
// a request is rejected, as in Envoy.
const maxConnectionOptions = 10

// connectionOptions holds the options from a message's Connection and
// Proxy-Connection headers.
type connectionOptions struct {
	isResponse                bool
	close, keepAlive, upgrade bool
	// listedHeaders holds the lowercase names of the other headers that
	// Connection lists.
	listedHeaders map[string]bool
}

// parseConnectionHeader parses the value of a Connection header.
//
// Some headers are protected, because removing them would change a request's
// meaning or hide its origin. A request that names a protected header is
// rejected, and in a response the name is ignored. Envoy protects x-forwarded-*
// and pseudo-headers. This package also protects host, content-length and
// forwarded.
func (c *connectionOptions) parseConnectionHeader(value string) error {
	nominated := 0
	for part := range strings.SplitSeq(value, ",") {
		name := strings.Trim(part, " \t")
		if name == "" {
			continue
		}
		nominated++
		if nominated >= maxConnectionOptions && !c.isResponse {
			return newMalformedError(http.StatusBadRequest, detailConnectionHeaderRejected,
				"Connection header lists too many headers")
		}
		switch {
		case strings.EqualFold(name, "close"):
			c.close = true
		case strings.EqualFold(name, "keep-alive"):
			c.keepAlive = true
		case strings.EqualFold(name, "upgrade"):
			c.upgrade = true
		case strings.EqualFold(name, "te"), strings.EqualFold(name, "connection"),
			strings.EqualFold(name, "transfer-encoding"):
			// These headers are always consumed, except that "TE: trailers" is
			// forwarded (RFC 9110, 10.1.4; Envoy). Listing Transfer-Encoding is
			// redundant, but some backends do it.
		default:
			if name = strings.ToLower(name); mustNotBeHopByHop(name) {
				if c.isResponse {
					continue
				}
				return newMalformedError(http.StatusBadRequest, detailConnectionHeaderRejected,
					failurereason.ListedInConnection+name)
			}
			if c.listedHeaders == nil {
				c.listedHeaders = map[string]bool{}
			}
			c.listedHeaders[name] = true
		}
	}
	return nil
}

// removeListedHeaders removes the headers that Connection lists from f.
func (c *connectionOptions) removeListedHeaders(f *header.Fields) {
	if c.listedHeaders != nil {
		f.DelFunc(func(field *header.Field) bool { return c.listedHeaders[field.Name] })
	}
}

func mustNotBeHopByHop(name string) bool {
	switch name {
	case "host", "content-length", "forwarded":
		return true
	}
	return name[0] == ':' || strings.HasPrefix(name, "x-forwarded-")
}
