package h1

import (
	"bytes"
	"cmp"
	"net/http"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// asked is what the request says about how its response is framed.
type requestInfo struct {
	isHEAD, isCONNECT bool
	upgrade           string
}

// parseResponse reads a whole response head, b, into h; as parseRequest.
func parseResponse(b []byte, buf *buffer, h *message.Head, l *Options, q requestInfo) (framing, error) {
	fr := framing{isResponse: true}
	status, version, err := parseStatusLine(b)
	if err != nil {
		return fr, err
	}
	h.Status, fr.version = status, version

	c := headerSummary{connectionOptions: connectionOptions{isResponse: true}}
	if _, err = c.parseHeaders(b, buf, 0, h, l); err != nil {
		return fr, err
	}
	if c.hostCount > 0 {
		h.Fields.AppendID(header.Host, c.host) // means nothing in a response, and harms nothing
	}
	if fr.kind, fr.length, err = c.bodyFraming(version); err != nil {
		return fr, err
	}
	if version == message.HTTP11 {
		fr.keepAlive = !c.connectionOptions.close
	} else {
		fr.keepAlive = c.connectionOptions.keepAlive && !c.connectionOptions.close
	}
	h.Chunked = fr.kind == chunked
	return fr, c.frameResponse(h, &fr, q)
}

// statusLine checks the first line of b: version SP status [SP reason] CRLF. Envoy takes other versions and any number.
func parseStatusLine(b []byte) (status int, v message.Version, err error) {
	eol := bytes.IndexByte(b, '\n')
	if eol < 1 || b[eol-1] != '\r' {
		return 0, 0, badRequest("status line ends with LF instead of CRLF")
	}
	t := b[:eol-1]
	switch {
	case bytes.HasPrefix(t, []byte("HTTP/1.1 ")):
		v = message.HTTP11
	case bytes.HasPrefix(t, []byte("HTTP/1.0 ")):
		v = message.HTTP10
	default:
		return 0, 0, badRequest("the status line does not begin with HTTP/1.1 or HTTP/1.0")
	}
	t = t[len("HTTP/1.1 "):]
	if len(t) < 3 || !isDigit(t[0]) || !isDigit(t[1]) || !isDigit(t[2]) || len(t) > 3 && t[3] != ' ' {
		return 0, 0, badRequest("the status is not three digits")
	}
	status = int(t[0]-'0')*100 + int(t[1]-'0')*10 + int(t[2]-'0')
	if status < 100 || status > 599 {
		return 0, 0, badRequest("the status is not between 100 and 599")
	}
	if !header.ValidValue(t[3:]) {
		return 0, 0, newMalformedError(http.StatusBadRequest, detailInvalidCharacters,
			"control character in the reason phrase")
	}
	return status, v, nil
}

// frameResponse applies what the request and the status say about the body (RFC 9112, 6.3, rules 1, 2 and 8).
func (c *headerSummary) frameResponse(h *message.Head, fr *framing, q requestInfo) error {
	s := h.Status
	switch {
	case s == http.StatusSwitchingProtocols:
		if q.upgrade == "" || c.upgrade == "" || c.upgradeCount > 1 || !hasToken(q.upgrade, c.upgrade) {
			return badRequest("101 response switches to a protocol that was not requested")
		}
		if fr.kind == chunked || fr.length > 0 {
			return newMalformedError(http.StatusBadRequest, detailTENotAllowed, "101 response has a body")
		}
		h.Upgrade = c.upgrade
		h.Fields.Del(header.ContentLength)
		fr.kind, fr.length, fr.keepAlive = rawBytes, 0, false
	case q.isCONNECT && s >= 200 && s < 300:
		if fr.kind == chunked {
			return newMalformedError(http.StatusBadRequest, detailTransferEncoding,
				"Transfer-Encoding is not allowed in a response to CONNECT")
		}
		h.Fields.Del(header.ContentLength) // without meaning here (RFC 9110, 9.3.6)
		fr.kind, fr.length, fr.keepAlive = rawBytes, 0, false
	case s < 200 || s == 204:
		// Envoy's strict_1xx_and_204_response_headers: a zero length is harmless, anything else is another message's body.
		if fr.kind == chunked {
			return newMalformedError(http.StatusBadRequest, detailTENotAllowed,
				"Transfer-Encoding is not allowed in a 1xx or 204 response")
		}
		if fr.length > 0 {
			return newMalformedError(http.StatusBadRequest, detailLengthNotAllowed,
				"Content-Length is not allowed in a 1xx or 204 response")
		}
		h.Fields.Del(header.ContentLength)
		fr.kind, fr.length = noBody, 0
	case q.isHEAD || s == 304:
		fr.kind, fr.length = noBody, 0
	case fr.kind == noBody:
		fr.kind, fr.keepAlive = untilEOF, false
	}
	if q.isCONNECT || q.upgrade != "" {
		fr.keepAlive = fr.keepAlive && s < 200 // refused: what the peer makes of bytes already sent is not known
	}
	return nil
}

// reason is the phrase that is written for a status, as Envoy writes it; an upstream's phrase is not kept.
func reasonPhrase(status int) string {
	switch status {
	case http.StatusRequestEntityTooLarge:
		return "Payload Too Large"
	case http.StatusRequestURITooLong:
		return "URI Too Long"
	case http.StatusRequestedRangeNotSatisfiable:
		return "Range Not Satisfiable"
	case http.StatusTeapot, http.StatusUnavailableForLegalReasons:
		return "Unknown"
	}
	return cmp.Or(http.StatusText(status), "Unknown")
}
