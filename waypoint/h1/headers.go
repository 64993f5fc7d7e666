package h1

import (
	"bytes"
	"net/http"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// line is where a field stands in the head, counted from the head's first byte.
type headerLine struct {
	nameStart, nameEnd, valueStart, valueEnd int
}

// parseLines checks the field lines of section b from pos up to its end, which is an empty line (found by scan), lower-cases
// their names in place and notes where each stands. size is what the first line counted already.
func parseHeaderLines(b []byte, pos int, lines []headerLine, size int, l *Options) ([]headerLine, error) {
	for {
		eol := bytes.IndexByte(b[pos:], '\n') + pos
		if eol <= pos || b[eol-1] != '\r' {
			return lines, badRequest("line ends with LF instead of CRLF")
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
				newMalformedError(http.StatusBadRequest, detailInvalidCharacters, "control character in a header value")
		}
		if size += n + valueEnd - value; size > l.MaxHeaderBytes {
			return lines, message.HeadersTooLarge("http1", l.MaxHeaderBytes)
		}
		lines = append(lines, headerLine{pos, pos + n, value, valueEnd})
		pos = eol + 1
	}
}

func invalidNameError(text []byte, at int) error {
	switch c := text[at]; {
	case at == 0 && isSpace(c):
		return badRequest("obsolete header line folding (obs-fold)") // Envoy joins it to the line before
	case isSpace(c):
		return badRequest("space in or after a header name")
	default:
		return badRequest("invalid character in a header name")
	}
}

// token tells whether a comma-separated list contains name, ignoring case.
func hasToken(list, name string) bool {
	for part := range strings.SplitSeq(list, ",") {
		if strings.EqualFold(strings.Trim(part, " \t"), name) {
			return true
		}
	}
	return false
}

// maxNominated is how many fields Connection may name: ten are refused, as by Envoy.
const maxConnectionOptions = 10

// connection is what the Connection and Proxy-Connection lines of a head say.
type connectionOptions struct {
	isResponse                bool // of a response
	close, keepAlive, upgrade bool
}

// nominate takes the values of Connection and removes the fields that it nominates from f. It fails where removing a field would
// change what a request means or hide where it came from; Envoy refuses x-forwarded-* and pseudo-headers, and we the
// framing fields besides. In a response such a name is without effect.
func (c *connectionOptions) applyConnectionHeader(value string, f *header.Fields) error {
	nominated := 0
	for part := range strings.SplitSeq(value, ",") {
		name := strings.Trim(part, " \t")
		if name == "" {
			continue
		}
		if nominated++; nominated >= maxConnectionOptions && !c.isResponse {
			return newMalformedError(http.StatusBadRequest, detailConnectionHeader,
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
			// Consumed in any case; of TE, "trailers" passes (RFC 9110, 10.1.4; Envoy). Naming Transfer-Encoding
			// is superfluous, but some backends do it.
		default:
			if name = strings.ToLower(name); isProtectedHeader(name) {
				if c.isResponse {
					continue
				}
				return newMalformedError(http.StatusBadRequest, detailConnectionHeader,
					"Connection header must not list "+name)
			}
			f.DelName(name)
		}
	}
	return nil
}

func isProtectedHeader(name string) bool {
	switch name {
	case "host", "content-length", "forwarded":
		return true
	}
	return name[0] == ':' || strings.HasPrefix(name, "x-forwarded-")
}
