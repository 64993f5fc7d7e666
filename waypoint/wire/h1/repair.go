package h1

import (
	"bytes"

	"github.com/gowaypoint/gowaypoint/internal/shared/failurereason"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// This file accepts the response headers of old or hand-written servers, which
// work behind Envoy. Requests get no such treatment, because a backend could
// read them differently than the policies did.

// These are the reasons for the errors that readRepairedResponse handles.
const (
	reasonBareLF  = failurereason.BareLF
	reasonObsFold = failurereason.ObsFold
)

// findLenientSectionEnd is like findHeaderSectionEnd, but a line may also end
// with a bare LF.
func findLenientSectionEnd(b []byte, scanPos *int) int {
	for i := *scanPos; ; i++ {
		k := bytes.IndexByte(b[i:], '\n')
		if k < 0 {
			*scanPos = len(b)
			return 0
		}
		i += k
		if line := bytes.TrimSuffix(b[:i], []byte("\r")); len(line) == 0 || line[len(line)-1] == '\n' {
			return i + 1
		}
	}
}

// repairResponse returns a copy of the response header section b in which every
// line ends with CRLF and folded lines are joined (RFC 9112, 2.2 and 5.2).
//
// If the status line ends with CRLF, a header line that ends with a bare LF is
// rejected. Such an LF is likely to come from a client's input that the server
// copied into a header, in order to forge further headers.
func repairResponse(b []byte) ([]byte, error) {
	out := make([]byte, 0, len(b)+64)
	count, usesCRLF := 0, false
	for line := range bytes.Lines(b) {
		text, hasCR := bytes.CutSuffix(line[:len(line)-1], []byte("\r"))
		switch {
		case count == 0:
			usesCRLF = hasCR
		case len(text) == 0:
			// The empty line may end either way.
		case usesCRLF && !hasCR:
			return nil, badRequest(reasonBareLF)
		case count > 1 && isSpace(text[0]):
			out = out[:len(out)-len("\r\n")]
		}
		out = append(out, text...)
		out = append(out, "\r\n"...)
		count++
	}
	return out, nil
}

// readRepairedResponse reads and parses response headers that the strict parser
// has rejected with err. It returns the length of the header section on the
// wire, or err itself if the headers cannot be repaired.
func (c *ClientConn) readRepairedResponse(h *message.Head, err error) (int, framing, error) {
	if m := message.AsMalformed(err); m == nil || (m.Reason != reasonBareLF && m.Reason != reasonObsFold) {
		return 0, framing{}, err
	}
	c.reader.acceptsBareLF = true
	b, err := c.reader.readHeaderBlock(checkStatusLine)
	c.reader.acceptsBareLF = false
	if err != nil {
		return 0, framing{}, err
	}
	repaired, err := repairResponse(b)
	if err != nil {
		return 0, framing{}, err
	}
	fr, err := parseResponse(repaired, c.reader.buf, h, c.reader.opts, c.request)
	// If the server meant the headers to end elsewhere, the rest must not become
	// another client's response.
	fr.keepAlive = false
	return len(b), fr, err
}
