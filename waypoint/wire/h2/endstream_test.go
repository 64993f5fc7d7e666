package h2

import (
	"io"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestEndOfStreamFollowsLastByte verifies that the end of a tunnel is sent
// without waiting for a timer or for another frame from the peer, whether or
// not the data has filled the flow-control window.
func TestEndOfStreamFollowsLastByte(t *testing.T) {
	o := Options{KeepaliveInterval: 10 * time.Second, KeepaliveTimeout: 20 * time.Second}
	runWithConnPairInSynctest(t, o, o, echoHandler, func(_, client *Conn) {
		for _, size := range []int64{0, 1, defaultWindow, defaultWindow + 1, 3 << 20} {
			s := openStream(t, client, connectHead(), false)
			readHead(t, s)
			go func() {
				// The reader detects missing bytes.
				_, _ = s.Write(make([]byte, size))
				_ = s.CloseWrite(nil)
			}()
			_, err := io.CopyN(io.Discard, s, size)
			testutil.NoError(t, err)
			lastByteAt := time.Now()
			rest, err := io.ReadAll(s)
			if err != nil {
				t.Errorf("after %d bytes: ReadAll(): %v", size, err)
				continue
			}
			if len(rest) > 0 {
				t.Errorf("after %d bytes: read %d more bytes, want none", size, len(rest))
			}
			if d := time.Since(lastByteAt); d != 0 {
				t.Errorf("after %d bytes: EOF arrived after %v, want it at once", size, d)
			}
		}
	})
}
