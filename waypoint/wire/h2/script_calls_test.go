package h2

import (
	"bytes"
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// runCallLine runs a "!" line of a test script, which calls a method of the
// connection or of a stream.
func (sc *scriptRunner) runCallLine(words []string) {
	id, err := strconv.ParseUint(words[0], 10, 32)
	if err != nil {
		if result := sc.runConnectionCommand(words[0], append(words[1:], "0s")[0]); result != nil {
			sc.appendOutputLinef(0, "= %v", result)
		}
		return
	}
	d := sc.driverFor(uint32(id))
	verb := words[1]
	switch {
	case d == nil, verb == "open":
	case verb == "return", verb == "panic", verb == "suspend", verb == "suspend-slowly", verb == "go-on":
		d.commands <- verb
	default:
		var returned atomic.Bool
		go func() {
			result := d.callStreamMethod(verb, words[2:])
			returned.Store(true)
			if result != "ok" || d.unmarkCommandAsBlocked(verb) {
				sc.appendOutputLinef(d.id, "= %d %s: %s", id, verb, result)
			}
		}()
		synctest.Wait()
		if !returned.Load() {
			sc.appendOutputLinef(d.id, "= %d %s waits", id, verb)
			d.markCommandAsBlocked(verb)
		}
	}
}

func (sc *scriptRunner) runConnectionCommand(verb, arg string) (result any) {
	c := sc.conn
	switch verb {
	case "wait":
		time.Sleep(sc.parseDuration(arg))
	case "serve":
		go sc.serve()
	case "shutdown":
		c.Shutdown(sc.parseDuration(arg))
	case "close":
		c.Close(map[string]error{"calm": newConnError(message.EnhanceYourCalm, "as asked")}[arg])
	case "ping":
		c.Ping()
	case "can-open":
		return c.CanOpenStream()
	case "opened":
		return c.Stats().StreamsOpened
	case "rtt":
		return fmt.Sprintf("shortest %v, now %v", c.RTT(), c.currentRTT(int64(time.Since(c.startTime))))
	case "scan-idle":
		suspended, _, _ := c.SuspendIdle()
		return suspended
	case "count-streams":
		n, stalled := c.CountStreamsForLoadShedding()
		return fmt.Sprintf("%d, %d stalled", n, stalled)
	case "shed-stream":
		return c.ShedStream(true)
	case "adjust-window":
		// Other connections have this many backlogged streams. Earlier sizes do
		// not matter.
		n := int64(sc.parseInt(arg))
		sc.budget.addBacklogged(n-sc.backloggedElsewhere, c.isClient)
		sc.budget.sharedWindow(c.isClient).size.Store(0)
		sc.backloggedElsewhere = n
	case "other-conns-unread":
		n := int64(sc.parseInt(arg))
		sc.budget.AddQueued(n - sc.memoryUsedByOtherConns)
		sc.memoryUsedByOtherConns = n
	case "next-stream-id":
		c.mu.Lock()
		c.nextStreamID = uint32(sc.parseInt(arg))
		c.mu.Unlock()
	case "forget": // as if many streams had closed since
		c.mu.Lock()
		c.closedStreams = closedStreamHistory{}
		c.mu.Unlock()
	case "early-refusals":
		c.reader.earlyRefusals = sc.parseInt(arg)
	case "read-buffer":
		sc.transport.mutateAndWakeWaiters(func(mt *memoryTransport) { result = mt.lastReadSize })
	case "write-sizes":
		sc.transport.mutateAndWakeWaiters(func(w *memoryTransport) {
			result = w.lastWriteSizes
			w.lastWriteSizes = nil
		})
	default:
		sc.t.Fatal("unknown call ", verb)
	}
	return result
}

// A streamDriver performs a test script's calls on one stream of the connection
// under test. A call that succeeds immediately and has no result produces no
// output.
type streamDriver struct {
	shouldBlockWhenSuspending bool // until the "go-on" command
	runner                    *scriptRunner
	id                        uint32
	stream                    *Stream
	commands                  chan string // for a server's handler
	bytesRead, bytesWritten   atomic.Int64
	blockedCalls              map[string]bool // guarded by scriptRunner.mu
}

func (sc *scriptRunner) newStreamDriver(id uint32, s *Stream) *streamDriver {
	d := &streamDriver{runner: sc, id: id, stream: s, commands: make(chan string, 1), blockedCalls: map[string]bool{}}
	sc.mu.Lock()
	sc.streamDrivers[id] = d
	sc.mu.Unlock()
	d.registerResetLogger()
	return d
}

// driverFor returns the driver of the stream with the given ID, and opens a new
// stream if there is none. It returns nil if Open fails.
func (sc *scriptRunner) driverFor(id uint32) *streamDriver {
	sc.mu.Lock()
	d := sc.streamDrivers[id]
	sc.mu.Unlock()
	if d != nil {
		return d
	}
	s, err := sc.conn.Open()
	if err != nil {
		sc.appendOutputLinef(id, "= %d open: %v", id, err)
		return nil
	}
	return sc.newStreamDriver(id, s)
}

func (d *streamDriver) markCommandAsBlocked(verb string) {
	d.runner.mu.Lock()
	defer d.runner.mu.Unlock()
	d.blockedCalls[verb] = true
}

func (d *streamDriver) unmarkCommandAsBlocked(verb string) bool {
	d.runner.mu.Lock()
	defer d.runner.mu.Unlock()
	defer delete(d.blockedCalls, verb)
	return d.blockedCalls[verb]
}

func (d *streamDriver) registerResetLogger() {
	d.stream.OnReset(func(e *message.ResetError) {
		d.runner.appendOutputLinef(d.id, "= %d on-reset: %s", d.id, formatError(e))
	})
}

func (sc *scriptRunner) handleStream(s *Stream) { sc.newStreamDriver(s.id, s).runCommands() }

// runCommands is the body of a server's handler. It executes the commands sent
// on d.commands.
func (d *streamDriver) runCommands() {
	for order := range d.commands {
		switch order {
		case "return":
			return
		case "panic":
			panic("as asked")
		}
		d.shouldBlockWhenSuspending = order == "suspend-slowly"
		if (tunnel{d.stream}).WaitOrSuspend(d) {
			d.runner.appendOutputLinef(d.id, "= %d is suspended", d.id)
			return
		}
		d.runner.appendOutputLinef(d.id, "= %d is awake", d.id)
	}
}

func (d *streamDriver) Suspend() func() {
	if d.shouldBlockWhenSuspending {
		<-d.commands
	}
	return func() {
		d.runner.appendOutputLinef(d.id, "= %d is resumed", d.id)
		d.runCommands()
	}
}

// finishUsingStream simulates the application finishing with the stream under
// test. On a server connection, the stream's handler returns. On a client
// connection, the stream is reset with CANCEL.
func (d *streamDriver) finishUsingStream() {
	close(d.commands)
	if d.runner.conn.isClient {
		d.stream.Reset(message.Cancel)
	}
}

func (d *streamDriver) callStreamMethod(verb string, args []string) string {
	s, t := d.stream, tunnel{d.stream}
	n := func(i int) int { return d.runner.parseInt(args[i]) }
	switch verb {
	case "head":
		return d.readHead()
	case "read":
		p := make([]byte, n(0))
		k, err := s.Read(p)
		return d.describeRead(p[:k], err)
	case "read-block":
		b, err := s.ReadBlock(int64(n(0)))
		if b == nil {
			return "none, " + formatError(err)
		}
		defer b.Free()
		return d.describeRead(b.Bytes(), err)
	case "await":
		return formatError(s.WaitReadable())
	case "await-for":
		return fmt.Sprint(t.WaitReadableWithTimeout(d.runner.parseDuration(args[0])))
	case "buffered":
		k, complete := s.Buffered()
		return fmt.Sprintf("%d, complete %v, readable %v", k, complete, t.CanReadWithoutBlocking())
	case "trailer":
		if f := s.Trailer(); f != nil {
			return strings.TrimSpace(formatHeaders(f))
		}
		return "none"
	case "send":
		return formatError(s.WriteHead(d.parseHead(args)))
	case "write":
		k, err := s.Write(d.nextBodyBytes(n(0)))
		if k != n(0) {
			d.bytesWritten.Add(int64(k - n(0)))
			return fmt.Sprintf("%d bytes, %s", k, formatError(err))
		}
		return formatError(err)
	case "write-block":
		return formatError(s.WriteBlock(d.fillPooledBufferWithTestData(n(0))))
	case "write-other-block":
		return formatError(s.WriteBlock(callerOwnedBodyBuffer{d, d.nextBodyBytes(n(0))}))
	case "write-framed":
		return formatError(t.WriteFramed(d.nextBodyBytes(n(0)), d.nextBodyBytes(n(1)), nil, d.nextBodyBytes(n(2))))
	case "write-framed-block":
		before, b := d.nextBodyBytes(n(0)), d.fillPooledBufferWithTestData(n(1))
		return formatError(t.WriteFramed(before, b.Bytes(), b, d.nextBodyBytes(n(2))))
	case "flush":
		return formatError(s.Flush())
	case "end":
		h, _ := d.parseHead(append([]string{"200"}, args...))
		return formatError(s.CloseWrite(&h.Fields))
	case "close":
		return formatError(t.Close())
	case "reset":
		s.Reset(message.Cancel)
	case "stop-reading":
		return fmt.Sprint(s.StopReading())
	case "close-idle":
		t.SetIdleTimeout(d.runner.parseDuration(args[0]))
	case "grown":
		s.recv.mu.Lock()
		defer s.recv.mu.Unlock()
		return fmt.Sprint(s.recv.window.reservedBytes)
	case "watch":
		d.registerResetLogger()
	case "unwatch":
		s.OnReset(nil)
	default:
		d.runner.t.Error("unknown call ", verb)
	}
	return "ok"
}

func (d *streamDriver) readHead() string {
	h := message.Head{Method: "stale", Status: 999}
	end, err := d.stream.ReadHead(&h)
	if err != nil && h.Status == 999 {
		if end {
			return "end, " + formatError(err)
		}
		return formatError(err)
	}
	text := strings.Join(strings.Fields(fmt.Sprintln(cmp.Or(h.Method, strconv.Itoa(h.Status)), h.Scheme, h.Authority,
		h.Path, h.Upgrade)), " ") + formatHeaders(&h.Fields)
	if end {
		text += " end"
	}
	if err != nil {
		text += ", " + formatError(err)
	}
	return text
}

// parseHead builds headers from words, which hold a method or status followed
// by name=value pairs and an optional "end".
func (d *streamDriver) parseHead(words []string) (h *message.Head, end bool) {
	h = &message.Head{Method: words[0], Authority: "a", Path: "/"}
	if status, err := strconv.Atoi(words[0]); err == nil {
		h = &message.Head{Status: status}
	}
	outside := map[string]*string{
		":scheme": &h.Scheme, ":authority": &h.Authority, ":path": &h.Path, ":protocol": &h.Upgrade,
	}
	for _, w := range words[1:] {
		name, value, _ := strings.Cut(w, "=")
		if count, ok := strings.CutPrefix(value, "x*"); ok {
			value = strings.Repeat("x", d.runner.parseInt(count))
		}
		switch {
		case w == "end":
			end = true
		case outside[name] != nil:
			*outside[name] = value
		default:
			h.Fields.Append(name, value)
		}
	}
	return h, end
}

func (d *streamDriver) nextBodyBytes(n int) []byte {
	return patternBytes(int(d.bytesWritten.Add(int64(n)))-n, n)
}

// fillPooledBufferWithTestData returns the next n bytes of the test body in a
// pooled [chunk], the buffer type that a stream can send without copying.
func (d *streamDriver) fillPooledBufferWithTestData(n int) message.Block {
	c := newChunk(largeChunkSize)
	c.writePos += copy(c.freeSpace(), d.nextBodyBytes(n))
	return c
}

// A callerOwnedBodyBuffer is a test implementation of [message.Block], the
// interface for passing body data without copying. It tests how a stream writes
// a buffer that package h2 did not allocate.
type callerOwnedBodyBuffer struct {
	owner *streamDriver
	data  []byte
}

func (b callerOwnedBodyBuffer) Bytes() []byte { return b.data }

func (b callerOwnedBodyBuffer) Free() {
	b.owner.runner.appendOutputLinef(b.owner.id, "= %d: the block is given back", b.owner.id)
}

func (d *streamDriver) describeRead(p []byte, err error) string {
	if !bytes.Equal(p, patternBytes(int(d.bytesRead.Add(int64(len(p))))-len(p), len(p))) {
		d.runner.t.Errorf("stream %d: the read bytes differ from those sent", d.id)
	}
	if err != nil && len(p) == 0 {
		return formatError(err)
	}
	return fmt.Sprintf("%d bytes", len(p))
}

func formatHeaders(f *header.Fields) (text string) {
	for _, e := range f.All() {
		text += " " + e.Name + "=" + abbreviateTrailingPadding(e.Value)
	}
	return text
}

func formatError(err error) string {
	if err == nil {
		return "ok"
	}
	text := abbreviateTrailingPadding(strings.ReplaceAll(err.Error(), "h2: ", ""))
	if m := message.AsMalformed(err); m != nil {
		text = strings.Replace(text, "malformed message", fmt.Sprint("malformed ", m.Status), 1)
	}
	return text
}
