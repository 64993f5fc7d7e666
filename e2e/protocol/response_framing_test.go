package protocol

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// responseFramingCases is the file of test cases for upstream response framing.
// Each case holds the raw response that a pod sends to a GET request, or to
// another method if the case has a line "< METHOD". The pod keeps its
// connection open unless the case has a line ">.". After each case, another
// client sends a different request and must receive its own response.
var responseFramingCases = caseFile{
	path:         "testdata/answers.txt",
	minCaseCount: 40,
	encodeCaseToWireBytes: func(t *testing.T, prose, path string) []byte {
		return encodeHTTP1Case(t, strings.ReplaceAll(prose, closeConnectionDirective, ""), path)
	},
}

const closeConnectionDirective = "\n>."

// TestUpstreamResponseFraming verifies that a pod's response either reaches the
// client complete and unchanged or visibly fails. Extra bytes that the pod
// sends after a response must never reach the next client.
func TestUpstreamResponseFraming(t *testing.T) {
	responseFramingCases.runResponseCases(t, waypointUnderTest(t),
		func(c *rawHTTPCase) *[]string { return &c.wantWaypointResults })
}

func (f *caseFile) runResponseCases(
	t *testing.T, k proxyproc.ProxyKind, expectedLines func(*rawHTTPCase) *[]string,
) {
	t.Helper()
	intro, cases := f.readCases(t)
	e := startProxyAndPod(t, k, func(c net.Conn) { serveResponseCases(c, cases) })
	h := e.dialHBONE()
	for i, c := range cases {
		var got []string
		for _, path := range []string{requestPathForCase(i), "/next"} {
			far, err := e.openTunnelSocket(h)
			testutil.NoError(t, err)
			method := http.MethodGet
			if _, named, ok := strings.Cut(c.sourceText, "\n< "); ok && path != "/next" {
				method, _, _ = strings.Cut(named, "\n")
			}
			_, err = fmt.Fprintf(far, "%s %s HTTP/1.1\r\nHost: a\r\n\r\n", method, path)
			testutil.NoError(t, err)
			for _, l := range readResponses(far, method) {
				if path == "/next" {
					l = "next: " + l
				}
				got = append(got, l)
			}
			_ = far.Close()                  // closes the tunnel
			time.Sleep(5 * time.Millisecond) // let the pod's extra bytes arrive
		}
		if last := got[len(got)-1]; !strings.HasPrefix(last, `next: 200 "next`) {
			t.Errorf("%s: the next client's result = %s, want 200", c.title, last)
		}
		if expectedLines := expectedLines(c); golden.Updating() {
			*expectedLines = got
		} else if !slices.Equal(got, *expectedLines) {
			t.Errorf("%s: got\n%s\nwant\n%s", c.title, strings.Join(got, "\n"), strings.Join(*expectedLines, "\n"))
		}
	}
	if golden.Updating() {
		f.writeCases(t, intro, cases)
	}
}

// serveResponseCases serves one connection of the pod. It writes the raw
// response of the case that each request's path selects.
func serveResponseCases(c net.Conn, cases []*rawHTTPCase) {
	defer func() { _ = c.Close() }()
	r := bufio.NewReader(c)
	for kept := ""; ; kept = ", on a kept connection" {
		req, err := http.ReadRequest(r)
		if err != nil {
			return // the proxy closed the connection
		}
		var i int
		if _, err := fmt.Sscanf(req.URL.Path, "/case-%d/", &i); err != nil {
			// The proxy may have disconnected.
			_, _ = fmt.Fprintf(c, "HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\nnext%s", len("next"+kept), kept)
			continue
		}
		_, _ = c.Write(cases[i].bytesToSend) // the proxy may have disconnected
		if strings.Contains(cases[i].sourceText, closeConnectionDirective) {
			return
		}
	}
}

// readResponses reads from c up to the final response and returns one line per
// response, with its status and body. The last line is "cut off" if the
// connection closes before the response is complete, regardless of how much of
// it arrived.
func readResponses(c *net.TCPConn, method string) (lines []string) {
	r := bufio.NewReader(c)
	for {
		// A closed socket also fails the read.
		_ = c.SetReadDeadline(time.Now().Add(readIdleTimeout))
		resp, err := http.ReadResponse(r, &http.Request{Method: method})
		var body []byte
		if err == nil {
			body, err = io.ReadAll(resp.Body)
			_ = resp.Body.Close() // the body has been read
		}
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return append(lines, "open")
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET):
			return append(lines, "cut off")
		case err != nil:
			return append(lines, err.Error())
		}
		line := resp.Status[:3]
		for _, name := range []string{"Content-Length", "X-Seen"} {
			v := resp.Header.Values(name)
			if len(v) > 0 &&
				(name != "Content-Length" || method == http.MethodHead || resp.StatusCode == http.StatusNotModified) {
				line += fmt.Sprintf(" %s: %s", strings.ToLower(name), strings.Join(v, "|"))
			}
		}
		lines = append(lines, fmt.Sprintf("%s %q", line, body))
		if resp.StatusCode >= http.StatusOK || resp.StatusCode == http.StatusSwitchingProtocols {
			return lines
		}
	}
}
