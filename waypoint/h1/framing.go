package h1

import (
	"bytes"
	"net/http"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// bodyKind is how a message's end is known (RFC 9112, 6.3).
type bodyKind uint8

const (
	noBody      bodyKind = iota
	fixedLength          // Content-Length
	chunked
	untilEOF      // the rest of the connection
	rawBytes      // the rest of the connection, no longer HTTP
	discardedBody // written only: a body that must not be sent (HEAD, 204, 304)
)

// framing is what a head says of the message around it.
type framing struct {
	kind            bodyKind
	length          int64
	version         message.Version
	keepAlive       bool // the connection may carry another message after this one
	expectsContinue bool // Expect: 100-continue
	isResponse      bool // it is a response's
}

// collected is what the field lines say about framing and routing, gathered while they become header.Fields.
type headerSummary struct {
	connectionOptions
	hostCount, lengthCount, codingCount, upgradeCount int
	host, length, coding, upgrade                     string
	connectionValue                                   string // the values of Connection
	acceptsTrailers                                   bool
}

// read takes the fields of a whole head, b, into h, whose names it puts into lower case, and returns the head's text. size is what of the first line counts.
func (c *headerSummary) parseHeaders(
	b []byte, buf *buffer, size int, h *message.Head, l *Options,
) (text string, err error) {
	original := ""
	if l.Case.Preserve { // the case of names
		original = string(b)
	}
	buf.lines, err = parseHeaderLines(b, bytes.IndexByte(b, '\n')+1, buf.lines[:0], size, l)
	if err != nil {
		return "", err
	}
	if l.Case.Preserve {
		h.NameCasing = header.NewNameCasing(l.Case.ProperCaseAdded)
		for _, f := range buf.lines {
			h.NameCasing.Add(string(b[f.nameStart:f.nameEnd]), original[f.nameStart:f.nameEnd])
		}
	}
	text = arenaString(b)
	return text, c.collect(text, buf.lines, &h.Fields)
}

// collect puts the lines of text into f, without those that are about the connection. It refuses repetitions whose meaning
// depends on the reader.
func (c *headerSummary) collect(text string, lines []headerLine, f *header.Fields) error {
	for _, l := range lines {
		name, value := text[l.nameStart:l.nameEnd], text[l.valueStart:l.valueEnd]
		switch id := header.Lookup(name); id {
		case header.Host:
			c.hostCount++
			c.host = value
		case header.ContentLength:
			c.lengthCount++
			c.length = value
			f.AppendID(id, value)
		case header.TransferEncoding:
			c.codingCount++
			c.coding = value
		case header.Connection:
			if c.connectionValue != "" {
				c.connectionValue += ","
			}
			c.connectionValue += value
		case header.ProxyConnection: // not a standard field: it nominates nothing (Envoy the same)
			c.close = c.close || hasToken(value, "close")
		case header.KeepAlive:
		case header.Upgrade:
			c.upgradeCount++
			c.upgrade = value
		case header.TE:
			c.acceptsTrailers = c.acceptsTrailers || hasToken(value, "trailers")
		case header.Other:
			f.Append(name, value)
		default:
			f.AppendID(id, value)
		}
	}
	if c.acceptsTrailers {
		f.AppendID(header.TE, "trailers")
	}
	if c.connectionValue != "" {
		if err := c.applyConnectionHeader(c.connectionValue, f); err != nil {
			return err
		}
	}
	if !c.connectionOptions.upgrade {
		c.upgrade, c.upgradeCount = "", 0 // Upgrade is for this connection only, and must be named (RFC 9110, 7.8)
	}
	if c.upgradeCount > 1 && !c.isResponse { // an answer may list what else its server speaks
		return badRequest("multiple Upgrade headers")
	}
	return nil
}

// frame decides how the body ends, as far as requests and responses agree.
func (c *headerSummary) bodyFraming(v message.Version) (kind bodyKind, length int64, err error) {
	switch {
	case c.codingCount > 0 && c.lengthCount > 0:
		return 0, 0, newMalformedError(http.StatusBadRequest, detailLengthAndChunked,
			"both Transfer-Encoding and Content-Length are set")
	case c.codingCount > 0 && v == message.HTTP10:
		return 0, 0, newMalformedError(http.StatusBadRequest, detailTransferEncoding, "Transfer-Encoding in HTTP/1.0")
	case c.codingCount > 1 || c.codingCount == 1 && !strings.EqualFold(c.coding, "chunked"):
		return 0, 0, newMalformedError(http.StatusNotImplemented, detailTransferEncoding,
			"unsupported Transfer-Encoding: only chunked is allowed")
	case c.codingCount == 1:
		return chunked, 0, nil
	case c.lengthCount > 1:
		return 0, 0, badRequest("multiple Content-Length headers") // equal values, too: Envoy
	case c.lengthCount == 1:
		n, ok := header.ParseContentLength(c.length)
		if !ok {
			return 0, 0, badRequest("Content-Length is not a single decimal number")
		}
		return fixedLength, n, nil
	}
	return noBody, 0, nil
}
