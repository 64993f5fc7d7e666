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
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A fakeTransportWithCannedInput returns fixed input in reads of at most
// readSize bytes, followed by io.EOF. If supportsBulkIO is set, every third
// call to ReadNonBlocking returns ErrWouldBlock.
type fakeTransportWithCannedInput struct {
	*bytes.Reader
	readSize       int
	supportsBulkIO bool
	readAttempts   int
}

func (c *fakeTransportWithCannedInput) SupportsVectoredIO() bool { return c.supportsBulkIO }

func (c *fakeTransportWithCannedInput) ReadNonBlocking(p []byte) (int, error) {
	if c.readAttempts++; c.readAttempts%3 == 0 {
		return 0, ErrWouldBlock
	}
	return c.Read(p)
}

func (c *fakeTransportWithCannedInput) WriteBuffers(bufs [][]byte) (n int64, _ error) {
	for _, p := range bufs {
		n += int64(len(p))
	}
	return n, nil
}

func (c *fakeTransportWithCannedInput) Read(p []byte) (int, error) {
	return c.Reader.Read(p[:min(len(p), c.readSize)])
}

func (c *fakeTransportWithCannedInput) Write(p []byte) (int, error) { return len(p), nil }

func (c *fakeTransportWithCannedInput) Close() error { return nil }

// FuzzServer feeds a server arbitrary bytes after a valid preface. The server
// must terminate, leak nothing, and behave the same however the input is split
// into reads.
func FuzzServer(f *testing.F) {
	var seed bytes.Buffer
	fr := http2.NewFramer(&seed, nil)
	var block bytes.Buffer
	enc := hpack.NewEncoder(&block)
	for _, kv := range [][2]string{
		{":method", "POST"}, {":scheme", "http"}, {":path", "/echo"}, {":authority", "a"}, {"cookie", "a=1"},
	} {
		_ = enc.WriteField(hpack.HeaderField{Name: kv[0], Value: kv[1]})
	}
	_ = fr.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      1,
		BlockFragment: block.Bytes(),
		EndHeaders:    true,
		PadLength:     3,
	})
	_ = fr.WriteData(1, false, []byte("hello"))
	_ = fr.WriteDataPadded(1, true, []byte("end"), make([]byte, 9))
	_ = fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 3, BlockFragment: block.Bytes()[:4]})
	_ = fr.WriteContinuation(3, true, block.Bytes()[4:])
	_ = fr.WriteWindowUpdate(3, 7)
	_ = fr.WriteRSTStream(3, 8)
	_ = fr.WritePing(false, [8]byte{})
	f.Add(seed.Bytes(), uint16(5))
	f.Add([]byte{}, uint16(1))
	long := bytes.NewBuffer(bytes.Clone(seed.Bytes()))
	fr = http2.NewFramer(long, nil)
	_ = fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 5, BlockFragment: block.Bytes(), EndHeaders: true})
	_ = fr.WriteData(5, false, make([]byte, 16384))
	_ = fr.WriteData(5, false, make([]byte, 9000))
	_ = fr.WriteDataPadded(5, false, make([]byte, 9000), make([]byte, 9))
	_ = fr.WriteData(5, true, make([]byte, 10000))
	f.Add(long.Bytes(), uint16(16000))
	settings := string(appendSettings(nil))
	f.Fuzz(func(t *testing.T, data []byte, readSize uint16) {
		budget := NewBudget(1 << 20)
		stats := [3]Stats{}
		for i, size := range []int{int(readSize)%4096 + 1, 1 << 20, int(readSize) + 1} {
			in := &fakeTransportWithCannedInput{
				Reader:         bytes.NewReader(append([]byte(http2.ClientPreface+settings), data...)),
				readSize:       size,
				supportsBulkIO: i == 2,
			}
			c := NewServer(in, Options{Budget: budget, Logger: slog.New(slog.DiscardHandler)}, fixtureHandler)
			done := make(chan struct{})
			go func() {
				_ = c.Serve()
				close(done)
			}()
			select {
			case <-done:
			case <-time.After(10 * time.Second):
				t.Fatal("Serve does not return")
			}
			if n := c.ActiveStreams(); n != 0 {
				t.Fatalf("ActiveStreams() = %d, want 0", n)
			}
			stats[i] = c.Stats()
			// A handler is counted as finished before its unread data is
			// released (see Conn.runHandler), so poll.
			testutil.Eventually(t, "all resources to be released", func() error {
				c.mu.Lock()
				n := c.runningHandlerCount
				c.mu.Unlock()
				if n == 0 && budget.RecvWindowGrowthBytes() == 0 && budget.QueuedBytes() == 0 &&
					budget.HeldBytes() == 0 {
					return nil
				}
				return fmt.Errorf("left: %d handlers, and in the budget %d, %d and %d", n,
					budget.RecvWindowGrowthBytes(),
					budget.QueuedBytes(), budget.HeldBytes())
			})
		}
		for _, other := range stats[1:] {
			if stats[0].StreamsOpened != other.StreamsOpened && stats[0].StreamsRefused == 0 &&
				other.StreamsRefused == 0 {
				t.Errorf("Stats() in pieces = %+v, want the same streams as %+v", stats[0], other)
			}
		}
	})
}

// FuzzClient feeds a client arbitrary bytes as the responses to three requests.
func FuzzClient(f *testing.F) {
	var seed bytes.Buffer
	fr := http2.NewFramer(&seed, nil)
	_ = fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte{0x88}, EndHeaders: true})
	_ = fr.WriteData(1, true, []byte("hello"))
	_ = fr.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      3,
		BlockFragment: []byte{0x8d},
		EndHeaders:    true,
		EndStream:     true,
	})
	_ = fr.WriteRSTStream(5, 7)
	_ = fr.WriteGoAway(3, 0, nil)
	f.Add(seed.Bytes(), uint16(9))
	settings := string(appendSettings(nil))
	f.Fuzz(func(t *testing.T, data []byte, readSize uint16) {
		in := &fakeTransportWithCannedInput{
			Reader:         bytes.NewReader(append([]byte(settings), data...)),
			readSize:       int(readSize)%4096 + 1,
			supportsBulkIO: readSize%2 == 0,
		}
		budget := NewBudget(1 << 20)
		c := NewClient(in, Options{Budget: budget, Logger: slog.New(slog.DiscardHandler)})
		var all sync.WaitGroup
		for _, h := range []*message.Head{getRequest("/"), {Method: "HEAD", Path: "/"}, connectHead()} {
			s := openStream(t, c, h, h.Method != "CONNECT")
			all.Go(func() {
				for {
					var in message.Head
					end, err := s.ReadHead(&in)
					if err != nil {
						break
					}
					if end || !in.IsInformational() {
						_, _ = io.Copy(io.Discard, struct{ io.Reader }{s})
						break
					}
				}
				s.Reset(message.Cancel)
			})
		}
		_ = c.Serve()
		done := make(chan struct{})
		go func() {
			all.Wait()
			close(done)
		}()
		select {
		case <-done:
		case <-time.After(10 * time.Second):
			t.Fatal("a stream is still blocked after 10s, want it to end")
		}
		if n := c.ActiveStreams(); n != 0 {
			t.Errorf("ActiveStreams() = %d, want 0", n)
		}
		if budget.RecvWindowGrowthBytes() != 0 || budget.QueuedBytes() != 0 {
			t.Errorf("budget holds %d bytes of window growth and %d queued, want 0 and 0",
				budget.RecvWindowGrowthBytes(), budget.QueuedBytes())
		}
	})
}

// FuzzFrameHeader verifies that parsing and re-encoding a frame header yields
// the same bytes.
func FuzzFrameHeader(f *testing.F) {
	f.Add([]byte{0, 0, 5, 0, 1, 0, 0, 0, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) < frameHeaderLen {
			return
		}
		h := parseFrameHeader(b)
		again := appendFrameHeader(nil, h.length, h.typ, h.flags, h.streamID)
		b[5] &= 0x7f // the reserved bit
		if !bytes.Equal(again, b[:frameHeaderLen]) {
			t.Errorf("encoded header = %x, want the parsed %x", again, b[:frameHeaderLen])
		}
	})
}

var _ io.ReadWriteCloser = (*fakeTransportWithCannedInput)(nil)
