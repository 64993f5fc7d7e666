package h1

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestScriptedConnections runs the HTTP/1 test scripts in
// testdata/scripts/*.txt. Each test case uses one in-memory connection and a
// simulated clock, which advances only when the script requests it. After each
// line, the test waits until all goroutines are blocked. A script therefore
// shows exactly which bytes are written, which calls block, and when the
// connection ends.
//
//	-- title --         start a test case
//	server …, client …  the side under test, and its options (newScriptRunner)
//	> …                 bytes from the peer: "|" is CRLF, "{x*9}" is nine x, and Go escapes apply
//	* …                 another action of the peer (scriptConn.runPeerAction)
//	! …                 a method call on the side under test (scriptRunner.callStreamMethod)
//	  < …               one write by the side under test, or how it ends the connection
//	  = …               a call's result; omitted for an immediate success without a value
//	  ~ …               the memory in use, if it has changed
//
// The indented lines are the expected output. The -update flag rewrites them.
func TestScriptedConnections(t *testing.T) {
	golden.RunScripts(t, "testdata/scripts/*.txt", runScript)
}

// runScript runs one test script. It returns the script with its expected
// output replaced by the output that the connection actually produced.
func runScript(t *testing.T, text string) string {
	var out []string
	var sc *scriptRunner
	for line := range strings.SplitSeq(text, "\n") {
		if strings.HasPrefix(line, "  ") {
			continue
		}
		out = append(out, line)
		switch first, rest, _ := strings.Cut(line, " "); first {
		case "server", "client":
			if sc != nil {
				sc.closeAndCheckLeaks()
			}
			sc = newScriptRunner(t, first, strings.Fields(rest))
		case ">":
			sc.conn.mutateAndWakeWaiters(func(c *scriptConn) {
				c.unreadInput = append(c.unreadInput, sc.parseBytes(rest)...)
			})
		case "*":
			sc.conn.runPeerAction(rest)
		case "!":
			sc.startMethodCall(rest)
		default:
			continue // a description line
		}
		out = append(out, sc.takeOutput()...)
	}
	sc.closeAndCheckLeaks()
	return strings.Join(out, "\n")
}

type scriptRunner struct {
	t                     *testing.T
	conn                  *scriptConn
	server                *ServerConn // either server or client is set
	client                *ClientConn
	streamUnderTest       *stream
	budget                fakeBudget
	budgetSize            int64 // initial size of budget
	lastReportedMemoryUse string

	mu                 sync.Mutex
	lineStartTime      time.Time // when the current line started
	output             []string
	unfreedBufferCount int
}

func newScriptRunner(t *testing.T, role string, options []string) *scriptRunner {
	sc := &scriptRunner{t: t, lineStartTime: time.Now(), budgetSize: 1 << 20, lastReportedMemoryUse: "nothing"}
	sc.conn = newScriptConn(sc)
	var conn message.TransportConn = sc.conn
	o := Options{Budget: &sc.budget}
	for _, option := range options {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "tunnel":
			conn = fakeZeroCopyTunnel{sc.conn}
		case "http10":
			o.AcceptHTTP10 = true
		case "prefix":
			o.Prefix = sc.parseBytes(value)
		case "head":
			o.MaxHeaderBytes = sc.parseInt(value)
		case "fields":
			o.MaxHeaderCount = sc.parseInt(value)
		case "room":
			sc.budgetSize = int64(sc.parseInt(value))
		default:
			t.Fatal("unknown option ", option)
		}
	}
	if sc.budget.available = sc.budgetSize; role == "server" {
		sc.server = newServerConn(conn, o)
		sc.streamUnderTest = &sc.server.currentStream.stream
	} else {
		sc.client = NewClientConn(conn, o)
		sc.streamUnderTest = &sc.client.stream
	}
	return sc
}

func (sc *scriptRunner) parseInt(word string) int {
	n, err := strconv.Atoi(word)
	if err != nil {
		sc.t.Error(err)
	}
	return n
}

var repeatSyntaxRegexp = regexp.MustCompile(`\{[^{}]+\*\d+\}`)

func (sc *scriptRunner) parseBytes(text string) []byte {
	plain := func(s string) string {
		s, err := strconv.Unquote(`"` + strings.ReplaceAll(s, "|", `\r\n`) + `"`)
		if err != nil {
			sc.t.Error(err)
		}
		return s
	}
	var b []byte
	from := 0
	for _, at := range repeatSyntaxRegexp.FindAllStringIndex(text, -1) {
		item, times, _ := strings.Cut(text[at[0]+1:at[1]-1], "*")
		b = append(append(b, plain(text[from:at[0]])...), strings.Repeat(plain(item), sc.parseInt(times))...)
		from = at[1]
	}
	return append(b, plain(text[from:])...)
}

// formatBytes formats p in the notation of test scripts. It is the inverse of
// scriptRunner.parseBytes.
func formatBytes(p []byte) string {
	var b strings.Builder
	for len(p) > 0 {
		n := 1
		for n < len(p) && p[n] == p[0] {
			n++
		}
		if n > 20 {
			fmt.Fprintf(&b, "{%c*%d}", p[0], n)
		} else {
			b.Write(p[:n])
		}
		p = p[n:]
	}
	return strings.ReplaceAll(strconv.Quote(b.String()), `\r\n`, "|")
}

func (sc *scriptRunner) recordOutput(format string, args ...any) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	line := "  " + fmt.Sprintf(format, args...)
	if after := time.Since(sc.lineStartTime); after > 0 {
		line += fmt.Sprintf(" (after %v)", after)
	}
	sc.output = append(sc.output, line)
}

// takeOutput waits until all goroutines are blocked. It then returns the output
// that the current script line has caused: the bytes written, the results of
// calls and changes in memory use.
func (sc *scriptRunner) takeOutput() []string {
	synctest.Wait()
	sc.mu.Lock()
	defer sc.mu.Unlock()
	lines := sc.output
	sc.output = nil
	sc.lineStartTime = time.Now()
	slices.SortStableFunc(lines, func(a, b string) int { // concurrent calls return in any order
		if a[2] == '=' && b[2] == '=' {
			return cmp.Compare(a, b)
		}
		return cmp.Compare(a[2], b[2])
	})
	var held []string
	if sc.unfreedBufferCount != 0 {
		held = append(held, fmt.Sprint(sc.unfreedBufferCount, " blocks"))
	}
	if taken := int(sc.budgetSize - sc.budget.available); taken != 0 {
		held = append(held, "room")
		// The amount depends on the size of the buffer that the pool returned.
		b := sc.streamUnderTest.reader.buf
		if b != nil && cap(b.data) > maxPooledBufferSize &&
			cap(b.data)-taken != bufferSize && cap(b.data)-taken != maxPooledBufferSize {
			sc.t.Errorf("a buffer of %d bytes is charged %d, want its size less one pooled buffer", cap(b.data), taken)
		}
	}
	for item, b := range map[string]*connBuffer{
		"read buffer": sc.streamUnderTest.reader.buf, "write buffer": sc.streamUnderTest.writer.buf,
	} {
		if b != nil {
			held = append(held, item)
		}
	}
	slices.Sort(held)
	if memory := cmp.Or(strings.Join(held, ", "), "nothing"); memory != sc.lastReportedMemoryUse {
		sc.lastReportedMemoryUse = memory
		lines = append(lines, "  ~ "+memory)
	}
	return lines
}

// closeAndCheckLeaks closes the connection and verifies that it has released
// all its memory, zero-copy buffers and callbacks.
func (sc *scriptRunner) closeAndCheckLeaks() {
	sc.conn.closeWith("closed")
	synctest.Wait()
	if sc.server != nil {
		sc.server.Close()
		sc.takeOutput()
		if sc.lastReportedMemoryUse != "nothing" || sc.conn.onReset != nil {
			sc.t.Errorf("after Close: memory in use = %s, reset callback set = %v, want nothing and false",
				sc.lastReportedMemoryUse, sc.conn.onReset != nil)
		}
		return
	}
	sc.client.EndExchange()
	if sc.budget.available != sc.budgetSize || sc.unfreedBufferCount != 0 {
		sc.t.Errorf("after EndExchange: %d bytes and %d buffers are held, want none",
			sc.budgetSize-sc.budget.available, sc.unfreedBufferCount)
	}
}
