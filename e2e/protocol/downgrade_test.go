package protocol

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// http2ToHTTP1Cases holds HTTP/2 requests for a pod that uses HTTP/1.1. An
// input line "> name: value" is a header and ">> " is data. Both may contain Go
// escapes. Headers after data are trailers.
//
// The pseudo-headers ":method" GET, ":scheme" http, ":authority" a and ":path"
// @ are added in this order unless the case sets them. A line such as ">
// -:path" omits one. The last frame ends the stream unless it is followed by
// the line "> ...".
var http2ToHTTP1Cases = caseFile{"testdata/translation.txt", encodeHTTP2Case, roundTripHTTP2, 40}

// TestHTTP2ToHTTP1Translation verifies that an HTTP/2 request that HTTP/1.1
// cannot express, or would interpret differently, is either rejected or
// forwarded to the pod in an unambiguous form.
func TestHTTP2ToHTTP1Translation(t *testing.T) { http2ToHTTP1Cases.runAgainstWaypoint(t) }

func encodeHTTP2Case(t *testing.T, source, path string) []byte {
	t.Helper()
	var b bytes.Buffer
	b.WriteString(http2.ClientPreface)
	f := http2.NewFramer(&b, nil)
	f.AllowIllegalWrites = true
	testutil.NoError(t, f.WriteSettings())

	defaults := []string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", path}
	var blocks [][]string // the headers, then the trailers
	var data []string
	open := false
	for l := range strings.SplitSeq(source, "\n") {
		l, ok := strings.CutPrefix(l, ">")
		if !ok {
			continue
		}
		l, isData := strings.CutPrefix(l, ">")
		l = strings.NewReplacer(`"`, `\"`, "@", path).Replace(strings.TrimPrefix(l, " "))
		s, err := strconv.Unquote(`"` + l + `"`)
		testutil.NoError(t, err)
		switch {
		case isData:
			data = append(data, s)
			continue
		case s == "...":
			open = true
			continue
		}
		if len(blocks) == 0 || (len(blocks) == 1 && len(data) > 0) {
			blocks = append(blocks, nil)
		}
		name, omitted := strings.CutPrefix(s, "-")
		value := ""
		if at := strings.Index(s[1:], ": "); !omitted && at >= 0 {
			name = s[:at+1]
			value = s[at+3:]
		}
		for i := 0; len(blocks) == 1 && i < len(defaults); i += 2 {
			if defaults[i] == name {
				defaults = append(defaults[:i:i], defaults[i+2:]...)
			}
		}
		if !omitted {
			blocks[len(blocks)-1] = append(blocks[len(blocks)-1], name, value)
		}
	}
	if len(blocks) == 0 {
		blocks = [][]string{nil}
	}
	blocks[0] = append(defaults, blocks[0]...)
	for i, block := range blocks {
		last := i == len(blocks)-1 && (i == 1 || len(data) == 0)
		testutil.NoError(t, f.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      1,
			EndHeaders:    true,
			EndStream:     last && !open,
			BlockFragment: encodeHeaders(block...),
		}))
		for k := 0; i == 0 && k < len(data); k++ {
			testutil.NoError(t, f.WriteData(1, k == len(data)-1 && len(blocks) == 1 && !open, []byte(data[k])))
		}
	}
	return b.Bytes()
}

// roundTripHTTP2 writes the raw HTTP/2 frames b to c and describes the proxy's
// reaction as lines of text. The lines report the response status, or the
// reset, GOAWAY or close by which the proxy rejected the request.
func roundTripHTTP2(c *net.TCPConn, b []byte) (lines []string) {
	if _, err := c.Write(b); err != nil {
		return []string{"write: " + err.Error()}
	}
	status := ""
	f := http2.NewFramer(c, bufio.NewReader(c))
	d := hpack.NewDecoder(4096, func(h hpack.HeaderField) {
		if h.Name == ":status" {
			status = h.Value
		}
	})
	for {
		// A closed socket also fails the read.
		_ = c.SetReadDeadline(time.Now().Add(readIdleTimeout))
		frame, err := f.ReadFrame()
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return append(lines, "open")
		case errors.Is(err, io.EOF), err != nil && strings.Contains(err.Error(), "reset by peer"):
			return append(lines, "closed")
		case err != nil:
			return append(lines, err.Error())
		}
		switch frame := frame.(type) {
		case *http2.HeadersFrame:
			if _, err := d.Write(frame.HeaderBlockFragment()); err != nil {
				return append(lines, err.Error())
			}
			lines = append(lines, status)
		case *http2.RSTStreamFrame:
			return append(lines, fmt.Sprintf("reset %v", frame.ErrCode))
		case *http2.GoAwayFrame:
			return append(lines, fmt.Sprintf("GOAWAY %v", frame.ErrCode))
		}
		if frame.Header().Flags.Has(http2.FlagDataEndStream) &&
			(frame.Header().Type == http2.FrameData || frame.Header().Type == http2.FrameHeaders) {
			return lines
		}
	}
}
