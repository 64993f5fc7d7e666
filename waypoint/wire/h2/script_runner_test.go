package h2

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// TestScriptedConnections runs the HTTP/2 test scripts in
// testdata/scripts/*.txt. Each test case uses one in-memory connection and a
// fake clock, which advances only when the script requests it. After each line,
// the test waits until all goroutines are blocked. A script therefore shows
// exactly which frames are sent, which calls block, and when.
//
//	-- title --  start a test case
//	server ..., client ...   the role under test and its options (scriptRunner.applyOption)
//	> ...     an action of the peer (scriptRunner.runPeerLine); frames separated by ";" arrive together
//	! ...     a method call on the connection (scriptRunner.runCallLine), or on a stream if
//	          the line starts with a stream ID (streamDriver.callStreamMethod)
//	  < ...   a frame that the connection sends
//	  = ...   the result of a call, or a callback
//	  ~ ...   the counters that changed
//
// The indented lines are the expected output, and the -update flag rewrites
// them. A script gives only the length of a body, but the test checks every
// byte. Each test case must end with the connection closed and all counters at
// zero.
func TestScriptedConnections(t *testing.T) {
	golden.RunScripts(t, "testdata/scripts/*.txt", runScript)
}

// runScript runs the test script in text and returns it with the expected
// output replaced by the actual output.
func runScript(t *testing.T, text string) string {
	var out []string
	var sc *scriptRunner
	for line := range strings.SplitSeq(text, "\n") {
		if strings.HasPrefix(line, "  ") {
			continue
		}
		out = append(out, line)
		words := splitQuoted(line)
		if len(words) == 0 {
			continue
		}
		switch words[0] {
		case "server", "client":
			if sc != nil {
				sc.closeAndCheckLeaks()
			}
			sc = newScriptRunner(t, words)
		case ">":
			sc.runPeerLine(words[1:])
		case "!":
			sc.runCallLine(words[1:])
		default:
			continue // prose
		}
		out = append(out, sc.takeOutputLines()...)
	}
	sc.closeAndCheckLeaks()
	return strings.Join(out, "\n")
}

type scriptRunner struct {
	t                      *testing.T
	conn                   *Conn
	transport              *memoryTransport
	peer                   *scriptedPeer
	budget                 *MemoryBudget
	memoryUsedByOtherConns int64 // budget used by other connections
	backloggedElsewhere    int64 // streams of other connections

	skipHandshake, skipServe bool // the "raw" and "unserved" options

	mu                sync.Mutex
	lineStartTime     time.Time // when the current script line began
	output            []scriptOutputLine
	streamDrivers     map[uint32]*streamDriver
	lastCounterValues map[string]int64
}

// A scriptOutputLine is one line of a test script's actual output.
type scriptOutputLine struct {
	elapsed  time.Duration
	streamID uint32
	text     string
}

func newScriptRunner(t *testing.T, words []string) *scriptRunner {
	sc := &scriptRunner{
		t:                 t,
		budget:            NewBudget(1 << 30),
		lineStartTime:     time.Now(),
		streamDrivers:     map[uint32]*streamDriver{},
		lastCounterValues: map[string]int64{},
	}
	sc.peer = newScriptedPeer(sc)
	sc.transport = newMemoryTransport(sc.peer.receive, func(event string) { sc.appendOutputLinef(0, "< %s", event) })
	o := Options{
		Budget:   sc.budget,
		Logger:   slog.New(slog.DiscardHandler),
		OnGoAway: func(*Conn) { sc.appendOutputLinef(0, "= no new streams") },
	}
	for _, w := range words[1:] {
		sc.applyOption(&o, w)
	}
	if words[0] == "server" {
		sc.conn = NewServer(sc.transport, o, sc.handleStream)
	} else {
		sc.conn = NewClient(sc.transport, o)
	}
	if sc.skipServe {
		return sc
	}
	go sc.serve()
	synctest.Wait()
	if !sc.skipHandshake {
		if words[0] == "server" {
			sc.runPeerLine([]string{"PREFACE"})
		}
		sc.runPeerLine([]string{"SETTINGS", ";", "ACK"})
		sc.takeOutputLines() // discard the handshake output
	}
	return sc
}

func (sc *scriptRunner) serve() { sc.appendOutputLinef(0, "= Serve: %s", formatError(sc.conn.Serve())) }

func (sc *scriptRunner) applyOption(o *Options, word string) {
	name, value, _ := strings.Cut(word, "=")
	sizes := map[string]*uint32{
		"streams": &o.MaxConcurrentStreams, "peer-streams": &o.InitialMaxStreams, "window": &o.InitialWindow,
		"max-window":  &o.MaxWindow,
		"conn-window": &o.ConnWindow, "frame": &o.MaxFrameSize, "list": &o.MaxHeaderListSize,
		"max-streams": &o.MaxLifetimeStreams,
	}
	limits := map[string]*int{
		"fields": &o.AbuseLimits.MaxHeaderFields, "continuations": &o.AbuseLimits.MaxContinuations,
		"resets":   &o.AbuseLimits.MaxStreamResetBurst,
		"controls": &o.AbuseLimits.ControlFrameBurst, "unsent": &o.AbuseLimits.MaxQueuedControlFrames,
		"informational": &o.AbuseLimits.MaxInformationalResponses,
	}
	times := map[string]*time.Duration{
		"keepalive": &o.KeepaliveInterval, "idle": &o.IdleTimeout, "age": &o.MaxConnectionAge, "rtt": &sc.transport.rtt,
	}
	switches := map[string]*bool{
		"raw": &sc.skipHandshake, "unserved": &sc.skipServe, "bulk": &sc.transport.supportsBulkIO,
		"half-close": &sc.transport.supportsHalfClose, "connect-protocol": &o.EnableConnectProtocol,
	}
	switch {
	case sizes[name] != nil:
		*sizes[name] = uint32(sc.parseInt(value))
	case limits[name] != nil:
		*limits[name] = sc.parseInt(value)
	case times[name] != nil:
		*times[name] = sc.parseDuration(value)
	case switches[name] != nil:
		*switches[name] = true
	case name == "budget":
		sc.budget.SetLimit(int64(sc.parseInt(value)))
	case name == "overloaded":
		o.ShouldRefuseStream = func() bool {
			sc.appendOutputLinef(0, "= asked whether to refuse")
			return value == "refuse"
		}
	default:
		sc.t.Fatal("unknown option ", word)
	}
}

func (sc *scriptRunner) parseInt(word string) int {
	n, err := strconv.Atoi(word)
	if err != nil {
		sc.t.Error(err)
	}
	return n
}

func (sc *scriptRunner) parseDuration(word string) time.Duration {
	d, err := time.ParseDuration(word)
	if err != nil {
		sc.t.Error(err)
	}
	return d
}

func (sc *scriptRunner) appendOutputLinef(stream uint32, format string, args ...any) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.output = append(sc.output, scriptOutputLine{
		time.Since(sc.lineStartTime), stream, strings.TrimSpace(fmt.Sprintf(format, args...)),
	})
}

// takeOutputLines returns the output produced by the last script line. It sorts
// concurrent events by stream, with connection-level frames last.
func (sc *scriptRunner) takeOutputLines() (lines []string) {
	synctest.Wait()
	sc.mu.Lock()
	pending := sc.output
	sc.output = nil
	sc.lineStartTime = time.Now()
	sc.mu.Unlock()
	slices.SortStableFunc(pending, func(a, b scriptOutputLine) int {
		order := cmp.Or(cmp.Compare(a.elapsed, b.elapsed), cmp.Compare(a.text[0], b.text[0]),
			cmp.Compare(a.streamID-1, b.streamID-1))
		if order == 0 && a.text[0] == '=' {
			return cmp.Compare(a.text, b.text)
		}
		return order
	})
	for len(pending) > 0 {
		r, n := pending[0], 1
		for n < len(pending) && pending[n] == r {
			n++
		}
		pending = pending[n:]
		if n > 1 {
			r.text += fmt.Sprintf(" (%d times)", n)
		}
		if r.elapsed > 0 {
			r.text += fmt.Sprintf(" (after %v)", r.elapsed)
		}
		lines = append(lines, "  "+r.text)
	}
	if changed := sc.changedCounters(); changed != "" {
		lines = append(lines, "  ~"+changed)
	}
	return lines
}

func (sc *scriptRunner) changedCounters() (changed string) {
	b, stats := sc.budget, sc.conn.Stats()
	for _, c := range []struct {
		name string
		n    int64
	}{
		{"streams", int64(sc.conn.ActiveStreams())},
		{"queued", b.QueuedBytes() - sc.memoryUsedByOtherConns}, {"held", b.HeldBytes()},
		{"grown", b.RecvWindowGrowthBytes()},
		{"refused", stats.StreamsRefused}, {"resets", stats.ResetsSent}, {"left", stats.StreamsOpenAtClose},
	} {
		if sc.lastCounterValues[c.name] != c.n {
			sc.lastCounterValues[c.name] = c.n
			changed += fmt.Sprintf(" %s=%d", c.name, c.n)
		}
	}
	return changed
}

// closeAndCheckLeaks closes the connection and verifies that it leaked nothing.
func (sc *scriptRunner) closeAndCheckLeaks() {
	sc.conn.Close(nil)
	synctest.Wait()
	sc.mu.Lock()
	users := sc.streamDrivers
	sc.mu.Unlock()
	for _, d := range users {
		d.finishUsingStream()
	}
	time.Sleep(time.Minute)
	synctest.Wait()
	select {
	case <-sc.conn.Done():
	default:
		sc.t.Error("Done() is not closed at the end of the test")
	}
	sc.changedCounters()
	usage := sc.budget.Usage()
	sc.lastCounterValues["output"] = usage.OutputBytes
	sc.lastCounterValues["receivers"] = usage.Receivers
	sc.lastCounterValues["backlogged"] = usage.BackloggedStreams - sc.backloggedElsewhere
	sc.conn.mu.Lock()
	sc.lastCounterValues["handlers"] = int64(sc.conn.runningHandlerCount)
	sc.lastCounterValues["known streams"] = int64(len(sc.conn.streams))
	sc.conn.mu.Unlock()
	sc.conn.writer.mu.Lock()
	sc.lastCounterValues["waiting writers"] = int64(sc.conn.writer.blockedDataWriters +
		sc.conn.writer.shareWaiters)
	sc.conn.writer.mu.Unlock()
	for _, name := range []string{
		"streams", "output", "receivers", "backlogged", "queued", "held", "grown", "handlers", "known streams", "waiting writers",
	} {
		if n := sc.lastCounterValues[name]; n != 0 {
			sc.t.Errorf("counter %s = %d at the end of the test, want 0", name, n)
		}
	}
	sc.transport.mutateAndWakeWaiters(func(mt *memoryTransport) {
		s := sc.conn.Stats()
		if !mt.closed {
			sc.t.Error("the transport is open at the end of the test, want it closed")
		}
		// Bytes discarded by linger are not counted.
		if s.BytesRead != mt.bytesRead && !mt.supportsHalfClose {
			sc.t.Errorf("Stats().BytesRead = %d, want %d", s.BytesRead, mt.bytesRead)
		}
		if s.BytesWritten != mt.bytesWritten {
			sc.t.Errorf("Stats().BytesWritten = %d, want %d", s.BytesWritten, mt.bytesWritten)
		}
	})
}
