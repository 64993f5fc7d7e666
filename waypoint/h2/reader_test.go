package h2

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// What is whole is handled before the reader waits. A peer may send any frame as its last word for a long time, behind any other and in
// records of any size; whoever it is for sees it without another byte coming.
//
// Each connection here gets the same frames, and the peer falls silent at some places: every 499 bytes, beginning at another byte for each
// connection, so that there is a silence behind every byte. Whenever the reader waits, what the streams' users and the peer have seen has to
// be what the frames so far say.
func TestCompleteFramesAreHandledBeforeBlocking(t *testing.T) {
	const every = 499
	step := 1
	if testing.Short() {
		step = 23
	}
	for _, role := range []string{"server", "client"} {
		for _, bulk := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, bulk %v", role, bulk), func(t *testing.T) {
				s := newPeerScript(role == "client", 1<<14, minBlockSize+10)
				for first := 0; first < every; first += step {
					s.play(t, bulk, pauseOffsets(first, len(s.wire), every), 1<<20)
				}
				for record := 1; record <= 64; record += step {
					s.play(t, bulk, pauseOffsets(record*37%every, len(s.wire), every), record)
				}
				for _, record := range []int{1000, 4 << 10, 9009, maxTLSRecord} {
					s.play(t, bulk, pauseOffsets(record%every, len(s.wire), every), record)
				}
			})
			t.Run(fmt.Sprintf("%s, bulk %v, long frames", role, bulk), func(t *testing.T) {
				for _, size := range []int{1<<14 + 1, 1 << 16, 262_080, 1 << 20} {
					s := newPeerScript(role == "client", size, size)
					for near := -12; near <= 12; near += min(step, 3) { // each frame's end, and the bytes around it
						var at []int
						for _, end := range s.frameEnds {
							if k := end + near; k > 0 && k < len(s.wire) && (len(at) == 0 || k > at[len(at)-1]) {
								at = append(at, k)
							}
						}
						s.play(t, bulk, at, maxTLSRecord)
					}
				}
			})
		}
	}
}

const maxTLSRecord = 16 << 10

func pauseOffsets(first, end, every int) (at []int) {
	for k := first; k < end; k += every {
		at = append(at, k)
	}
	return at
}

// seen is what can be noticed of a connection's frames.
type observedState struct {
	pingAcks, settingsAcks int // answers to the peer's
	streams                [6]observedStream
}

type observedStream struct {
	heads, body, ends, trailers, resets int
	sent                                int // bytes that went out, for which the peer gave credit
}

// reset notes the end of a stream whose bytes its user may have read or not.
func (v *observedStream) reset() { v.body, v.resets = 0, v.resets+1 }

// script is what a peer sends, and what that means.
type peerScript struct {
	client    bool // of ours
	wire      []byte
	frameEnds []int // of frames
	events    []scriptEvent
}

// event is what is to be seen once the wire's first at bytes have come. bytes more of them are body of a stream, seen one by one.
type scriptEvent struct {
	offset      int
	apply       func(*observedState)
	bytes       int
	streamIndex int // the stream's index
}

// scripted is the stream with that index.
func streamIDForIndex(index int) uint32 { return uint32(2*index + 1) }

// newScript has DATA frames of the sizes long and other, beside each kind of frame that a peer may send. Both are long enough to be read
// into blocks.
func newPeerScript(client bool, long, other int) *peerScript {
	s := &peerScript{client: client}
	var b bytes.Buffer
	fr := http2.NewFramer(&b, nil)
	head := []byte{0x83, 0x86, 0x84, 0x41, 1, 'a'} // POST http /, authority a
	if client {
		head = []byte{0x88, 0x5f, 1, 't'} // 200, content-type t
	} else {
		b.WriteString(http2.ClientPreface)
	}
	add := func(err error, see func(*observedState)) {
		if err != nil {
			panic(err)
		}
		s.frameEnds = append(s.frameEnds, b.Len())
		if see != nil {
			s.events = append(s.events, scriptEvent{offset: b.Len(), apply: see})
		}
	}
	data := func(index, size, pad int, end bool) {
		first := b.Len() + frameHeaderLen
		var padding []byte
		if pad > 0 {
			first++
			padding = make([]byte, pad)
		}
		s.events = append(s.events, scriptEvent{offset: first, bytes: size, streamIndex: index})
		add(fr.WriteDataPadded(streamIDForIndex(index), end, make([]byte, size), padding), func(v *observedState) {
			if end {
				v.streams[index].ends++
			}
		})
	}
	headers := func(index int, end bool) {
		add(fr.WriteHeaders(http2.HeadersFrameParam{
			StreamID: streamIDForIndex(index), BlockFragment: head, EndHeaders: true, EndStream: end,
		}),
			func(v *observedState) {
				v.streams[index].heads++
				if end {
					v.streams[index].ends++
				}
			})
	}
	ping := func() { add(fr.WritePing(false, [8]byte{1}), func(v *observedState) { v.pingAcks++ }) }
	settings := func(list ...http2.Setting) {
		add(fr.WriteSettings(list...), func(v *observedState) { v.settingsAcks++ })
	}
	credit := func(index int, n uint32) {
		add(fr.WriteWindowUpdate(streamIDForIndex(index), n), func(v *observedState) {
			v.streams[index].sent += int(n)
		})
	}

	settings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0})
	add(fr.WriteSettingsAck(), nil)
	headers(0, false)
	data(0, 5, 0, false)
	data(0, long, 0, false)
	data(0, 0, 0, true) // as ztunnel ends a session
	ping()

	// A head in three frames, credit behind long frames, and trailers.
	add(fr.WriteHeaders(http2.HeadersFrameParam{StreamID: streamIDForIndex(1), BlockFragment: head[:1]}), nil)
	add(fr.WriteContinuation(streamIDForIndex(1), false, head[1:3]), nil)
	add(fr.WriteContinuation(streamIDForIndex(1), true, head[3:]), func(v *observedState) { v.streams[1].heads++ })
	credit(1, 100)
	data(1, other, 0, false)
	credit(1, 50)
	data(1, other, 0, false)
	data(1, other, 200, false)
	settings()
	data(1, other, 0, false)
	add(fr.WriteHeaders(http2.HeadersFrameParam{
		StreamID: streamIDForIndex(1), BlockFragment: []byte{0x5f, 1, 't'}, EndHeaders: true, EndStream: true,
	}),
		func(v *observedState) { v.streams[1].ends++; v.streams[1].trailers++ })

	headers(2, false)
	data(2, other, 0, false)
	add(fr.WriteRSTStream(streamIDForIndex(2), http2.ErrCodeCancel), func(v *observedState) { v.streams[2].reset() })

	headers(3, false)
	data(3, other, 0, false)
	ping()
	data(3, long, 0, true)
	headers(4, true)

	headers(5, false)
	data(5, other, 0, false)
	data(5, 0, 9, true)
	s.wire = b.Bytes()
	return s
}

// until says what is to be seen when so much has come.
func (s *peerScript) expectedAt(at int) (v observedState) {
	for _, e := range s.events {
		if e.bytes > 0 {
			v.streams[e.streamIndex].body += min(max(at-e.offset, 0), e.bytes)
		} else if e.apply != nil && e.offset <= at {
			e.apply(&v)
		}
	}
	return v
}

// play runs a connection whose peer falls silent at the given places.
func (s *peerScript) play(t *testing.T, bulk bool, pauses []int, record int) {
	t.Helper()
	p := &scriptTransport{peerScript: s, bulk: bulk, pauses: pauses, recordSize: record, done: make(chan struct{})}
	p.changed.L = &p.mu
	o := Options{
		InitialWindow: 16 << 20, ConnWindow: 64 << 20, MaxFrameSize: 1 << 20, Logger: slog.New(slog.DiscardHandler),
	}
	var c *Conn
	if s.client {
		c = NewClient(p, o)
		for i := range len(observedState{}.streams) {
			st := openStream(t, c, &message.Head{Method: "POST", Scheme: "http", Authority: "a", Path: "/"}, false)
			go p.consumeStream(st, i)
		}
	} else {
		c = NewServer(p, o, func(st *Stream) { p.consumeStream(st, int(st.id/2)) })
	}
	_ = c.Serve() // ends with the script
	close(p.done)
	if p.failure != "" {
		t.Fatalf("records of %d bytes: %s", record, p.failure)
	}
}

// player is the transport of such a connection, and notes what is seen.
type scriptTransport struct {
	*peerScript
	bulk       bool
	pauses     []int // places that are still to come
	recordSize int
	offset     int
	failure    string
	done       chan struct{}

	mu       sync.Mutex
	changed  sync.Cond
	observed observedState
	out      []byte // of a frame that has not been written as a whole
}

func (p *scriptTransport) observe(change func(*observedState)) {
	p.mu.Lock()
	change(&p.observed)
	p.mu.Unlock()
	p.changed.Broadcast()
}

// follow is the user of a stream.
func (p *scriptTransport) consumeStream(s *Stream, index int) {
	note := func(change func(*observedStream)) { p.observe(func(v *observedState) { change(&v.streams[index]) }) }
	defer func() { <-p.done }() // what a server leaves is reset
	if !p.client && s.WriteHead(okResponse(), false) != nil {
		return
	}
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		return // the connection has ended before
	}
	note(func(v *observedStream) { v.heads++ })
	if index == 1 {
		go func() { _, _ = s.Write(make([]byte, 1000)) }() // as far as there is credit
	}
	for buf := make([]byte, 64<<10); ; {
		n, err := s.Read(buf)
		if n > 0 {
			note(func(v *observedStream) { v.body += n })
		}
		switch {
		case err == io.EOF:
			note(func(v *observedStream) {
				v.ends++
				if s.Trailer() != nil {
					v.trailers++
				}
			})
			return
		case err != nil:
			note((*observedStream).reset)
			return
		}
	}
}

// Read is where the reader waits, if nothing is left to be had.
func (p *scriptTransport) Read(b []byte) (int, error) {
	if p.isPaused() {
		if !p.waitForExpected() || p.offset == len(p.wire) {
			return 0, io.EOF
		}
		p.pauses = p.pauses[1:]
	}
	return p.readNext(b), nil
}

func (p *scriptTransport) isPaused() bool {
	return p.offset == len(p.wire) || len(p.pauses) > 0 && p.pauses[0] == p.offset
}

func (p *scriptTransport) readNext(b []byte) int {
	end := min(len(p.wire), p.offset/p.recordSize*p.recordSize+p.recordSize)
	if len(p.pauses) > 0 {
		end = min(end, p.pauses[0])
	}
	n := copy(b, p.wire[p.offset:end])
	p.offset += n
	return n
}

// allSeen gives the users time to take what has been handed to them.
func (p *scriptTransport) waitForExpected() bool {
	want := p.expectedAt(p.offset)
	late := time.AfterFunc(5*time.Second, func() {
		p.observe(func(*observedState) { p.failure = "late" })
	})
	defer late.Stop()
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.observed != want && p.failure == "" {
		p.changed.Wait()
	}
	if p.failure != "" {
		p.failure = fmt.Sprintf("when %d bytes of %d have come and the reader waits\nseen %+v\nwant %+v", p.offset,
			len(p.wire), p.observed, want)
		return false
	}
	return true
}

func (p *scriptTransport) SupportsBulk() bool { return p.bulk }

func (p *scriptTransport) ReadReady(b []byte) (int, error) {
	if p.isPaused() {
		return 0, ErrNotReady
	}
	return p.readNext(b), nil
}

func (p *scriptTransport) WriteBuffers(bufs [][]byte) (n int64, _ error) {
	for _, b := range bufs {
		k, _ := p.Write(b)
		n += int64(k)
	}
	return n, nil
}

// Write sees the answers to the peer's frames.
func (p *scriptTransport) Write(b []byte) (int, error) {
	p.out = append(p.out, b...)
	p.out = bytes.TrimPrefix(p.out, []byte(http2.ClientPreface))
	for len(p.out) >= frameHeaderLen {
		h := parseFrameHeader(p.out)
		if len(p.out) < frameHeaderLen+h.length {
			break
		}
		p.out = p.out[frameHeaderLen+h.length:]
		p.observe(func(v *observedState) {
			switch {
			case h.typ == framePing && h.has(flagAck):
				v.pingAcks++
			case h.typ == frameSettings && h.has(flagAck):
				v.settingsAcks++
			case h.typ == frameData:
				v.streams[h.streamID/2].sent += h.length
			}
		})
	}
	return len(b), nil
}

func (p *scriptTransport) Close() error { return nil }

var _ BulkTransport = (*scriptTransport)(nil)
