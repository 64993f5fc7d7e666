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

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestCompleteFramesAreHandledBeforeBlocking verifies that a connection
// processes every complete frame before it blocks on the next read. A peer may
// go silent after any frame, whatever its TLS record size, so a frame must take
// effect without further input.
//
// The test sends the same frames over many connections. The peer pauses every
// 499 bytes, with a different first pause for each connection, so that every
// byte is followed by a pause on some connection. At each pause, the test
// checks that all frames so far have taken effect.
func TestCompleteFramesAreHandledBeforeBlocking(t *testing.T) {
	const every = 499
	step := 1
	if testing.Short() {
		step = 23
	}
	for _, role := range []string{"server", "client"} {
		for _, bulk := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, bulk %v", role, bulk), func(t *testing.T) {
				s := newPeerScript(role == "client", 1<<14, minZeroCopyBytes+10)
				for first := 0; first < every; first += step {
					s.sendAndVerify(t, bulk, makeEvenlySpacedOffsets(first, len(s.wireBytes), every), 1<<20)
				}
				for record := 1; record <= 64; record += step {
					s.sendAndVerify(t, bulk, makeEvenlySpacedOffsets(record*37%every, len(s.wireBytes), every), record)
				}
				for _, record := range []int{1000, 4 << 10, 9009, maxTLSRecord} {
					s.sendAndVerify(t, bulk, makeEvenlySpacedOffsets(record%every, len(s.wireBytes), every), record)
				}
			})
			t.Run(fmt.Sprintf("%s, bulk %v, long frames", role, bulk), func(t *testing.T) {
				for _, size := range []int{1<<14 + 1, 1 << 16, 262_080, 1 << 20} {
					s := newPeerScript(role == "client", size, size)
					// Pause at and around each frame's end.
					for near := -12; near <= 12; near += min(step, 3) {
						var at []int
						for _, end := range s.frameEndOffsets {
							if k := end + near; k > 0 && k < len(s.wireBytes) && (len(at) == 0 || k > at[len(at)-1]) {
								at = append(at, k)
							}
						}
						s.sendAndVerify(t, bulk, at, maxTLSRecord)
					}
				}
			})
		}
	}
}

const maxTLSRecord = 16 << 10

func makeEvenlySpacedOffsets(first, end, every int) (at []int) {
	for k := first; k < end; k += every {
		at = append(at, k)
	}
	return at
}

// observedConnState holds the observable effects of the frames that a
// connection has received.
type observedConnState struct {
	pingAcks, settingsAcks int // acknowledgments sent to the peer
	countsPerStream        [6]streamEventCounts
}

type streamEventCounts struct {
	headerBlockCount, bodyBytes, endStreamCount, trailerCount, resetCount int
	// Bytes sent with the peer's credit.
	bodyBytesSent int
}

// recordReset counts a reset of the stream. It also sets the count of received
// body bytes to zero, because the test cannot predict how much of the body was
// read before the reset.
func (c *streamEventCounts) recordReset() {
	c.bodyBytes = 0
	c.resetCount++
}

// A scriptedPeerInput holds the bytes that a peer sends and their expected
// effects.
type scriptedPeerInput struct {
	isInputForClient bool // the connection under test is a client
	wireBytes        []byte
	frameEndOffsets  []int // offsets in wire
	expectedEvents   []expectedFrameEffect
}

// An expectedFrameEffect describes the expected effect of one frame from the
// simulated peer. The field offset is a position in the peer's byte stream.
// Once the connection has read that many bytes, the test must observe the
// change that applyToConnState describes.
//
// For DATA, bodyBytes bytes of payload start at that position instead. Each of
// them must be readable from the stream as soon as it arrives.
type expectedFrameEffect struct {
	afterBytesRead    int
	applyToConnState  func(*observedConnState)
	dataPayloadLen    int
	targetStreamIndex int // the stream that receives the body
}

// streamIDForIndex returns the ID of the client stream with the given
// zero-based index.
func streamIDForIndex(index int) uint32 { return uint32(2*index + 1) }

// newPeerScript returns the HTTP/2 frames that a simulated peer sends, with the
// expected effect of each. It interleaves large DATA frames with every other
// frame type. The argument client is true if the connection under test is a
// client. The two integers are sizes for the DATA frames, and must be large
// enough to trigger zero-copy reads.
func newPeerScript(client bool, long, other int) *scriptedPeerInput {
	s := &scriptedPeerInput{isInputForClient: client}
	var b bytes.Buffer
	fr := http2.NewFramer(&b, nil)
	head := []byte{0x83, 0x86, 0x84, 0x41, 1, 'a'} // POST http /, authority a
	if client {
		head = []byte{0x88, 0x5f, 1, 't'} // 200, content-type t
	} else {
		b.WriteString(http2.ClientPreface)
	}
	add := func(err error, see func(*observedConnState)) {
		if err != nil {
			panic(err)
		}
		s.frameEndOffsets = append(s.frameEndOffsets, b.Len())
		if see != nil {
			s.expectedEvents = append(s.expectedEvents,
				expectedFrameEffect{afterBytesRead: b.Len(), applyToConnState: see})
		}
	}
	data := func(index, size, pad int, end bool) {
		first := b.Len() + frameHeaderLen
		var padding []byte
		if pad > 0 {
			first++
			padding = make([]byte, pad)
		}
		s.expectedEvents = append(s.expectedEvents,
			expectedFrameEffect{afterBytesRead: first, dataPayloadLen: size, targetStreamIndex: index})
		add(fr.WriteDataPadded(streamIDForIndex(index), end, make([]byte, size), padding),
			func(v *observedConnState) {
				if end {
					v.countsPerStream[index].endStreamCount++
				}
			})
	}
	headers := func(index int, end bool) {
		add(fr.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      streamIDForIndex(index),
			BlockFragment: head,
			EndHeaders:    true,
			EndStream:     end,
		}),
			func(v *observedConnState) {
				v.countsPerStream[index].headerBlockCount++
				if end {
					v.countsPerStream[index].endStreamCount++
				}
			})
	}
	ping := func() { add(fr.WritePing(false, [8]byte{1}), func(v *observedConnState) { v.pingAcks++ }) }
	settings := func(list ...http2.Setting) {
		add(fr.WriteSettings(list...), func(v *observedConnState) { v.settingsAcks++ })
	}
	credit := func(index int, n uint32) {
		add(fr.WriteWindowUpdate(streamIDForIndex(index), n), func(v *observedConnState) {
			v.countsPerStream[index].bodyBytesSent += int(n)
		})
	}

	settings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0})
	add(fr.WriteSettingsAck(), nil)
	headers(0, false)
	data(0, 5, 0, false)
	data(0, long, 0, false)
	data(0, 0, 0, true) // how ztunnel ends a session
	ping()

	// Send headers in three frames, WINDOW_UPDATEs next to large frames, and
	// trailers.
	add(fr.WriteHeaders(http2.HeadersFrameParam{StreamID: streamIDForIndex(1), BlockFragment: head[:1]}), nil)
	add(fr.WriteContinuation(streamIDForIndex(1), false, head[1:3]), nil)
	add(fr.WriteContinuation(streamIDForIndex(1), true, head[3:]), func(v *observedConnState) {
		v.countsPerStream[1].headerBlockCount++
	})
	credit(1, 100)
	data(1, other, 0, false)
	credit(1, 50)
	data(1, other, 0, false)
	data(1, other, 200, false)
	settings()
	data(1, other, 0, false)
	add(fr.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      streamIDForIndex(1),
		BlockFragment: []byte{0x5f, 1, 't'},
		EndHeaders:    true,
		EndStream:     true,
	}),
		func(v *observedConnState) {
			v.countsPerStream[1].endStreamCount++
			v.countsPerStream[1].trailerCount++
		})

	headers(2, false)
	data(2, other, 0, false)
	add(fr.WriteRSTStream(streamIDForIndex(2), http2.ErrCodeCancel),
		func(v *observedConnState) { v.countsPerStream[2].recordReset() })

	headers(3, false)
	data(3, other, 0, false)
	ping()
	data(3, long, 0, true)
	headers(4, true)

	headers(5, false)
	data(5, other, 0, false)
	data(5, 0, 9, true)
	s.wireBytes = b.Bytes()
	return s
}

// wantStateAfterReadingBytes returns the effects that the test must observe
// after the connection has read the given number of bytes from the simulated
// peer. The effects include the acknowledgments sent, and the headers, body
// bytes and resets seen on each stream.
func (s *scriptedPeerInput) wantStateAfterReadingBytes(at int) (v observedConnState) {
	for _, e := range s.expectedEvents {
		if e.dataPayloadLen > 0 {
			v.countsPerStream[e.targetStreamIndex].bodyBytes += min(max(at-e.afterBytesRead, 0), e.dataPayloadLen)
		} else if e.applyToConnState != nil && e.afterBytesRead <= at {
			e.applyToConnState(&v)
		}
	}
	return v
}

// sendAndVerify sends the scripted frames to a new connection and checks their
// effects. The peer pauses at the given byte offsets and splits its data into
// records of the given size. The boolean argument enables [LargeBodyTransport]
// support.
func (s *scriptedPeerInput) sendAndVerify(t *testing.T, bulk bool, pauses []int, record int) {
	t.Helper()
	p := &scriptTransport{
		scriptedPeerInput:   s,
		supportsZeroCopyIO:  bulk,
		pauseReadsAtOffsets: pauses,
		tlsRecordSize:       record,
		done:                make(chan struct{}),
	}
	p.observedStateChanged.L = &p.mu
	o := Options{
		InitialWindow: 16 << 20,
		ConnWindow:    64 << 20,
		MaxFrameSize:  1 << 20,
		Logger:        slog.New(slog.DiscardHandler),
	}
	var c *Conn
	if s.isInputForClient {
		c = NewClient(p, o)
		for i := range len(observedConnState{}.countsPerStream) {
			st := openStream(t, c, &message.Head{Method: "POST", Scheme: "http", Authority: "a", Path: "/"}, false)
			go p.readStreamAndRecordEvents(st, i)
		}
	} else {
		c = NewServer(p, o, func(st *Stream) { p.readStreamAndRecordEvents(st, int(st.id/2)) })
	}
	_ = c.Serve() // returns when the script ends
	close(p.done)
	if p.failure != "" {
		t.Fatalf("records of %d bytes: %s", record, p.failure)
	}
}

// A scriptTransport feeds a scriptedPeerInput to a connection and records the
// observed effects.
type scriptTransport struct {
	*scriptedPeerInput
	supportsZeroCopyIO  bool
	pauseReadsAtOffsets []int // offsets of the remaining pauses
	tlsRecordSize       int
	inputByteOffset     int
	failure             string
	done                chan struct{}

	mu                   sync.Mutex
	observedStateChanged sync.Cond
	observedState        observedConnState
	partialOutgoingFrame []byte // an incomplete outgoing frame
}

func (st *scriptTransport) updateObservedState(change func(*observedConnState)) {
	st.mu.Lock()
	change(&st.observedState)
	st.mu.Unlock()
	st.observedStateChanged.Broadcast()
}

// readStreamAndRecordEvents reads s to its end and records the headers, body
// bytes, trailers and resets that it receives.
func (st *scriptTransport) readStreamAndRecordEvents(s *Stream, index int) {
	note := func(change func(*streamEventCounts)) {
		st.updateObservedState(func(v *observedConnState) { change(&v.countsPerStream[index]) })
	}
	defer func() { <-st.done }() // returning early would reset the stream
	if !st.isInputForClient && s.WriteHead(okResponse(), false) != nil {
		return
	}
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		return // the connection ended first
	}
	note(func(c *streamEventCounts) { c.headerBlockCount++ })
	if index == 1 {
		go func() { _, _ = s.Write(make([]byte, 1000)) }() // sends only as much as credit allows
	}
	for buf := make([]byte, 64<<10); ; {
		n, err := s.Read(buf)
		if n > 0 {
			note(func(v *streamEventCounts) { v.bodyBytes += n })
		}
		switch {
		case err == io.EOF:
			note(func(v *streamEventCounts) {
				v.endStreamCount++
				if s.Trailer() != nil {
					v.trailerCount++
				}
			})
			return
		case err != nil:
			note((*streamEventCounts).recordReset)
			return
		}
	}
}

// Read returns the next bytes of the script. At a pause, where a real transport
// would block, it first verifies the observed state.
func (st *scriptTransport) Read(b []byte) (int, error) {
	if st.isPaused() {
		if !st.waitForExpected() || st.inputByteOffset == len(st.wireBytes) {
			return 0, io.EOF
		}
		st.pauseReadsAtOffsets = st.pauseReadsAtOffsets[1:]
	}
	return st.readNext(b), nil
}

func (st *scriptTransport) isPaused() bool {
	return st.inputByteOffset == len(st.wireBytes) ||
		(len(st.pauseReadsAtOffsets) > 0 && st.pauseReadsAtOffsets[0] == st.inputByteOffset)
}

func (st *scriptTransport) readNext(b []byte) int {
	end := min(len(st.wireBytes), st.inputByteOffset/st.tlsRecordSize*st.tlsRecordSize+st.tlsRecordSize)
	if len(st.pauseReadsAtOffsets) > 0 {
		end = min(end, st.pauseReadsAtOffsets[0])
	}
	n := copy(b, st.wireBytes[st.inputByteOffset:end])
	st.inputByteOffset += n
	return n
}

// waitForExpected waits for the observed state to match the expected state,
// and reports whether it did.
func (st *scriptTransport) waitForExpected() bool {
	want := st.wantStateAfterReadingBytes(st.inputByteOffset)
	late := time.AfterFunc(testutil.WaitLimit, func() {
		st.updateObservedState(func(*observedConnState) { st.failure = "late" })
	})
	defer late.Stop()
	st.mu.Lock()
	defer st.mu.Unlock()
	for st.observedState != want && st.failure == "" {
		st.observedStateChanged.Wait()
	}
	if st.failure != "" {
		st.failure = fmt.Sprintf("when %d bytes of %d have come and the reader waits\nseen %+v\nwant %+v",
			st.inputByteOffset,
			len(st.wireBytes), st.observedState, want)
		return false
	}
	return true
}

func (st *scriptTransport) SupportsVectoredIO() bool { return st.supportsZeroCopyIO }

func (st *scriptTransport) ReadNonBlocking(b []byte) (int, error) {
	if st.isPaused() {
		return 0, ErrWouldBlock
	}
	return st.readNext(b), nil
}

func (st *scriptTransport) WriteBuffers(bufs [][]byte) (n int64, _ error) {
	for _, b := range bufs {
		k, _ := st.Write(b)
		n += int64(k)
	}
	return n, nil
}

// Write receives the bytes that the connection under test sends to the
// simulated peer. It parses them into frames, and records frames such as PING
// acknowledgments for the test to check.
func (st *scriptTransport) Write(b []byte) (int, error) {
	st.partialOutgoingFrame = append(st.partialOutgoingFrame, b...)
	st.partialOutgoingFrame = bytes.TrimPrefix(st.partialOutgoingFrame, []byte(http2.ClientPreface))
	for len(st.partialOutgoingFrame) >= frameHeaderLen {
		h := parseFrameHeader(st.partialOutgoingFrame)
		if len(st.partialOutgoingFrame) < frameHeaderLen+h.length {
			break
		}
		st.partialOutgoingFrame = st.partialOutgoingFrame[frameHeaderLen+h.length:]
		st.updateObservedState(func(v *observedConnState) {
			switch {
			case h.typ == framePing && h.has(flagAck):
				v.pingAcks++
			case h.typ == frameSettings && h.has(flagAck):
				v.settingsAcks++
			case h.typ == frameData:
				v.countsPerStream[h.streamID/2].bodyBytesSent += h.length
			}
		})
	}
	return len(b), nil
}

func (st *scriptTransport) Close() error { return nil }

var _ LargeBodyTransport = (*scriptTransport)(nil)
