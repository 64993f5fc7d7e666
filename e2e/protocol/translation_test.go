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

// http2ToHTTP1 has requests of HTTP/2 on their way to a pod that speaks HTTP/1.1. "> name: value" is a field, ">> " data, both with Go
// escapes; fields behind data are trailers. ":method" GET, ":scheme" http, ":authority" a and ":path" @ are there, in this order,
// unless the case has them itself; "> -:path" leaves one out. The last frame ends the stream, unless a line "> ..." stands behind it.
var translationCases = caseFile{"testdata/translation.txt", encodeHTTP2Case, roundTripHTTP2, 40}

// What HTTP/2 can say and HTTP/1.1 cannot, or says otherwise, is refused, or reaches the pod in one way only.
func TestHTTP2ToHTTP1Translation(t *testing.T) { translationCases.runAgainstWaypoint(t, "127.11.48") }

func encodeHTTP2Case(t *testing.T, source, path string) []byte {
	t.Helper()
	var b bytes.Buffer
	b.WriteString(http2.ClientPreface)
	f := http2.NewFramer(&b, nil)
	f.AllowIllegalWrites = true
	testutil.NoError(t, f.WriteSettings())

	defaults := []string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", path}
	var blocks [][]string // the head, then trailers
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
		if len(blocks) == 0 || len(blocks) == 1 && len(data) > 0 {
			blocks = append(blocks, nil)
		}
		name, omitted := strings.CutPrefix(s, "-")
		value := ""
		if at := strings.Index(s[1:], ": "); !omitted && at >= 0 {
			name, value = s[:at+1], s[at+3:]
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
			StreamID: 1, EndHeaders: true, EndStream: last && !open, BlockFragment: encodeHeaders(block...),
		}))
		for k := 0; i == 0 && k < len(data); k++ {
			testutil.NoError(t, f.WriteData(1, k == len(data)-1 && len(blocks) == 1 && !open, []byte(data[k])))
		}
	}
	return b.Bytes()
}

// converse2 sends everything and returns the answer's status, or how the proxy refused.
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
		_ = c.SetReadDeadline(time.Now().Add(readIdleTimeout)) // fails on a closed socket only, and Read then tells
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
