package h1

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A fakeZeroCopyConn is an in-memory connection that also supports reading and
// writing [message.Block] buffers without copying.
type fakeZeroCopyConn struct {
	memConn
	rng                *rand.Rand
	zeroCopyReadCount  int
	zeroCopyWriteCount int
	unfreedBufferCount int
}

type testZeroCopyBuffer struct {
	data []byte
	conn *fakeZeroCopyConn
}

func (b *testZeroCopyBuffer) Bytes() []byte { return b.data }
func (b *testZeroCopyBuffer) Free()         { b.conn.unfreedBufferCount-- }

func (c *fakeZeroCopyConn) ReadBlock(limit int64) (message.Block, error) {
	n := min(len(c.unreadInput), 1+c.rng.IntN(9000))
	if n == 0 {
		return nil, io.EOF
	}
	if int64(n) > limit {
		return nil, nil //nolint:nilnil // the caller falls back to Read
	}
	b := &testZeroCopyBuffer{c.unreadInput[:n], c}
	c.unreadInput = c.unreadInput[n:]
	c.zeroCopyReadCount++
	c.unfreedBufferCount++
	return b, nil
}

func (c *fakeZeroCopyConn) WriteBlock(b message.Block) error {
	c.writtenOutput = append(c.writtenOutput, b.Bytes()...)
	c.zeroCopyWriteCount++
	b.Free()
	return nil
}

// TestZeroCopyBodyIsUnchanged verifies that a body arrives intact when it is
// forwarded without copying, however the end of the body is delimited.
func TestZeroCopyBodyIsUnchanged(t *testing.T) {
	body := make([]byte, 100_000)
	for i := range body {
		body[i] = byte(i * 31 >> 3)
	}
	var chunked bytes.Buffer
	for i := 0; i < len(body); i += 50_000 {
		fmt.Fprintf(&chunked, "%x\r\n%s\r\n", 50_000, body[i:i+50_000])
	}
	chunked.WriteString("0\r\n\r\n")
	for name, response := range map[string]string{
		"content-length": fmt.Sprintf("content-length: %d\r\n\r\n%s", len(body), body),
		"chunked":        "transfer-encoding: chunked\r\n\r\n" + chunked.String(),
		"until the end":  "\r\n" + string(body),
	} {
		t.Run(name, func(t *testing.T) {
			r := rand.New(rand.NewPCG(3, 4))
			up := &fakeZeroCopyConn{memConn: memConn{unreadInput: []byte("HTTP/1.1 200 OK\r\n" + response)}, rng: r}
			down := &fakeZeroCopyConn{memConn: memConn{unreadInput: []byte("GET / HTTP/1.1\r\nhost: a\r\n\r\n")}, rng: r}
			cs := NewClientConn(up, Options{}).NewStream()
			ss, err := newServerConn(down, Options{}).WaitForNextRequest()
			testutil.NoError(t, err)
			var h message.Head
			if _, err := ss.ReadHead(&h); err != nil {
				t.Fatal(err)
			}
			testutil.NoError(t, cs.WriteHead(&h, true))
			if _, err := cs.ReadHead(&h); err != nil {
				t.Fatal(err)
			}
			testutil.NoError(t, ss.WriteHead(&h, false))
			down.writtenOutput = nil
			copyBodyZeroCopy(t, ss, cs)
			testutil.NoError(t, ss.CloseWrite(nil))
			if up.zeroCopyReadCount < 5 {
				t.Errorf("zero-copy reads = %d, want at least 5", up.zeroCopyReadCount)
			}
			if down.zeroCopyWriteCount < 5 {
				t.Errorf("zero-copy writes = %d, want at least 5", down.zeroCopyWriteCount)
			}
			if up.unfreedBufferCount != 0 {
				t.Errorf("unfreed buffers = %d, want 0", up.unfreedBufferCount)
			}
			// Parse the output to verify its framing.
			again := NewClientConn(&memConn{unreadInput: down.writtenOutput}, Options{}).NewStream()
			testutil.NoError(t, again.WriteHead(&message.Head{Method: "GET", Path: "/", Authority: "a"}, true))
			if _, err := again.ReadHead(&h); err != nil {
				t.Fatal(err)
			}
			got, err := io.ReadAll(struct{ io.Reader }{again})
			if err != nil || !bytes.Equal(got, body) {
				t.Errorf("ReadAll() = %d bytes, %v, want the %v bytes sent", len(got), err, len(body))
			}
		})
	}
}

func copyBodyZeroCopy(t *testing.T, dst, src message.Stream) {
	buf := make([]byte, 700)
	for {
		b, err := src.(message.ZeroCopyReader).ReadBlock(math.MaxInt64)
		testutil.NoError(t, err)
		if b != nil {
			testutil.NoError(t, message.WriteBlock(dst, b))
			continue
		}
		n, err := src.Read(buf)
		if _, werr := dst.Write(buf[:n]); werr != nil {
			t.Fatal(werr)
		}
		if err == io.EOF {
			return
		}
		testutil.NoError(t, err)
	}
}

// TestZeroCopyWriteBeyondContentLengthFails verifies that WriteBlock, like
// Write, fails if it would exceed content-length.
func TestZeroCopyWriteBeyondContentLengthFails(t *testing.T) {
	c := &fakeZeroCopyConn{rng: rand.New(rand.NewPCG(1, 1)), memConn: memConn{}} // fixed seed
	s := NewClientConn(c, Options{}).NewStream()
	h := message.Head{Method: "POST", Path: "/", Authority: "a"}
	h.Fields.Append("content-length", "10000")
	testutil.NoError(t, s.WriteHead(&h, false))
	c.unfreedBufferCount = 1
	err := message.WriteBlock(s, &testZeroCopyBuffer{make([]byte, 10_001), c})
	if err == nil {
		t.Error("WriteBlock() succeeded, want an error")
	}
	if !c.wasReset {
		t.Error("the connection was not reset, want a reset")
	}
	if c.unfreedBufferCount != 0 {
		t.Errorf("unfreed buffers = %d, want 0", c.unfreedBufferCount)
	}
}
