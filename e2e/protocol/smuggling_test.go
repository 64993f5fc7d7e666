package protocol

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

var update = flag.Bool("update", false,
	"rewrite our column of the files in testdata; with build tag envoy, Envoy's too")

// smuggling is one case of a file.
type wireCase struct {
	title  string
	source string // the lines up to "----", as they are
	sent   []byte
	// What came of it, one line each: what the pod got, then the answers.
	wantWaypoint, wantEnvoy []string
}

// table is a file of cases: prose, then sections: "## title", explanation, lines that begin with ">", "----", and lines "ours: …" and
// "envoy: …".
type caseFile struct {
	path string
	// encode makes the bytes that are sent of the lines with ">"; path is the case's own, "/case-N/".
	encode func(t *testing.T, source, path string) []byte
	// converse sends them and tells what comes back.
	roundTrip func(c *net.TCPConn, b []byte) []string
	minCases  int // cases
}

// http1 has bytes of HTTP/1.1 ("> " is a line with CRLF, ">> " one without; both with Go escapes; "@" is the case's path).
var smugglingCases = caseFile{"testdata/smuggling.txt", encodeHTTP1Case, roundTripHTTP1, 60}

func (x *caseFile) read(t *testing.T) (intro string, cases []*wireCase) {
	t.Helper()
	raw, err := os.ReadFile(x.path)
	testutil.NoError(t, err)
	parts := strings.Split(string(raw), "\n## ")
	for i, part := range parts[1:] {
		source, results, _ := strings.Cut(part, "\n----\n")
		c := &wireCase{source: source}
		c.title, _, _ = strings.Cut(source, "\n")
		c.sent = x.encode(t, source, casePath(i))
		for l := range strings.SplitSeq(results, "\n") {
			if rest, ok := strings.CutPrefix(l, "ours: "); ok {
				c.wantWaypoint = append(c.wantWaypoint, rest)
			} else if rest, ok := strings.CutPrefix(l, "envoy: "); ok {
				c.wantEnvoy = append(c.wantEnvoy, rest)
			}
		}
		cases = append(cases, c)
	}
	if len(cases) < x.minCases {
		t.Fatalf("%s: only %d cases", x.path, len(cases))
	}
	return parts[0], cases
}

func casePath(i int) string { return fmt.Sprintf("/case-%d/", i) }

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

func (x *caseFile) write(t *testing.T, intro string, cases []*wireCase) {
	t.Helper()
	var b strings.Builder
	b.WriteString(intro)
	for _, c := range cases {
		fmt.Fprintf(&b, "\n## %s\n----\n", c.source)
		for _, l := range c.wantWaypoint {
			fmt.Fprintf(&b, "ours: %s\n", l)
		}
		for _, l := range c.wantEnvoy {
			fmt.Fprintf(&b, "envoy: %s\n", l)
		}
	}
	testutil.NoError(t, os.WriteFile(x.path, []byte(b.String()), 0o600))
}

// Each case is refused, or the pod gets what can be read in one way only.
func TestSmuggling(t *testing.T) { smugglingCases.runAgainstWaypoint(t, "127.11.23") }

func (x *caseFile) runAgainstWaypoint(t *testing.T, network string) {
	t.Helper()
	x.parallelUnlessUpdating(t)
	intro, cases := x.read(t)
	r := &recordingApp{}
	n := startEnv(t, waypointSubject(t), network, r.serve)
	for i, got := range sendCases(t, n, r, cases, x.roundTrip) {
		c := cases[i]
		if *update {
			c.wantWaypoint = got
		} else if strings.Join(got, "\n") != strings.Join(c.wantWaypoint, "\n") {
			t.Errorf("%s:\n%s\nthe file has\n%s", c.title, strings.Join(got, "\n"), strings.Join(c.wantWaypoint, "\n"))
		}
	}
	for _, problem := range r.ambiguities() {
		t.Error(problem)
	}
	if *update {
		x.write(t, intro, cases)
	}
}

// beside lets the tables run at the same time: they wait more than they do. With -update they write the same files.
func (x *caseFile) parallelUnlessUpdating(t *testing.T) {
	if !*update {
		t.Parallel()
	}
}

// smuggle sends the cases, many at a time, and tells what came of each.
func sendCases(
	t *testing.T, n *testEnv, r *recordingApp, cases []*wireCase, roundTrip func(*net.TCPConn, []byte) []string,
) [][]string {
	t.Helper()
	h := n.dialHBONE()
	responses := make([][]string, len(cases))
	slots := make(chan struct{}, 40)
	var all sync.WaitGroup
	for i, c := range cases {
		all.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			far, err := n.openTunnelSocket(h)
			if err != nil {
				responses[i] = []string{"no tunnel: " + err.Error()}
				return
			}
			defer func() { _ = far.Close() }() // ends the tunnel
			responses[i] = roundTrip(far, c.sent)
		})
	}
	all.Wait()
	time.Sleep(50 * time.Millisecond) // the last bodies have been cut off by now
	out := make([][]string, len(cases))
	for i := range cases {
		out[i] = append(r.summariesFor(casePath(i)), responses[i]...)
	}
	for _, stray := range r.strayRequests() {
		t.Errorf("the pod got a request of no case: %s", stray)
	}
	return out
}

// quiet is how long nothing comes when a proxy waits for more. On a busy machine an answer may take more than a second.
const readIdleTimeout = 3 * time.Second

// converse sends everything and returns the answers and whether the connection was closed. The client never closes its side
// first: Envoy would take that for the end of everything.
func roundTripHTTP1(c *net.TCPConn, b []byte) (lines []string) {
	if _, err := c.Write(b); err != nil {
		return []string{"write: " + err.Error()}
	}
	r := bufio.NewReader(c)
	for {
		_ = c.SetReadDeadline(time.Now().Add(readIdleTimeout)) // fails on a closed socket only, and Read then tells
		_, err := r.Peek(1)                                    // ReadResponse does not tell an end before an answer from one within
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
			return append(lines, "not an answer: "+err.Error())
		}
		_, err = io.Copy(io.Discard, resp.Body)
		_ = resp.Body.Close() // read to its end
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

// recorder is the pod's application: it keeps the exact bytes that it gets and answers each request with 200.
type recordingApp struct {
	mu       sync.Mutex
	requests []receivedRequest
}

type receivedRequest struct {
	raw     []byte // head and body as they were on the wire
	summary string // for the file
	path    string
	// cut: the connection ended within the body, so the pod does not take it for a request. Whether a proxy has sent a head on when
	// it finds that the body is bad depends on who is faster, so these are not in the file.
	truncated bool
}

func (r *recordingApp) serve(c net.Conn) {
	defer func() { _ = c.Close() }()
	wire := &recordingReader{r: c}
	in := bufio.NewReader(wire)
	for {
		from := wire.consumed(in)
		req, err := http.ReadRequest(in)
		if err != nil {
			if left := wire.recorded[from:]; len(left) > 0 {
				line, _, _ := strings.Cut(string(left), "\r\n")
				r.add(receivedRequest{raw: left, summary: fmt.Sprintf("%s, not a request: %v", line, err), path: line})
				_, _ = io.WriteString(c, "HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nconnection: close\r\n\r\n") // else it is sent again
			}
			return
		}
		body, err := io.ReadAll(req.Body)
		raw := wire.recorded[from:wire.consumed(in)]
		text := fmt.Sprintf("%s %s for %s, body %q", req.Method, req.RequestURI, req.Host, body)
		cut := err != nil
		for _, name := range []string{"Expect", "Upgrade", "Te", "Trailer", "X-Seen"} {
			if v := req.Header.Values(name); len(v) > 0 {
				text += fmt.Sprintf(", %s %q", strings.ToLower(name), strings.Join(v, "|"))
			}
		}
		r.add(receivedRequest{raw: raw, summary: text, path: req.RequestURI, truncated: cut})
		if cut {
			return
		}
		if _, err := io.WriteString(c, "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"); err != nil {
			return // the proxy has gone
		}
	}
}

func (r *recordingApp) add(x receivedRequest) {
	r.mu.Lock()
	r.requests = append(r.requests, x)
	r.mu.Unlock()
}

var casePathPattern = regexp.MustCompile(`/case-[0-9]+/`)

// of lists what came of one case, by the path in it.
func (r *recordingApp) summariesFor(path string) (lines []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range r.requests {
		if strings.Contains(x.path, path) && !x.truncated {
			lines = append(lines, strings.ReplaceAll(x.summary, path, "@"))
		}
	}
	return lines
}

func (r *recordingApp) strayRequests() (lines []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range r.requests {
		if !casePathPattern.MatchString(x.path) {
			lines = append(lines, x.summary)
		}
	}
	return lines
}

// tap keeps what is read through it.
type recordingReader struct {
	r        io.Reader
	recorded []byte
}

func (t *recordingReader) Read(p []byte) (int, error) {
	n, err := t.r.Read(p)
	t.recorded = append(t.recorded, p[:n]...)
	return n, err
}

// consumed is how much has been taken out of in.
func (t *recordingReader) consumed(in *bufio.Reader) int { return len(t.recorded) - in.Buffered() }

// ambiguous tells which of the messages that the pod got another server might read in another way. net/http has read them in
// one; the bytes have to be so plain that there is no other.
func (r *recordingApp) ambiguities() (problems []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range r.requests {
		if reason := findAmbiguity(x.raw); reason != "" {
			problems = append(problems, fmt.Sprintf("%s: the pod got %q", reason, x.raw))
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

// doubt returns what of RFC 9112 a request breaks, "" for nothing, by the strictest reading.
func findAmbiguity(raw []byte) string {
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
		return findChunkAmbiguity(body)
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

// doubtChunks allows a body that ends too early: the connection was closed then, and a server must not take it for whole.
func findChunkAmbiguity(body string) string {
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
