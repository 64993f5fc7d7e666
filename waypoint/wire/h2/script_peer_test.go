package h2

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing/synctest"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// A scriptedPeer is the remote end of a test script's connection. It writes and
// reads frames with golang.org/x/net/http2.
type scriptedPeer struct {
	runner            *scriptRunner
	fixture           *frameFixture // writes frames into staged
	undeliveredOutput writeBufferingConn
	sentBodyBytes     map[uint32]int // body bytes, by stream
	receivedBodyBytes map[uint32]int

	receivedBytes bytes.Buffer
	framer        *http2.Framer
	decoder       *hpack.Decoder
	headerBlock   []byte
}

// A writeBufferingConn collects bytes that the peer has written but that are
// not yet readable by the connection under test.
type writeBufferingConn struct {
	net.Conn
	bufferedBytes []byte
}

func (c *writeBufferingConn) Write(p []byte) (int, error) {
	c.bufferedBytes = append(c.bufferedBytes, p...)
	return len(p), nil
}

func newScriptedPeer(sc *scriptRunner) *scriptedPeer {
	p := &scriptedPeer{
		runner:            sc,
		sentBodyBytes:     map[uint32]int{},
		receivedBodyBytes: map[uint32]int{},
		decoder:           hpack.NewDecoder(4096, nil),
	}
	f := &frameFixture{t: sc.t, peerConn: &p.undeliveredOutput, framer: http2.NewFramer(&p.undeliveredOutput, nil)}
	f.enc = hpack.NewEncoder(&f.headerBlockBuf)
	f.framer.AllowIllegalWrites = true
	p.fixture = f
	p.framer = http2.NewFramer(nil, &p.receivedBytes)
	return p
}

// patternBytes returns n bytes of the test body, starting at the given offset.
// The pattern has a prime period, which exposes lost, duplicated or reordered
// bytes.
func patternBytes(from, n int) []byte {
	const period = 251
	var one [period]byte
	for i := range one {
		one[i] = byte((from + i) % period)
	}
	return bytes.Repeat(one[:], n/period+1)[:n]
}

// runPeerLine executes a test script line that starts with ">", which makes the
// simulated HTTP/2 peer act. Most such lines describe a frame to send, either
// in the syntax of testdata/*.txt or as a shorthand. The other forms are:
//
//	stalls, reads   stop or resume reading from the connection
//	ends            close the peer's side of the connection
//	breaks          make writes to the peer fail
//	... ; but 5     send all but the last 5 bytes; the next line, which may be just "rest", sends them
func (sc *scriptRunner) runPeerLine(words []string) {
	p, late := sc.peer, 0
	var then func(*memoryTransport)
	for len(words) > 0 {
		n := slices.Index(append(slices.Clip(words), ";"), ";")
		switch one := words[:n]; one[0] {
		case "stalls":
			sc.transport.mutateAndWakeWaiters(func(mt *memoryTransport) { mt.peerStoppedReading = true })
			// Block the writer on this PING, so that all later output forms one
			// batch.
			sc.conn.Ping()
			synctest.Wait()
		case "reads":
			then = func(w *memoryTransport) { w.peerStoppedReading = false }
		case "ends":
			then = func(w *memoryTransport) { w.readErr = io.EOF }
		case "breaks":
			then = func(w *memoryTransport) { w.writeErr = errFakeTransportBroken }
		case "but":
			late = sc.parseInt(one[1])
		case "rest":
		default:
			p.writeFrame(one)
		}
		words = words[min(n+1, len(words)):]
	}
	sc.transport.mutateAndWakeWaiters(func(w *memoryTransport) {
		now := len(p.undeliveredOutput.bufferedBytes) - late
		w.unreadInput = append(w.unreadInput,
			p.undeliveredOutput.bufferedBytes[:now]...)
		p.undeliveredOutput.bufferedBytes = p.undeliveredOutput.bufferedBytes[now:]
		if then != nil {
			then(w)
		}
	})
}

func (p *scriptedPeer) writeFrame(words []string) {
	f := p.fixture
	headers := func(pseudo ...string) {
		p.writeFixtureFrame(slices.Concat([]string{"HEADERS", words[1]}, pseudo, words[2:]))
	}
	switch kind := words[0]; kind {
	case "PREFACE":
		_, _ = io.WriteString(f.peerConn, http2.ClientPreface)
	case "ACK":
		_ = f.framer.WriteSettingsAck()
	case "PONG":
		_ = f.framer.WritePing(true, [8]byte([]byte(words[1])))
	case "GET", "POST", "HEAD":
		headers(":method="+kind, ":scheme=http", ":authority=a", ":path=/")
	case "CONNECT":
		headers(":method=CONNECT", ":authority=a:1")
	case "100", "103", "199", "200", "201", "204", "300", "304", "404":
		headers(":status=" + kind)
	case "DATA":
		p.writeData(uint32(p.runner.parseInt(words[1])), p.runner.parseInt(words[2]), words[3:])
	case "GOAWAY": // the third number is the debug data size
		words = append(words, "0")
		_ = f.framer.WriteGoAway(uint32(p.runner.parseInt(words[1])), http2.ErrCode(p.runner.parseInt(words[2])),
			bytes.Repeat([]byte("x"), p.runner.parseInt(words[3])))
	case "ZEROS":
		_, _ = f.peerConn.Write(make([]byte, p.runner.parseInt(words[1])))
	default:
		p.writeFixtureFrame(words)
	}
}

func (p *scriptedPeer) writeFixtureFrame(words []string) {
	p.fixture.runScriptLine(`> "` + strings.Join(words, `" "`) + `"`)
}

func (p *scriptedPeer) writeData(id uint32, n int, more []string) {
	var padding []byte
	times := 1
	for _, w := range more {
		switch name, value, _ := strings.Cut(w, "="); name {
		case "pad":
			padding = make([]byte, p.runner.parseInt(value))
		case "times":
			times = p.runner.parseInt(value)
		}
	}
	for range times {
		_ = p.fixture.framer.WriteDataPadded(id, slices.Contains(more, "end"),
			patternBytes(p.sentBodyBytes[id], n), padding)
		p.sentBodyBytes[id] += n
	}
}

// receive records a batch of complete frames written by the connection under
// test.
func (p *scriptedPeer) receive(b []byte) {
	b, greets := bytes.CutPrefix(b, []byte(http2.ClientPreface))
	if greets {
		p.runner.appendOutputLinef(0, "< PREFACE")
	}
	for p.receivedBytes.Write(b); p.receivedBytes.Len() > 0; {
		frame, err := p.framer.ReadFrame()
		if err != nil {
			p.runner.t.Errorf("the connection sent an invalid frame: %v", err)
			return
		}
		p.runner.appendOutputLinef(frame.Header().StreamID, "< %s", p.describeFrame(frame))
	}
}

func (p *scriptedPeer) describeFrame(frame http2.Frame) string {
	h := frame.Header()
	text := fmt.Sprintf("%v %d", h.Type, h.StreamID)
	if f, ok := frame.(interface{ StreamEnded() bool }); ok && f.StreamEnded() {
		text += " end"
	}
	switch f := frame.(type) {
	case *http2.DataFrame:
		if !bytes.Equal(f.Data(), patternBytes(p.receivedBodyBytes[h.StreamID], len(f.Data()))) {
			p.runner.t.Errorf("stream %d: the sent bytes differ from those written", h.StreamID)
		}
		p.receivedBodyBytes[h.StreamID] += len(f.Data())
		return fmt.Sprintf("%s, %d bytes", text, h.Length)
	case *http2.HeadersFrame:
		return text + p.describeFragment(f.HeaderBlockFragment(), f.HeadersEnded())
	case *http2.ContinuationFrame:
		return text + p.describeFragment(f.HeaderBlockFragment(), f.HeadersEnded())
	case *http2.RSTStreamFrame:
		return fmt.Sprintf("%s %v", text, f.ErrCode)
	case *http2.WindowUpdateFrame:
		return fmt.Sprintf("%s %d", text, f.Increment)
	case *http2.GoAwayFrame:
		return strings.TrimSpace(fmt.Sprintf("GOAWAY last=%d %v %s", f.LastStreamID, f.ErrCode, f.DebugData()))
	case *http2.PingFrame:
		if f.IsAck() {
			return "PONG"
		}
		return fmt.Sprintf("PING %s", f.Data[:])
	case *http2.SettingsFrame:
		if f.IsAck() {
			return "ACK"
		}
		text = "SETTINGS"
		_ = f.ForeachSetting(func(s http2.Setting) error {
			text += fmt.Sprintf(" %d=%d", s.ID, s.Val)
			return nil
		})
	}
	return text
}

// describeFragment describes a header block fragment. A never-indexed header is
// followed by "!".
func (p *scriptedPeer) describeFragment(b []byte, last bool) (text string) {
	if p.headerBlock = append(p.headerBlock, b...); !last || len(p.headerBlock) > 1000 {
		text = fmt.Sprintf(", %d bytes", len(b))
	}
	if !last {
		return text
	}
	list, err := p.decoder.DecodeFull(p.headerBlock)
	if p.headerBlock = nil; err != nil {
		p.runner.t.Error(err)
	}
	for _, f := range list {
		if text += " " + f.Name + "=" + abbreviateTrailingPadding(f.Value); f.Sensitive {
			text += "!"
		}
	}
	return text
}

// abbreviateTrailingPadding replaces a long trailing run of "x" in s with the
// script notation "x*N".
func abbreviateTrailingPadding(s string) string {
	if head := strings.TrimRight(s, "x"); len(s)-len(head) > 20 {
		return fmt.Sprintf("%sx*%d", head, len(s)-len(head))
	}
	return s
}
