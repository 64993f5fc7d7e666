package h1

import (
	"bytes"
	"net/http"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// line is where a field stands in the head, counted from the head's first byte.
type line struct {
	name, nameEnd, value, valueEnd int
}

// parseLines checks the field lines of section b from pos up to its end, which is an empty line (found by scan), lower-cases
// their names in place and notes where each stands. size is what the first line counted already.
func parseLines(b []byte, pos int, lines []line, size int, l *Options) ([]line, error) {
	for {
		eol := bytes.IndexByte(b[pos:], '\n') + pos
		if eol <= pos || b[eol-1] != '\r' {
			return lines, bad("line ends with LF instead of CRLF")
		}
		if eol == pos+1 {
			return lines, nil
		}
		if len(lines) == l.MaxFields {
			return lines, message.TooManyFields("http1", l.MaxFields)
		}
		text := b[pos : eol-1]
		n := 0
		for n < len(text) && text[n] != ':' {
			c := header.Lower(text[n])
			if c == 0 {
				return lines, badName(text, n)
			}
			text[n] = c
			n++
		}
		if n == 0 || n == len(text) {
			return lines, bad("header line has no name or no colon")
		}
		value, valueEnd := pos+n+1, eol-1
		for value < valueEnd && space(b[value]) {
			value++
		}
		for value < valueEnd && space(b[valueEnd-1]) {
			valueEnd--
		}
		if !header.ValidValue(b[value:valueEnd]) {
			return lines, malformed(http.StatusBadRequest, detailInvalidCharacters, "control character in a header value")
		}
		if size += n + valueEnd - value; size > l.MaxHeadBytes {
			return lines, message.HeadTooLong("http1", l.MaxHeadBytes)
		}
		lines = append(lines, line{pos, pos + n, value, valueEnd})
		pos = eol + 1
	}
}

func badName(text []byte, at int) error {
	switch c := text[at]; {
	case at == 0 && space(c):
		return bad("obsolete header line folding (obs-fold)") // Envoy joins it to the line before
	case space(c):
		return bad("space in or after a header name")
	default:
		return bad("invalid character in a header name")
	}
}

// token tells whether a comma-separated list contains name, ignoring case.
func token(list, name string) bool {
	for part := range strings.SplitSeq(list, ",") {
		if strings.EqualFold(strings.Trim(part, " \t"), name) {
			return true
		}
	}
	return false
}

// maxNominated is how many fields Connection may name: ten are refused, as by Envoy.
const maxNominated = 10

// connection is what the Connection and Proxy-Connection lines of a head say.
type connection struct {
	answer                    bool // of a response
	close, keepAlive, upgrade bool
}

// nominate takes the values of Connection and removes the fields that it nominates from f. It fails where removing a field would
// change what a request means or hide where it came from; Envoy refuses x-forwarded-* and pseudo-headers, and we the
// framing fields besides. In a response such a name is without effect.
func (c *connection) nominate(value string, f *header.Fields) error {
	nominated := 0
	for part := range strings.SplitSeq(value, ",") {
		name := strings.Trim(part, " \t")
		if name == "" {
			continue
		}
		if nominated++; nominated >= maxNominated && !c.answer {
			return malformed(http.StatusBadRequest, detailConnectionHeader, "Connection header lists too many headers")
		}
		switch {
		case strings.EqualFold(name, "close"):
			c.close = true
		case strings.EqualFold(name, "keep-alive"):
			c.keepAlive = true
		case strings.EqualFold(name, "upgrade"):
			c.upgrade = true
		case strings.EqualFold(name, "te"), strings.EqualFold(name, "connection"), strings.EqualFold(name, "transfer-encoding"):
			// Consumed in any case; of TE, "trailers" passes (RFC 9110, 10.1.4; Envoy). Naming Transfer-Encoding
			// is superfluous, but some backends do it.
		default:
			if name = strings.ToLower(name); notToNominate(name) {
				if c.answer {
					continue
				}
				return malformed(http.StatusBadRequest, detailConnectionHeader, "Connection header must not list "+name)
			}
			f.DelName(name)
		}
	}
	return nil
}

func notToNominate(name string) bool {
	switch name {
	case "host", "content-length", "forwarded":
		return true
	}
	return name[0] == ':' || strings.HasPrefix(name, "x-forwarded-")
}
