package h1

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// startMethodCall executes a test script line that starts with "!", which calls
// a method of the connection or stream under test. The call runs on a new
// goroutine, and startMethodCall does not wait for it.
func (sc *scriptRunner) startMethodCall(line string) {
	verb, arg, _ := strings.Cut(line, " ")
	if verb == "wait" {
		d, err := time.ParseDuration(arg)
		testutil.NoError(sc.t, err)
		time.Sleep(d)
		return
	}
	var returned, waited atomic.Bool
	go func() {
		result := sc.callStreamMethod(verb, arg)
		returned.Store(true)
		if result != "ok" || waited.Load() {
			sc.recordOutput("= %s: %v", verb, result)
		}
	}()
	synctest.Wait()
	if !returned.Load() {
		sc.recordOutput("= %s waits", verb)
		waited.Store(true)
	}
}

func (sc *scriptRunner) stream() message.Stream {
	if sc.server != nil {
		return &sc.server.currentStream
	}
	return sc.client
}

func (sc *scriptRunner) callStreamMethod(verb, arg string) any {
	s := sc.stream()
	switch verb {
	case "head":
		return sc.readHead()
	case "read":
		p := make([]byte, sc.parseInt(arg))
		n, err := s.Read(p)
		if n == 0 && err != nil {
			return formatError(err)
		}
		return strings.TrimSuffix(formatBytes(p[:n])+", "+formatError(err), ", ok")
	case "read-block":
		b, err := sc.streamUnderTest.ReadBlock(int64(sc.parseInt(arg)))
		if b == nil {
			return "none, " + formatError(err)
		}
		defer b.Free()
		return formatBytes(b.Bytes())
	case "buffered":
		n, complete := s.Buffered()
		return fmt.Sprintf("%d, complete %v", n, complete)
	case "send":
		return formatError(s.WriteHead(sc.parseHead(strings.Fields(arg))))
	case "write":
		p := sc.parseBytes(arg)
		n, err := s.Write(p)
		if (err == nil && n != len(p)) || (err != nil && n != 0) {
			return fmt.Sprint(n, " bytes, ", formatError(err))
		}
		return formatError(err)
	case "write-block":
		return formatError(sc.streamUnderTest.WriteBlock(sc.newZeroCopyBuffer(sc.parseBytes(arg))))
	case "flush":
		return formatError(s.Flush())
	case "end":
		return formatError(s.CloseWrite(nil))
	case "version":
		return s.Version()
	case "stop-reading":
		return sc.streamUnderTest.StopReading()
	case "reset":
		s.Reset(message.Cancel)
	case "watch":
		s.OnReset(func(e *message.ResetError) { sc.recordOutput("= on-reset: %v", e) })
	case "unwatch":
		s.OnReset(nil)
	default:
		if sc.server != nil {
			return sc.callServerConnMethod(verb)
		}
		return sc.callClientConnMethod(verb, arg)
	}
	return "ok"
}

func (sc *scriptRunner) callServerConnMethod(verb string) any {
	c := sc.server
	switch verb {
	case "next":
		_, err := c.WaitForNextRequest()
		return formatError(err)
	case "request": // Next followed by ReadHead
		if _, err := c.WaitForNextRequest(); err != nil {
			return formatError(err)
		}
		return sc.readHead()
	case "finish":
		if c.FinishRequest() {
			return "reused"
		}
		return "closed"
	case "ready":
		return fmt.Sprintf("%v, begun %v", c.HeadersReady(), c.HasPartialHeaders())
	case "read-more-headers":
		return c.ReadMoreHeaderBytes()
	case "drain":
		c.CloseAfterNextResponse()
	case "close-after":
		c.currentStream.CloseAfterResponse()
	case "half-close-after":
		c.currentStream.HalfCloseAfterResponse()
	case "close-for-overload":
		c.currentStream.CloseForOverload()
	case "reuse": // reuse the ServerConn for a new connection
		c.Close()
		c.Reset(nil, Options{}) // as when it is pooled
		sc.conn = newScriptConn(sc)
		c.Reset(sc.conn, Options{})
	default:
		sc.t.Error("unknown call ", verb)
	}
	return "ok"
}

func (sc *scriptRunner) callClientConnMethod(verb, arg string) any {
	c := sc.client
	switch verb {
	case "request": // start an exchange and send its headers
		c.NewStream()
		return sc.callStreamMethod("send", arg)
	case "state":
		return fmt.Sprintf("complete %v, reusable %v", c.ExchangeComplete(), c.Reusable())
	case "end-exchange":
		c.EndExchange()
	default:
		sc.t.Error("unknown call ", verb)
	}
	return "ok"
}

func (sc *scriptRunner) readHead() string {
	h := message.Head{Scheme: "stale", Fields: parseFields("stale: 1")}
	end, err := sc.stream().ReadHead(&h)
	words := []string{cmp.Or(h.Method, strconv.Itoa(h.Status)), h.Scheme, h.Path, h.Upgrade, h.ConnectionHeader}
	for _, f := range h.Fields.All() {
		words = append(words, f.Name+"="+f.Value)
	}
	if err != nil {
		words = []string{h.Method, formatError(err)}
	}
	if end {
		words = append(words, "end")
	}
	return strings.Trim(formatBytes([]byte(strings.Join(strings.Fields(strings.Join(words, " ")), " "))), `"`)
}

// parseHead builds headers from words: a method or a status, followed by
// NAME=VALUE pairs and an optional "end".
func (sc *scriptRunner) parseHead(words []string) (h *message.Head, end bool) {
	h = &message.Head{Method: words[0], Authority: "a", Path: "/"}
	if status, err := strconv.Atoi(words[0]); err == nil {
		h = &message.Head{Status: status}
	}
	for _, w := range words[1:] {
		switch name, value, _ := strings.Cut(w, "="); name {
		case "end":
			end = true
		case ":protocol":
			h.Upgrade = string(sc.parseBytes(value))
		default:
			h.Fields.Append(name, string(sc.parseBytes(value)))
		}
	}
	return h, end
}

func formatError(err error) string {
	if m := message.AsMalformed(err); m != nil {
		return fmt.Sprintf("refused %d: %s", m.Status, m.Reason)
	}
	if err == nil {
		return "ok"
	}
	return strings.TrimPrefix(err.Error(), "h1: ")
}
