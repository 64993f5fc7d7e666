package h2

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc/test/bufconn"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestFixtures runs the scripts in testdata/*.txt. Each section uses one
// connection, which is a server or a client depending on the file's "role" line.
//
// Lines that start with ">" are frames that the peer sends, and lines with "!"
// are local actions such as client requests. Each group of these lines is
// followed by the expected output: "<" for frames that the connection sent, and
// "=" for results that its caller saw. DATA frames are joined and END_STREAM
// has a separate line, because the writer may split or merge frames.
//
// The scripts run in simulated time, because window sizes and rate limits
// depend on the clock.
func TestFixtures(t *testing.T) {
	golden.RunArchives(t, "testdata/*.txt", func(t *testing.T, in golden.Archive) golden.Archive {
		role := "server"
		if strings.Contains(in.Description, "\nrole client\n") {
			role = "client"
		}
		for i, s := range in.Sections {
			synctest.Test(t, func(t *testing.T) { in.Sections[i].Text = runFrameScript(t, s, role) })
		}
		return in
	})
}

// runFrameScript runs the script in s and returns it with the expected
// output replaced by the actual output.
func runFrameScript(t *testing.T, s golden.Section, role string) string {
	var out strings.Builder
	var f *frameFixture
	pending := false
	finish := func() {
		if f != nil && pending {
			out.WriteString(f.collectOutput())
		}
		pending = false
	}
	sc := bufio.NewScanner(strings.NewReader(s.Text))
	for sc.Scan() {
		line := sc.Text()
		switch {
		case strings.HasPrefix(line, "<"), strings.HasPrefix(line, "="):
			continue
		case strings.HasPrefix(line, ">"), strings.HasPrefix(line, "!"):
			if f == nil {
				f = newFrameFixture(t, s.Name, role, "")
			}
			f.runScriptLine(line)
			pending = true
			out.WriteString(line + "\n")
			continue
		}
		finish()
		if v, ok := strings.CutPrefix(line, "options "); ok {
			f = newFrameFixture(t, s.Name, role, v)
		}
		out.WriteString(line + "\n")
	}
	finish()
	if f != nil {
		f.close()
	}
	return out.String()
}

type frameFixture struct {
	t                  *testing.T
	title              string
	peerConn           net.Conn
	conn               *Conn
	framer             *http2.Framer
	headerBlockBuf     bytes.Buffer
	enc                *hpack.Encoder
	clientOrServerRole string

	mu          sync.Mutex
	sentFrames  []string // frames sent by conn
	resultLines []string
}

// newFrameFixture connects a [Conn] to a scripted peer in memory. It must be
// called in a synctest bubble.
func newFrameFixture(t *testing.T, title, role, options string) *frameFixture {
	l := bufconn.Listen(1 << 20)
	defer func() { _ = l.Close() }()
	accepted := make(chan net.Conn)
	go func() { accepted <- testutil.Must(l.Accept()) }()
	ours, theirs := testutil.Must(l.Dial()), <-accepted
	f := &frameFixture{t: t, title: title, peerConn: theirs, clientOrServerRole: role}
	f.enc = hpack.NewEncoder(&f.headerBlockBuf)
	f.framer = http2.NewFramer(theirs, bufio.NewReader(theirs))
	f.framer.AllowIllegalWrites = true
	f.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	o := Options{
		MaxConcurrentStreams: 3,
		MaxHeaderListSize:    1000,
		InitialWindow:        100,
		Logger:               slog.New(slog.DiscardHandler),
	}
	raw := false
	for _, opt := range strings.Fields(options) {
		k, v, _ := strings.Cut(opt, "=")
		n, _ := strconv.Atoi(v)
		switch k {
		case "connect-protocol":
			o.EnableConnectProtocol = true
		case "raw":
			raw = true
		case "resets":
			o.AbuseLimits.MaxStreamResetBurst = n
			o.AbuseLimits.ResetsPerSecond = 1
		case "controls":
			o.AbuseLimits.ControlFrameBurst = n
			o.AbuseLimits.ControlFramesPerSecond = 1
		case "continuations":
			o.AbuseLimits.MaxContinuations = n
		case "informational":
			o.AbuseLimits.MaxInformationalResponses = n
		default:
			t.Fatal("unknown option ", opt)
		}
	}
	if role == "server" {
		f.conn = NewServer(ours, o, fixtureHandler)
	} else {
		f.conn = NewClient(ours, o)
		first := make([]byte, len(http2.ClientPreface))
		go func() { _ = f.conn.Serve() }()
		if _, err := io.ReadFull(theirs, first); err != nil || string(first) != http2.ClientPreface {
			t.Fatalf("read %q, %v, want the client preface", first, err)
		}
	}
	if role == "server" {
		go func() { _ = f.conn.Serve() }()
	}
	go f.collectFrames()
	if !raw {
		if role == "server" {
			_, _ = io.WriteString(theirs, http2.ClientPreface)
		}
		_ = f.framer.WriteSettings()
		_ = f.framer.WriteSettingsAck()
		f.awaitSentFrames() // discard the initial frames
	}
	return f
}

func (f *frameFixture) close() {
	_ = f.peerConn.Close()
	f.conn.Close(nil)
}

// runScriptLine runs one line and waits for its effects.
func (f *frameFixture) runScriptLine(line string) {
	defer synctest.Wait()
	words := splitQuoted(line)
	if words[0] == "!" {
		f.runClientAction(words[1:])
		return
	}
	typ, id := words[1], uint32(0)
	words = words[2:]
	if len(words) > 0 {
		if n, err := strconv.ParseUint(words[0], 10, 32); err == nil {
			id = uint32(n)
			words = words[1:]
		}
	}
	end, more, pad, repeat := false, false, -1, 1
	var rest []string
	for _, w := range words {
		switch {
		case w == "end":
			end = true
		case w == "more": // no END_HEADERS
			more = true
		case strings.HasPrefix(w, "pad="):
			pad, _ = strconv.Atoi(w[4:])
		case strings.HasPrefix(w, "times="):
			repeat, _ = strconv.Atoi(w[6:])
		default:
			rest = append(rest, w)
		}
	}
	for range repeat {
		f.sendFrame(typ, id, end, more, pad, rest)
	}
}

func (f *frameFixture) sendFrame(typ string, id uint32, end, more bool, pad int, rest []string) {
	arg := strings.Join(rest, " ")
	n, _ := strconv.ParseInt(arg, 10, 64)
	switch typ {
	case "HEADERS", "CONTINUATION":
		f.headerBlockBuf.Reset()
		priority := http2.PriorityParam{}
		for _, kv := range rest {
			i := strings.Index(kv[1:], "=") + 1
			name, value := kv[:i], kv[i+1:]
			if name == "depends" {
				on, _ := strconv.Atoi(value)
				priority.StreamDep = uint32(on)
				continue
			}
			if k, ok := strings.CutPrefix(value, "x*"); ok {
				count, _ := strconv.Atoi(k)
				value = strings.Repeat("x", count)
			}
			_ = f.enc.WriteField(hpack.HeaderField{Name: name, Value: value})
		}
		if typ == "CONTINUATION" {
			_ = f.framer.WriteContinuation(id, !more, f.headerBlockBuf.Bytes())
			return
		}
		_ = f.framer.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      id,
			BlockFragment: f.headerBlockBuf.Bytes(),
			EndStream:     end,
			EndHeaders:    !more,
			PadLength:     uint8(max(pad, 0)),
			Priority:      priority,
		})
	case "DATA":
		data := []byte(arg)
		if strings.HasPrefix(arg, "x*") {
			n, _ = strconv.ParseInt(arg[2:], 10, 64)
			data = bytes.Repeat([]byte("x"), int(n))
		}
		if pad >= 0 {
			_ = f.framer.WriteDataPadded(id, end, data, make([]byte, pad))
		} else {
			_ = f.framer.WriteData(id, end, data)
		}
	case "RST_STREAM":
		_ = f.framer.WriteRSTStream(id, http2.ErrCode(n))
	case "PRIORITY":
		_ = f.framer.WritePriority(id, http2.PriorityParam{StreamDep: uint32(n)})
	case "PING":
		_ = f.framer.WritePing(false, [8]byte{1})
	case "SETTINGS":
		var list []http2.Setting
		for _, kv := range rest {
			k, v, _ := strings.Cut(kv, "=")
			key, _ := strconv.Atoi(k)
			value, _ := strconv.ParseUint(v, 10, 32)
			list = append(list, http2.Setting{ID: http2.SettingID(key), Val: uint32(value)})
		}
		_ = f.framer.WriteSettings(list...)
	case "WINDOW_UPDATE":
		_ = f.framer.WriteWindowUpdate(id, uint32(n))
	case "GOAWAY":
		_ = f.framer.WriteGoAway(id, http2.ErrCode(n), nil)
	case "RAW":
		// The arguments are type, flags, length and a hex payload. The length
		// need not match the payload.
		typ, _ := strconv.Atoi(rest[0])
		flags, _ := strconv.Atoi(rest[1])
		length, _ := strconv.Atoi(rest[2])
		payload := []byte{}
		if len(rest) > 3 {
			payload, _ = hex.DecodeString(rest[3])
		}
		b := appendFrameHeader(nil, length, frameType(typ), uint8(flags), id)
		_, _ = f.peerConn.Write(append(b, payload...))
	case "TEXT":
		_, _ = io.WriteString(f.peerConn, strings.ReplaceAll(arg, `\r\n`, "\r\n"))
	default:
		f.t.Fatal("unknown line: ", typ)
	}
}

// splitQuoted splits line at spaces outside of double quotes, and expands
// escape sequences.
func splitQuoted(line string) []string {
	var out []string
	quoted := false
	for _, w := range strings.FieldsFunc(line, func(r rune) bool {
		if r == '"' {
			quoted = !quoted
		}
		return r == ' ' && !quoted
	}) {
		w = strings.ReplaceAll(w, `"`, "")
		out = append(out, strings.NewReplacer(`\r`, "\r", `\n`, "\n", `\0`, "\x00", `\t`, "\t").Replace(w))
	}
	return out
}

// runClientAction runs a "!" line, which is either "shutdown" or a request
// given as a method and a path or authority.
func (f *frameFixture) runClientAction(words []string) {
	if words[0] == "shutdown" {
		f.conn.Shutdown(0)
		return
	}
	h := &message.Head{Method: words[0], Scheme: "http", Authority: "a", Path: words[1]}
	if words[0] == "CONNECT" {
		h.Authority = words[1]
		h.Path = ""
	}
	end := true
	for _, w := range words[2:] {
		switch k, v, _ := strings.Cut(w, "="); k {
		case "open":
			end = false
		case "upgrade":
			h.Upgrade = v
			end = false
		default:
			h.Fields.Append(k, v)
		}
	}
	s, err := f.conn.Open()
	if err == nil {
		err = s.WriteHead(h, end)
	}
	if err != nil {
		f.recordResult("= " + err.Error())
		return
	}
	go f.readResponse(s)
}

func (f *frameFixture) readResponse(s *Stream) {
	start := fmt.Sprintf("= %d:", s.id)
	line := start
	defer func() { f.recordResult(line) }()
	for {
		var h message.Head
		end, err := s.ReadHead(&h)
		if err != nil {
			line = start + describeError(err)
			return
		}
		line += fmt.Sprintf(" %d", h.Status)
		for _, e := range h.Fields.All() {
			line += " " + e.Name + "=" + e.Value
		}
		if end {
			line += " end"
			return
		}
		if !h.IsInformational() {
			break
		}
	}
	body, err := io.ReadAll(s)
	if err != nil {
		line = start + describeError(err) // the partial body depends on timing
		return
	}
	line += fmt.Sprintf(" %q", body)
	var none header.Fields
	trailer := s.Trailer()
	if trailer == nil {
		trailer = &none
	}
	for _, e := range trailer.All() {
		line += " " + e.Name + "=" + e.Value
	}
}

func describeError(err error) string {
	var e *message.ResetError
	if errors.As(err, &e) && e.IsRefusedStream() {
		return " refused, may be sent again"
	}
	return " " + err.Error()
}

func (f *frameFixture) recordResult(line string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.resultLines = append(f.resultLines, line)
}
