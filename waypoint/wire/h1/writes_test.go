package h1

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A frameRecorder is a connection that records each write as one frame.
type frameRecorder struct {
	fakeZeroCopyConn
	frames []string
}

func (f *frameRecorder) WriteFramed(before, p []byte, b message.Block, after []byte) error {
	f.frames = append(f.frames, string(slices.Concat(before, p, after)))
	if b != nil {
		b.Free()
	}
	return nil
}

func (f *frameRecorder) Write(p []byte) (int, error) { return len(p), f.WriteFramed(nil, p, nil, nil) }

// TestChunkIsWrittenAsOneFrame verifies that a chunk's size line, data and CRLF
// are written as one frame, which for the first chunk also includes the
// headers.
func TestChunkIsWrittenAsOneFrame(t *testing.T) {
	f := &frameRecorder{
		fakeZeroCopyConn: fakeZeroCopyConn{
			memConn: memConn{unreadInput: []byte("GET / HTTP/1.1\r\nhost: a\r\n\r\n")},
			rng:     rand.New(rand.NewPCG(1, 1)),
		},
	}
	s, err := newServerConn(f, Options{}).WaitForNextRequest()
	testutil.NoError(t, err)
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		t.Fatal(err)
	}
	testutil.NoError(t, s.WriteHead(&message.Head{Status: 200}, false))
	long := strings.Repeat("x", 0x4000)
	if _, err := s.Write([]byte(long)); err != nil {
		t.Fatal(err)
	}
	f.unfreedBufferCount = 1
	err = message.WriteBlock(s, &testZeroCopyBuffer{[]byte(long), &f.fakeZeroCopyConn})
	if err != nil || f.unfreedBufferCount != 0 {
		t.Fatalf("WriteBlock() = %v with %v buffers not freed, want nil and 0", err, f.unfreedBufferCount)
	}
	if _, err := s.Write([]byte("short")); err != nil {
		t.Fatal(err)
	}
	testutil.NoError(t, s.CloseWrite(nil))
	chunk := "4000\r\n" + long + "\r\n"
	want := []string{
		"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n" + chunk, chunk, "5\r\nshort\r\n", "0\r\n\r\n",
	}
	if !slices.Equal(f.frames, want) {
		for i, got := range f.frames {
			t.Errorf("frame %d has %d bytes: %.80q, want one frame per chunk", i+1, len(got), got)
		}
	}
}
