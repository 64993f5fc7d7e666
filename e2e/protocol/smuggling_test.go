package protocol

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// A rawHTTPCase is a test case that consists of raw bytes to send and the
// outcome that is expected from gowaypoint and from Envoy.
type rawHTTPCase struct {
	title       string
	sourceText  string // the verbatim lines before "----", each after a newline
	bytesToSend []byte
	// wantWaypointResults and wantEnvoyResults are the expected results for
	// each proxy, one per line: first the requests that the pod received, then
	// the responses.
	wantWaypointResults, wantEnvoyResults []string
}

// A caseFile is a file of wire-level test cases. It has an introduction
// followed by one section per case. A section consists of "-- title --", an
// explanation, input lines that begin with ">", a "----" separator, and result
// lines that begin with "ours: " or "envoy: ".
type caseFile struct {
	path string
	// encodeCaseToWireBytes converts the ">" lines of a case into the bytes to
	// send. The path argument is the unique path of the case, "/case-N/".
	encodeCaseToWireBytes func(t *testing.T, source, path string) []byte
	// sendBytesAndSummarizeResponses sends b on c and returns the result lines
	// for the responses.
	sendBytesAndSummarizeResponses func(c *net.TCPConn, b []byte) []string
	minCaseCount                   int // a file with fewer cases fails the test
}

// smugglingCases holds raw HTTP/1.1 requests. An input line that starts with ">
// " is sent with CRLF, and one that starts with ">> " is sent without. Both may
// contain Go escapes, and "@" is replaced by the path of the case.
var smugglingCases = caseFile{"testdata/smuggling.txt", encodeHTTP1Case, roundTripHTTP1, 60}

func (f *caseFile) readCases(t *testing.T) (intro string, cases []*rawHTTPCase) {
	t.Helper()
	file := golden.Read(t, f.path)
	for i, s := range file.Sections {
		source, results, _ := strings.Cut("\n"+s.Text, "\n----\n")
		c := &rawHTTPCase{title: s.Name, sourceText: source}
		c.bytesToSend = f.encodeCaseToWireBytes(t, source, requestPathForCase(i))
		for l := range strings.SplitSeq(results, "\n") {
			if rest, ok := strings.CutPrefix(l, "ours: "); ok {
				c.wantWaypointResults = append(c.wantWaypointResults, rest)
			} else if rest, ok := strings.CutPrefix(l, "envoy: "); ok {
				c.wantEnvoyResults = append(c.wantEnvoyResults, rest)
			}
		}
		cases = append(cases, c)
	}
	if len(cases) < f.minCaseCount {
		t.Fatalf("%s has %d cases, want at least %v", f.path, len(cases), f.minCaseCount)
	}
	return file.Description, cases
}

func requestPathForCase(i int) string { return fmt.Sprintf("/case-%d/", i) }

func encodeHTTP1Case(t *testing.T, source, path string) (b []byte) {
	t.Helper()
	for l := range strings.SplitSeq(source, "\n") {
		l, ok := strings.CutPrefix(l, ">")
		if !ok {
			continue
		}
		l, part := strings.CutPrefix(l, ">")
		l = strings.NewReplacer(`"`, `\"`, "@", path).Replace(strings.TrimPrefix(l, " "))
		s, err := strconv.Unquote(`"` + l + `"`)
		testutil.NoError(t, err)
		if b = append(b, s...); !part {
			b = append(b, "\r\n"...)
		}
	}
	return b
}

func (f *caseFile) writeCases(t *testing.T, intro string, cases []*rawHTTPCase) {
	t.Helper()
	var b strings.Builder
	b.WriteString(strings.TrimSuffix(intro, "\n"))
	for _, c := range cases {
		fmt.Fprintf(&b, "\n-- %s --%s\n----\n", c.title, c.sourceText)
		for _, l := range c.wantWaypointResults {
			fmt.Fprintf(&b, "ours: %s\n", l)
		}
		for _, l := range c.wantEnvoyResults {
			fmt.Fprintf(&b, "envoy: %s\n", l)
		}
	}
	testutil.WriteFile(t, f.path, b.String())
}

// TestRequestSmugglingIsPrevented verifies that each request smuggling attempt
// is either rejected or forwarded to the pod in an unambiguous form.
func TestRequestSmugglingIsPrevented(t *testing.T) { smugglingCases.runAgainstWaypoint(t) }

func (f *caseFile) runAgainstWaypoint(t *testing.T) {
	t.Helper()
	f.parallelUnlessUpdatingGoldens(t)
	intro, cases := f.readCases(t)
	r := &recordingBackend{}
	e := startProxyAndPod(t, waypointUnderTest(t), r.serve)
	for i, got := range sendCases(t, e, r, cases, f.sendBytesAndSummarizeResponses) {
		c := cases[i]
		if golden.Updating() {
			c.wantWaypointResults = got
		} else if strings.Join(got, "\n") != strings.Join(c.wantWaypointResults, "\n") {
			t.Errorf("%s: got\n%s\nwant\n%s",
				c.title, strings.Join(got, "\n"), strings.Join(c.wantWaypointResults, "\n"))
		}
	}
	for _, problem := range r.findAmbiguouslyFramedRequests() {
		t.Errorf("ambiguously framed request: %v", problem)
	}
	if golden.Updating() {
		f.writeCases(t, intro, cases)
	}
}

// parallelUnlessUpdatingGoldens marks t as parallel, because these tests mostly
// wait. With -update the tests run sequentially, because they write the same
// files.
func (f *caseFile) parallelUnlessUpdatingGoldens(t *testing.T) {
	if !golden.Updating() {
		t.Parallel()
	}
}

// sendCases sends the test cases concurrently and describes the outcome of each
// as lines of text. The lines list the requests that the pod received, followed
// by the responses that the client received.
func sendCases(
	t *testing.T, e *proxyTestEnv, r *recordingBackend, cases []*rawHTTPCase,
	roundTrip func(*net.TCPConn, []byte) []string,
) [][]string {
	t.Helper()
	h := e.dialHBONE()
	responses := make([][]string, len(cases))
	slots := make(chan struct{}, 40)
	var all sync.WaitGroup
	for i, c := range cases {
		all.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			far, err := e.openTunnelSocket(h)
			if err != nil {
				responses[i] = []string{"no tunnel: " + err.Error()}
				return
			}
			defer func() { _ = far.Close() }() // closes the tunnel
			responses[i] = roundTrip(far, c.bytesToSend)
		})
	}
	all.Wait()
	testutil.WaitFor(t, "the pod to record the truncated requests", func() bool { return r.numRequestsBeingRead.Load() == 0 })
	out := make([][]string, len(cases))
	for i := range cases {
		out[i] = append(r.requestSummariesForPath(requestPathForCase(i)), responses[i]...)
	}
	for _, stray := range r.unexpectedRequests() {
		t.Errorf("the pod received an unexpected request: %s", stray)
	}
	return out
}

// readIdleTimeout is how long a read must block before the test concludes that
// the proxy is waiting for more input. On a busy machine, a response may take
// more than a second.
const readIdleTimeout = 3 * time.Second

// roundTripHTTP1 sends b and returns one line per response, followed by a line
// for the state of the connection. The client never half-closes first, because
// Envoy would treat that as a full close.
func roundTripHTTP1(c *net.TCPConn, b []byte) (lines []string) {
	if _, err := c.Write(b); err != nil {
		return []string{"write: " + err.Error()}
	}
	r := bufio.NewReader(c)
	for {
		// A closed socket also fails the read.
		_ = c.SetReadDeadline(time.Now().Add(readIdleTimeout))
		// ReadResponse does not distinguish EOF before a response from EOF
		// within one.
		_, err := r.Peek(1)
		var resp *http.Response
		if err == nil {
			resp, err = http.ReadResponse(r, nil)
		}
		if err != nil {
			switch {
			case errors.Is(err, os.ErrDeadlineExceeded):
				return append(lines, "open")
			case errors.Is(err, io.EOF), strings.Contains(err.Error(), "reset by peer"):
				return append(lines, "closed")
			}
			return append(lines, "invalid response: "+err.Error())
		}
		_, err = io.Copy(io.Discard, resp.Body)
		_ = resp.Body.Close() // the body has been read
		line := strconv.Itoa(resp.StatusCode)
		if err != nil {
			line += " cut off"
		}
		lines = append(lines, line)
		if resp.StatusCode == http.StatusSwitchingProtocols {
			return append(lines, "upgraded")
		}
	}
}

// A recordingBackend is a pod application that records the exact bytes of each
// request and responds with 200.
type recordingBackend struct {
	// numRequestsBeingRead counts the requests that have begun to arrive and
	// are not yet in requests.
	numRequestsBeingRead atomic.Int64

	mu       sync.Mutex
	requests []receivedRequest
}

type receivedRequest struct {
	wireBytes []byte // headers and body as sent on the wire
	summary   string // the result line for the case file
	path      string
	// bodyTruncated is true if the connection closed within the body, so that
	// the pod does not treat the message as a request. Whether a proxy has
	// already forwarded the headers when it finds an invalid body is a race, so
	// truncated requests are omitted from the case file.
	bodyTruncated bool
}

func (r *recordingBackend) serve(c net.Conn) {
	defer func() { _ = c.Close() }()
	wire := &recordingReader{r: c}
	buffered := bufio.NewReader(wire)
	for {
		from := wire.bytesConsumed(buffered)
		if _, err := buffered.Peek(1); err != nil {
			return
		}
		r.numRequestsBeingRead.Add(1)
		req, err := http.ReadRequest(buffered)
		if err != nil {
			left := wire.recorded[from:]
			line, _, _ := strings.Cut(string(left), "\r\n")
			r.recordRequest(receivedRequest{
				wireBytes: left,
				summary:   fmt.Sprintf("%s, not a request: %v", line, err),
				path:      line,
			})
			// Without a response, the proxy would retry.
			_, _ = io.WriteString(c, "HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
			return
		}
		body, err := io.ReadAll(req.Body)
		raw := wire.recorded[from:wire.bytesConsumed(buffered)]
		text := fmt.Sprintf("%s %s for %s, body %q", req.Method, req.RequestURI, req.Host, body)
		cut := err != nil
		for _, name := range []string{"Connection", "Expect", "Upgrade", "Te", "Trailer", "X-Seen"} {
			if v := req.Header.Values(name); len(v) > 0 {
				text += fmt.Sprintf(", %s %q", strings.ToLower(name), strings.Join(v, "|"))
			}
		}
		r.recordRequest(receivedRequest{wireBytes: raw, summary: text, path: req.RequestURI, bodyTruncated: cut})
		if cut {
			return
		}
		if _, err := io.WriteString(c, "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"); err != nil {
			return // the proxy disconnected
		}
	}
}

func (r *recordingBackend) recordRequest(x receivedRequest) {
	r.mu.Lock()
	r.requests = append(r.requests, x)
	r.mu.Unlock()
	r.numRequestsBeingRead.Add(-1)
}

var casePathPattern = regexp.MustCompile(`/case-[0-9]+/`)

// requestSummariesForPath returns a one-line summary of each complete request
// that the pod received with a URL path that contains the given string.
func (r *recordingBackend) requestSummariesForPath(path string) (lines []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range r.requests {
		if strings.Contains(x.path, path) && !x.bodyTruncated {
			lines = append(lines, strings.ReplaceAll(x.summary, path, "@"))
		}
	}
	return lines
}

func (r *recordingBackend) unexpectedRequests() (lines []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range r.requests {
		if !casePathPattern.MatchString(x.path) {
			lines = append(lines, x.summary)
		}
	}
	return lines
}

// A recordingReader records all bytes that are read through it.
type recordingReader struct {
	r        io.Reader
	recorded []byte
}

func (r *recordingReader) Read(p []byte) (int, error) {
	n, err := r.r.Read(p)
	r.recorded = append(r.recorded, p[:n]...)
	return n, err
}

// bytesConsumed returns the current read offset in the recorded stream. It is
// the number of bytes read from r, minus the bytes that are still unread in
// buffered. The bufio.Reader buffered must read from r.
func (r *recordingReader) bytesConsumed(buffered *bufio.Reader) int {
	return len(r.recorded) - buffered.Buffered()
}

// findAmbiguouslyFramedRequests describes each received request that another
// server might parse differently. It is not enough that net/http parsed a
// request: its bytes must allow only one interpretation.
func (r *recordingBackend) findAmbiguouslyFramedRequests() (problems []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range r.requests {
		if reason := findRequestFramingAmbiguity(x.wireBytes); reason != "" {
			problems = append(problems, fmt.Sprintf("%s: the pod got %q", reason, x.wireBytes))
		}
	}
	return problems
}

var (
	requestLinePattern = regexp.MustCompile(`^[A-Z]+ [!-~]+ HTTP/1\.1$`)
	headerLinePattern  = regexp.MustCompile("^[!#$%&'*+.^_`|~0-9A-Za-z-]+: ?[!-~\\x80-\\xff]?[\\t -~\\x80-\\xff]*$")
	decimalPattern     = regexp.MustCompile(`^(0|[1-9][0-9]{0,17})$`)
	chunkSizePattern   = regexp.MustCompile(`^[0-9a-fA-F]{1,8}$`)
)

// findRequestFramingAmbiguity describes how the raw request violates the
// strictest reading of RFC 9112. It returns "" if there is no violation.
func findRequestFramingAmbiguity(raw []byte) string {
	head, body, ok := strings.Cut(string(raw), "\r\n\r\n")
	if !ok {
		return "a head without an end"
	}
	lines := strings.Split(head, "\r\n")
	if !requestLinePattern.MatchString(lines[0]) {
		return "the request line"
	}
	values := map[string][]string{}
	for _, l := range lines[1:] {
		if !headerLinePattern.MatchString(l) {
			return "the field line " + strconv.Quote(l)
		}
		name, value, _ := strings.Cut(l, ":")
		name = strings.ToLower(name)
		values[name] = append(values[name], strings.TrimSpace(value))
	}
	length, coding := values["content-length"], values["transfer-encoding"]
	switch {
	case len(values["host"]) != 1:
		return "not one Host"
	case len(length) > 0 && len(coding) > 0, len(length) > 1, len(coding) > 1:
		return "two framings"
	case len(coding) == 1:
		if coding[0] != "chunked" {
			return "a transfer coding other than chunked"
		}
		return findChunkedFramingAmbiguity(body)
	case len(length) == 1:
		if !decimalPattern.MatchString(length[0]) {
			return "the content length"
		}
		if n, err := strconv.Atoi(length[0]); err != nil || len(body) > n {
			return "more body than content length"
		}
	case body != "":
		return "a body without a length"
	}
	return ""
}

// findChunkedFramingAmbiguity describes how the chunked body violates the
// strictest reading of RFC 9112, or returns "" if it does not. It allows a
// truncated body, because the connection was closed in that case and a server
// must not treat the body as complete.
func findChunkedFramingAmbiguity(body string) string {
	for body != "" {
		line, rest, ok := strings.Cut(body, "\r\n")
		if !ok {
			return ""
		}
		if !chunkSizePattern.MatchString(line) {
			return "the chunk size " + strconv.Quote(line)
		}
		n, err := strconv.ParseInt(line, 16, 64)
		if err != nil {
			return err.Error()
		}
		if n == 0 {
			if rest != "\r\n" && rest != "" && !strings.HasSuffix(rest, "\r\n\r\n") {
				return "bytes after the last chunk"
			}
			return ""
		}
		if int64(len(rest)) < n+2 {
			return ""
		}
		if rest[n:n+2] != "\r\n" {
			return "a chunk without an end"
		}
		body = rest[n+2:]
	}
	return ""
}
