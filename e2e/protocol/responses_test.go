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
)

// answers has what a pod answers to "GET @", or to another method that a line "< METHOD" names. The pod keeps its connection, unless a line
// ">." closes it. Afterwards another client asks for something else: it has to get its own answer.
var responseCases = caseFile{path: "testdata/answers.txt", minCases: 40,
	encode: func(t *testing.T, prose, path string) []byte {
		return encodeHTTP1Case(t, strings.ReplaceAll(prose, closeMarker, ""), path)
	}}

const closeMarker = "\n>."

// A pod's answer reaches the client whole and as what it is, or the client sees that it has none; and what a pod says too much is for
// nobody, least of all for the next client.
func TestUpstreamResponseFraming(t *testing.T) {
	responseCases.runResponseCases(t, waypointSubject(t), "127.11.50",
		func(c *wireCase) *[]string { return &c.wantWaypoint })
}

func (x *caseFile) runResponseCases(
	t *testing.T, s proxyproc.Subject, network string, column func(*wireCase) *[]string,
) {
	t.Helper()
	intro, cases := x.read(t)
	n := startEnv(t, s, network, func(c net.Conn) { serveResponseCases(c, cases) })
	h := n.dialHBONE()
	for i, c := range cases {
		var got []string
		for _, path := range []string{casePath(i), "/next"} {
			far, err := n.openTunnelSocket(h)
			testutil.NoError(t, err)
			method := http.MethodGet
			if _, named, ok := strings.Cut(c.source, "\n< "); ok && path != "/next" {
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
			_ = far.Close()                  // ends the tunnel
			time.Sleep(5 * time.Millisecond) // what the pod has said too much arrives
		}
		if last := got[len(got)-1]; !strings.HasPrefix(last, `next: 200 "next`) {
			t.Errorf("%s: the next client gets %s", c.title, last)
		}
		if column := column(c); *update {
			*column = got
		} else if !slices.Equal(got, *column) {
			t.Errorf("%s:\n%s\nthe file has\n%s", c.title, strings.Join(got, "\n"), strings.Join(*column, "\n"))
		}
	}
	if *update {
		x.write(t, intro, cases)
	}
}

// answer is the pod's side of one connection.
func serveResponseCases(c net.Conn, cases []*wireCase) {
	defer func() { _ = c.Close() }()
	r := bufio.NewReader(c)
	for kept := ""; ; kept = ", on a kept connection" {
		req, err := http.ReadRequest(r)
		if err != nil {
			return // the proxy has closed it
		}
		var i int
		if _, err := fmt.Sscanf(req.URL.Path, "/case-%d/", &i); err != nil {
			_, _ = fmt.Fprintf(c, "HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\nnext%s", len("next"+kept), kept) // who has gone needs no answer
			continue
		}
		_, _ = c.Write(cases[i].sent) // as above
		if strings.Contains(cases[i].source, closeMarker) {
			return
		}
	}
}

// heard lists the answers that come, each with its body; "cut off": the connection ends before the last one is whole, however much of it has come.
func readResponses(c *net.TCPConn, method string) (lines []string) {
	r := bufio.NewReader(c)
	for {
		_ = c.SetReadDeadline(time.Now().Add(readIdleTimeout)) // fails on a closed socket only, and Read then tells
		resp, err := http.ReadResponse(r, &http.Request{Method: method})
		var body []byte
		if err == nil {
			body, err = io.ReadAll(resp.Body)
			_ = resp.Body.Close() // read to its end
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
			if v := resp.Header.Values(name); len(v) > 0 &&
				(name != "Content-Length" || method == http.MethodHead || resp.StatusCode == http.StatusNotModified) {
				line += fmt.Sprintf(" %s: %s", strings.ToLower(name), strings.Join(v, "|"))
			}
		}
		if lines = append(lines, fmt.Sprintf("%s %q", line, body)); resp.StatusCode >= http.StatusOK ||
			resp.StatusCode == http.StatusSwitchingProtocols {
			return lines
		}
	}
}
