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
	noBody bodyKind = iota
	fixed           // Content-Length
	chunked
	untilEOF // the rest of the connection
	raw      // the rest of the connection, no longer HTTP
	dropped  // written only: a body that must not be sent (HEAD, 204, 304)
)

// framing is what a head says of the message around it.
type framing struct {
	kind      bodyKind
	length    int64
	version   message.Version
	keepAlive bool // the connection may carry another message after this one
	expect    bool // Expect: 100-continue
	answer    bool // it is a response's
}

// collected is what the field lines say about framing and routing, gathered while they become header.Fields.
type collected struct {
	connection
	hosts, lengths, codings, upgrades int
	host, length, coding, upgrade     string
	said                              string // the values of Connection
	te                                bool
}

// read takes the fields of a whole head, b, into h, whose names it puts into lower case, and returns the head's text. size is what of the first line counts.
func (c *collected) read(b []byte, buf *buffer, size int, h *message.Head, l *Options) (text string, err error) {
	written := ""
	if l.Case.Keep { // the case of names
		written = string(b)
	}
	buf.lines, err = parseLines(b, bytes.IndexByte(b, '\n')+1, buf.lines[:0], size, l)
	if err != nil {
		return "", err
	}
	if l.Case.Keep {
		h.Spelling = header.NewSpelling(l.Case.ProperAdded)
		for _, f := range buf.lines {
			h.Spelling.Add(string(b[f.name:f.nameEnd]), written[f.name:f.nameEnd])
		}
	}
	text = textOf(b)
	return text, c.collect(text, buf.lines, &h.Fields)
}

// collect puts the lines of text into f, without those that are about the connection. It refuses repetitions whose meaning
// depends on the reader.
func (c *collected) collect(text string, lines []line, f *header.Fields) error {
	for _, l := range lines {
		name, value := text[l.name:l.nameEnd], text[l.value:l.valueEnd]
		switch id := header.Lookup(name); id {
		case header.Host:
			c.hosts++
			c.host = value
		case header.ContentLength:
			c.lengths++
			c.length = value
			f.AppendID(id, value)
		case header.TransferEncoding:
			c.codings++
			c.coding = value
		case header.Connection:
			if c.said != "" {
				c.said += ","
			}
			c.said += value
		case header.ProxyConnection: // not a standard field: it nominates nothing (Envoy the same)
			c.close = c.close || token(value, "close")
		case header.KeepAlive:
		case header.Upgrade:
			c.upgrades++
			c.upgrade = value
		case header.TE:
			c.te = c.te || token(value, "trailers")
		case header.Other:
			f.Append(name, value)
		default:
			f.AppendID(id, value)
		}
	}
	if c.te {
		f.AppendID(header.TE, "trailers")
	}
	if c.said != "" {
		if err := c.nominate(c.said, f); err != nil {
			return err
		}
	}
	if !c.connection.upgrade {
		c.upgrade, c.upgrades = "", 0 // Upgrade is for this connection only, and must be named (RFC 9110, 7.8)
	}
	if c.upgrades > 1 && !c.answer { // an answer may list what else its server speaks
		return bad("multiple Upgrade headers")
	}
	return nil
}

// frame decides how the body ends, as far as requests and responses agree.
func (c *collected) frame(v message.Version) (kind bodyKind, length int64, err error) {
	switch {
	case c.codings > 0 && c.lengths > 0:
		return 0, 0, malformed(http.StatusBadRequest, detailLengthAndChunked, "both Transfer-Encoding and Content-Length are set")
	case c.codings > 0 && v == message.HTTP10:
		return 0, 0, malformed(http.StatusBadRequest, detailTransferEncoding, "Transfer-Encoding in HTTP/1.0")
	case c.codings > 1 || c.codings == 1 && !strings.EqualFold(c.coding, "chunked"):
		return 0, 0, malformed(http.StatusNotImplemented, detailTransferEncoding, "unsupported Transfer-Encoding: only chunked is allowed")
	case c.codings == 1:
		return chunked, 0, nil
	case c.lengths > 1:
		return 0, 0, bad("multiple Content-Length headers") // equal values, too: Envoy
	case c.lengths == 1:
		n, ok := header.ParseLength(c.length)
		if !ok {
			return 0, 0, bad("Content-Length is not a single decimal number")
		}
		return fixed, n, nil
	}
	return noBody, 0, nil
}
