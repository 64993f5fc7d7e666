package h1

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestParserFixtures runs the cases in testdata/*.txt. Each section is a case,
// and consists of a description, options ("with ..."), the input, "----" and
// the expected result. In the input, "> ..." is a line with CRLF and ">> ..."
// is a line without it. Both may contain Go escapes.
//
// Each input is sent over a real socket, and must give the same result whether
// it is read all at once or byte by byte.
func TestParserFixtures(t *testing.T) {
	golden.RunArchives(t, "testdata/*.txt", runFixtureFile)
}

func runFixtureFile(t *testing.T, file golden.Archive) golden.Archive {
	read := readRequests
	if strings.Contains(t.Name(), "response") {
		read = readResponse
	}
	for i, s := range file.Sections {
		body, want, _ := strings.Cut(s.Text, "\n----\n")
		in, options := fixtureInput(t, body)
		got := read(t, in, options, 0)
		if slow := read(t, in, options, 1); removeErrorDetailsFromOutput(slow) != removeErrorDetailsFromOutput(got) {
			t.Errorf("%s: read byte by byte:\n%s\nwant the same as read at once:\n%s", s.Name, slow, got)
		}
		apart := read(t, in, readHeadersIncrementallyOption+options, 1)
		if removeErrorDetailsFromOutput(apart) != removeErrorDetailsFromOutput(got) {
			t.Errorf("%s: with headers read incrementally:\n%s\nwant the same as read at once:\n%s", s.Name, apart, got)
		}
		if strings.TrimRight(got, "\n") != strings.TrimRight(want, "\n") {
			file.Sections[i].Text = body + "\n----\n" + got + "\n"
		}
	}
	return file
}

// removeErrorDetailsFromOutput removes the reason from each rejection in out,
// because reading byte by byte may detect a different error first.
func removeErrorDetailsFromOutput(out string) string {
	lines := strings.Split(out, "\n")
	for i, l := range lines {
		if strings.HasPrefix(l, "refused ") {
			lines[i] = "refused"
		}
	}
	return strings.Join(lines, "\n")
}

func fixtureInput(t testing.TB, body string) (in []byte, options string) {
	for l := range strings.SplitSeq(body, "\n") {
		if w, ok := strings.CutPrefix(l, "with "); ok {
			options = w
			continue
		}
		l, ok := strings.CutPrefix(l, ">")
		if !ok {
			continue
		}
		l, part := strings.CutPrefix(l, ">")
		s, err := strconv.Unquote(`"` + strings.ReplaceAll(strings.TrimPrefix(l, " "), `"`, `\"`) + `"`)
		if err != nil {
			t.Fatalf("Unquote(%q) failed: %v", l, err)
		}
		if in = append(in, s...); !part {
			in = append(in, "\r\n"...)
		}
	}
	return in, options
}

func fixtureOptions(options string) (o Options) {
	o.AcceptHTTP10 = strings.Contains(options, "http10")
	return o
}

// readHeadersIncrementallyOption is a keyword that a test case in testdata can
// list among its options. With it, the test server collects the request headers
// step by step with [ServerConn.HeadersReady] and
// [ServerConn.ReadMoreHeaderBytes], instead of blocking in ReadHead.
const readHeadersIncrementallyOption = "gathered "

// awaitHeaders reads from c until the request headers are complete or reading
// stops. It uses [ServerConn.HeadersReady] and
// [ServerConn.ReadMoreHeaderBytes], which a server with thousands of
// connections uses to save memory while it waits.
func awaitHeaders(c *ServerConn) {
	for !c.HeadersReady() && c.ReadMoreHeaderBytes() { //nolint:revive // the condition does all the work
	}
}

// readRequests feeds the given raw HTTP/1 requests to a server connection,
// which responds to each with 200. It returns a text description of the parsed
// requests. The argument options holds the test case's options, and
// bytesPerRead limits the size of each read.
func readRequests(t *testing.T, in []byte, options string, bytesPerRead int) string {
	local, peer := newTCPPair(t)
	local.maxReadBytes = bytesPerRead
	go func() {
		_, _ = peer.Write(in)
		_ = peer.CloseWrite()
		_, _ = io.Copy(io.Discard, peer)
	}()
	c := newServerConn(local, fixtureOptions(options))
	defer c.Close()
	var out strings.Builder
	for {
		if strings.Contains(options, readHeadersIncrementallyOption) {
			awaitHeaders(c)
		}
		s, err := c.WaitForNextRequest()
		if err != nil {
			fmt.Fprintf(&out, "then %v\n", err)
			return out.String()
		}
		var h message.Head
		end, err := s.ReadHead(&h)
		if err != nil {
			describeError(&out, err)
		} else {
			fmt.Fprintf(&out, "%s %s for %s", h.Method, h.Path, h.Authority)
			if h.Scheme != "" {
				out.WriteString(" scheme " + h.Scheme)
			}
			if h.Upgrade != "" {
				out.WriteString(" upgrade to " + h.Upgrade)
			}
			describeMessage(&out, s, &h, end)
		}
		response := message.Head{Status: 200}
		if err = s.WriteHead(&response, true); err != nil {
			fmt.Fprintf(&out, "answer: %v\n", err)
		}
		if !c.FinishRequest() {
			out.WriteString("closed\n")
			return out.String()
		}
	}
}

// readResponse sends a request, parses the input as its raw response, and
// returns a description of that response. The string argument holds the test
// case's options, and the last argument is the number of bytes per read.
func readResponse(t *testing.T, in []byte, options string, bytesPerRead int) string {
	local, peer := newTCPPair(t)
	local.maxReadBytes = bytesPerRead
	c := NewClientConn(local, fixtureOptions(options))
	defer func() { _ = local.Close() }()
	s := c.NewStream()
	req := message.Head{Method: "GET", Path: "/", Authority: "a"}
	m := strings.Fields(strings.TrimPrefix(options, readHeadersIncrementallyOption))
	if len(m) > 0 && m[0] == strings.ToUpper(m[0]) {
		req.Method = m[0]
	}
	if _, p, ok := strings.Cut(options, "upgrade "); ok {
		req.Upgrade = p
	}
	testutil.NoError(t, s.WriteHead(&req, req.Method != "CONNECT" && req.Upgrade == ""))
	if _, err := peer.Read(make([]byte, 1000)); err != nil {
		t.Fatal(err)
	}
	if _, err := peer.Write(in); err != nil {
		t.Fatal(err)
	}
	_ = peer.CloseWrite()
	var out strings.Builder
	for {
		var h message.Head
		end, err := s.ReadHead(&h)
		if err != nil {
			describeError(&out, err)
			break
		}
		fmt.Fprintf(&out, "%d", h.Status)
		if h.Upgrade != "" {
			out.WriteString(" upgrade to " + h.Upgrade)
		}
		if h.IsInformational() {
			describeFields(&out, &h)
			continue
		}
		describeMessage(&out, s, &h, end)
		break
	}
	cs := s.(*ClientConn)
	again := cs.keepAlive && cs.isComplete() && cs.reader.buf == nil
	if again {
		n, err := local.TCPConn.Read(make([]byte, 1)) // like Readable, but ignoring EOF
		again = n == 0 && err == io.EOF
	}
	fmt.Fprintf(&out, "complete %v, the connection may be used again %v\n", cs.reader.isMessageFullyRead.Load(), again)
	return out.String()
}

func describeFields(out *strings.Builder, h *message.Head) {
	out.WriteString("\n")
	for _, f := range h.Fields.All() {
		fmt.Fprintf(out, "  %s: %q\n", f.Name, f.Value)
	}
}

func describeMessage(out *strings.Builder, s message.Stream, h *message.Head, end bool) {
	if end {
		out.WriteString(" end")
	}
	describeFields(out, h)
	if end {
		return
	}
	body, err := io.ReadAll(withBufferedLenAssertions(s))
	fmt.Fprintf(out, "  body %q\n", body)
	if err != nil {
		describeError(out, err)
	}
	if tr := s.Trailer(); tr != nil {
		for _, f := range tr.All() {
			fmt.Fprintf(out, "  trailer %s: %q\n", f.Name, f.Value)
		}
	}
}

func describeError(out *strings.Builder, err error) {
	if m := message.AsMalformed(err); m != nil {
		fmt.Fprintf(out, "refused %d %s: %s\n", m.Status, m.Details, m.Reason)
	} else if r, ok := errors.AsType[*message.ResetError](err); ok {
		fmt.Fprintf(out, "lost: %v\n", r.Cause)
	} else {
		fmt.Fprintf(out, "%v\n", err)
	}
}

type streamVerifyingBufferedLen struct{ message.Stream }

// Read reads from the wrapped stream and checks that the stream's Buffered
// method predicted the result. It returns an error if fewer bytes were
// available than Buffered reported, or if Buffered wrongly reported the end of
// the body.
func (l streamVerifyingBufferedLen) Read(p []byte) (int, error) {
	want, complete := l.Buffered()
	n, err := l.Stream.Read(p)
	if (want > 0 && n == 0) || (n > 0 && want > 0 && n < want && n < len(p)) {
		return n, fmt.Errorf("Buffered said %d, Read gave %d of %d", want, n, len(p))
	}
	if complete && want == 0 && err == nil {
		return n, errors.New("Buffered said complete")
	}
	return n, err
}

func withBufferedLenAssertions(s message.Stream) io.Reader { return streamVerifyingBufferedLen{s} }
