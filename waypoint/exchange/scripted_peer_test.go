package exchange

import (
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A scriptedPeer is a simulated client or endpoint in a test script. It sends
// the data that the script specifies, and records the data that it receives.
type scriptedPeer struct {
	name      string
	startTime time.Time             // start of the script
	tunnel    message.TransportConn // carries HTTP/1.1 or the HTTP/2 connection
	stream    *h2.Stream            // nil for HTTP/1.1

	sendsChunkedBody bool // the outgoing body is chunked

	mu             sync.Mutex
	receivedEvents []receivedStreamEvent
	resetEvent     *receivedStreamEvent
}

// A receivedStreamEvent is data, headers or a reset that a scriptedPeer has
// received.
type receivedStreamEvent struct {
	sinceStart time.Duration
	text       string
	isData     bool
}

// elapsedTruncatedTo100ms returns the time elapsed since the given start time,
// truncated to 100 ms to hide the random retry backoff.
func elapsedTruncatedTo100ms(began time.Time) time.Duration {
	return time.Since(began).Truncate(100 * time.Millisecond)
}

func (p *scriptedPeer) recordEvent(text string, bytes bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	at := elapsedTruncatedTo100ms(p.startTime)
	n := len(p.receivedEvents)
	if n > 0 && bytes && p.receivedEvents[n-1].isData && p.receivedEvents[n-1].sinceStart == at {
		p.receivedEvents[n-1].text += text // chunk boundaries are nondeterministic
		return
	}
	p.receivedEvents = append(p.receivedEvents, receivedStreamEvent{at, text, bytes})
}

func (p *scriptedPeer) recordReset(resetErr *message.ResetError) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resetEvent = &receivedStreamEvent{
		sinceStart: elapsedTruncatedTo100ms(p.startTime),
		text:       "reset " + http2.ErrCode(resetErr.Code).String(),
	}
	if resetErr.ConnLost {
		p.resetEvent.text = "connection lost"
	}
}

// commonHeadersPattern matches the headers that every message has, which are
// omitted from the output.
var commonHeadersPattern = regexp.MustCompile(
	`date: [^\r]*\r\n|x-forwarded-proto: http\r\n| date:\w+, [^G]*GMT| x-forwarded-proto:http\b`)

// takeEvents returns the events that p has recorded since the last call.
func (p *scriptedPeer) takeEvents() (events []receivedStreamEvent) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.receivedEvents {
		if p.resetEvent != nil && p.resetEvent.sinceStart == e.sinceStart && p.resetEvent.text != "reset NO_ERROR" {
			continue // a reset may or may not overtake it
		}
		if e.isData {
			e.text = abbreviateRepeatedChars(e.text) // first, because the pattern is slow on large bodies
		}
		e.text = commonHeadersPattern.ReplaceAllString(e.text, "")
		if e.isData {
			e.text = strconv.Quote(strings.ReplaceAll(e.text, "\r\n", "|"))
		}
		events = append(events, e)
	}
	if p.resetEvent != nil {
		events = append(events, *p.resetEvent)
	}
	p.receivedEvents = nil
	p.resetEvent = nil
	return events
}

// abbreviateRepeatedChars abbreviates each long run of one character in s, as
// in "x*70000".
func abbreviateRepeatedChars(s string) string {
	var out strings.Builder
	for s != "" {
		n := len(s) - len(strings.TrimLeft(s, s[:1]))
		out.WriteString(abbreviateTrailingRepeat(s[:n]))
		s = s[n:]
	}
	return out.String()
}

// recordBody records the bytes from a reader until it fails. It reports whether
// the reader ended with io.EOF.
func (p *scriptedPeer) recordBody(from io.Reader) bool {
	for buf := make([]byte, 16<<10); ; {
		n, err := from.Read(buf)
		if n > 0 {
			p.recordEvent(string(buf[:n]), true)
		}
		if err != nil {
			return err == io.EOF
		}
	}
}

func (p *scriptedPeer) receiveHTTP1() {
	p.tunnel.OnReset(p.recordReset)
	if p.recordBody(p.tunnel) {
		p.recordEvent("EOF", false)
	}
}

func (p *scriptedPeer) receiveHTTP2() {
	p.stream.OnReset(p.recordReset)
	for h := (message.Head{Status: 100}); h.IsInformational(); {
		end, err := p.stream.ReadHead(&h)
		if err != nil {
			return
		}
		line := strconv.Itoa(h.Status)
		if h.Status == 0 {
			line = strings.TrimSpace(h.Method + " " + h.Scheme + "://" + h.Authority + h.Path + " " + h.Upgrade)
		}
		if line += formatHeaderFields(&h.Fields); end {
			p.recordEvent(line, false)
			return
		}
		p.recordEvent(line+" …", false)
	}
	if p.recordBody(p.stream) {
		p.recordEvent("end"+formatHeaderFields(p.stream.Trailer()), false)
	}
}

func formatHeaderFields(f *header.Fields) (s string) {
	if f != nil {
		for _, l := range f.All() {
			s += " " + l.Name + ":" + l.Value
		}
	}
	return s
}

// parseHeaderFields parses words of the form NAME:VALUE as headers, and ignores
// other words.
func parseHeaderFields(words []string) (f header.Fields) {
	for _, word := range words {
		if name, value, ok := strings.Cut(word, ":"); ok {
			f.Append(name, value)
		}
	}
	return f
}

var repeatedCharPattern = regexp.MustCompile(`\w\*\d+`)

// runCommand makes p perform the action in one line of a test script. It
// ignores write errors, because they show up in the data that the other peers
// receive.
func (p *scriptedPeer) runCommand(line string) {
	verb, rest, _ := strings.Cut(line, " ")
	text := repeatedCharPattern.ReplaceAllStringFunc(strings.ReplaceAll(rest, "|", "\r\n"), func(s string) string {
		n, _ := strconv.Atoi(s[2:])
		return strings.Repeat(s[:1], n)
	})
	fields := parseHeaderFields(strings.Fields(text))
	isHTTP1 := p.stream == nil
	switch {
	case verb == "sends" && !isHTTP1:
		_, _ = p.stream.Write([]byte(text))
		_ = p.stream.Flush()
	case verb == "sends" && p.sendsChunkedBody:
		fmt.Fprintf(p.tunnel, "%x\r\n%s\r\n", len(text), text)
	case verb == "sends", verb == "writes":
		fmt.Fprint(p.tunnel, text)
	case verb == "ends" && isHTTP1:
		fmt.Fprint(p.tunnel, "0\r\n\r\n")
	case verb == "ends" && rest == "":
		_ = p.stream.CloseWrite(nil)
	case verb == "ends":
		_ = p.stream.CloseWrite(&fields)
	case verb == "closes":
		_ = p.tunnel.CloseWrite()
	case verb == "resets-socket":
		p.tunnel.Reset(message.ConnectError)
	case verb == "resets-connection", verb == "resets" && isHTTP1:
		p.tunnel.Reset(message.Cancel)
	case verb == "resets" && rest == "REFUSED_STREAM":
		p.stream.Reset(message.RefusedStream)
	case verb == "resets":
		p.stream.Reset(message.Cancel)
	default:
		p.sendHeaders(verb, rest, fields)
	}
}

// sendHeaders sends request or response headers. first is the method or the
// status.
func (p *scriptedPeer) sendHeaders(first, rest string, fields header.Fields) {
	h, more := message.Head{Fields: fields}, strings.HasSuffix(rest, "…")
	if h.Status, _ = strconv.Atoi(first); h.Status == 0 {
		h.Method = first
		h.Scheme = "http"
		h.Authority = "a"
		h.Path = strings.Fields(rest)[0]
	}
	if first == "CONNECT" {
		h = message.Head{Method: first, Authority: h.Path}
	}
	if p.stream != nil {
		if h.Upgrade = h.Fields.Take(header.Upgrade); h.Upgrade != "" {
			more = true
		}
		_ = p.stream.WriteHead(&h, !more && !h.IsInformational())
		_ = p.stream.Flush()
		return
	}
	text := fmt.Sprintf("HTTP/1.1 %d Test\r\n", h.Status)
	if h.Status == 0 {
		text = fmt.Sprintf("%s %s HTTP/1.1\r\nhost: a\r\n", h.Method, h.Path)
	}
	for _, l := range fields.All() {
		text += l.Name + ": " + l.Value + "\r\n"
	}
	if p.sendsChunkedBody = more && !fields.Has(header.ContentLength); p.sendsChunkedBody {
		text += "transfer-encoding: chunked\r\n"
	} else if !more && h.Status >= 200 {
		text += "content-length: 0\r\n"
	}
	fmt.Fprint(p.tunnel, text+"\r\n")
}
