package protocol

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// maxEarlyResetsZtunnelTolerates is the number of streams that may be reset
// before a server built on Rust's h2, such as ztunnel, has accepted them. One
// more reset makes the server close the connection, and with it the tunnels of
// all clients.
const maxEarlyResetsZtunnelTolerates = 20

// TestEarlyResetsStayWithinZtunnelLimit has a client cancel requests before the
// pod's ztunnel has accepted them. ztunnel closes a connection after too many
// such resets. The test verifies that the proxy stays below that limit.
func TestEarlyResetsStayWithinZtunnelLimit(t *testing.T) {
	var tunnelCount, maxPendingResets atomic.Int64
	e := startEnvWithCustomPod(t, waypointUnderTest(t), func(addr string, config *tls.Config) {
		l, err := tls.Listen("tcp", addr, config)
		testutil.NoError(t, err)
		t.Cleanup(func() { _ = l.Close() })
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return // the test has ended
				}
				go runFakeZtunnelAndCountResets(c, &tunnelCount, &maxPendingResets)
			}
		}()
	}, removeRBACFilters)
	for range 5 {
		h := e.dialHBONE()
		for i := range 6 {
			tunnel, err := e.openTunnel(h)
			testutil.NoError(t, err)
			_, err = io.WriteString(tunnel, http2.ClientPreface)
			f := http2.NewFramer(tunnel, nil)
			testutil.NoError(t, errors.Join(err, f.WriteSettings()))
			for id := uint32(1); id < 160; id += 2 {
				testutil.NoError(t, writeRequestHeaders(f, id, "/"))
			}
			time.Sleep(time.Duration(i) * 100 * time.Microsecond)
			for id := uint32(1); id < 160; id += 2 {
				testutil.NoError(t, f.WriteRSTStream(id, http2.ErrCodeCancel))
			}
		}
	}
	time.Sleep(100 * time.Millisecond) // let the last frames arrive
	if got := maxPendingResets.Load(); got > maxEarlyResetsZtunnelTolerates {
		t.Errorf("%d streams were reset before the server accepted them, want at most %d",
			got, maxEarlyResetsZtunnelTolerates)
	}
	t.Logf("%d tunnels, at most %d unseen", tunnelCount.Load(), maxPendingResets.Load())
}

// runFakeZtunnelAndCountResets runs a fake HBONE server on c that imitates
// Rust's h2 library: it reads all available frames before it accepts new
// streams. A client can therefore reset a stream that the server has not
// accepted yet.
//
// The function stores in maxPendingResets the largest number of such streams at
// any one time. It adds the total number of streams to tunnelCount.
func runFakeZtunnelAndCountResets(c net.Conn, tunnelCount, maxPendingResets *atomic.Int64) {
	defer func() { _ = c.Close() }() // best-effort cleanup
	if _, err := io.ReadFull(c, make([]byte, len(http2.ClientPreface))); err != nil {
		return
	}
	f := http2.NewFramer(c, nil)
	if f.WriteSettings() != nil {
		return
	}
	const header = 9
	buf, have := make([]byte, 64<<10), 0
	for {
		n, err := c.Read(buf[have:])
		if err != nil {
			return
		}
		have += n
		unseen, resets := map[uint32]bool{}, int64(0)
		b := buf[:have]
		for len(b) >= header {
			size := header + int(b[0])<<16 + int(b[1])<<8 + int(b[2])
			if len(b) < size {
				break
			}
			id, ack := binary.BigEndian.Uint32(b[5:]), b[4]&1 != 0
			typ := http2.FrameType(b[3])
			switch {
			case typ == http2.FrameHeaders:
				tunnelCount.Add(1)
				unseen[id] = true
			case typ == http2.FrameRSTStream && unseen[id]:
				resets++
				delete(unseen, id)
			case typ == http2.FrameSettings && !ack:
				err = f.WriteSettingsAck()
			case typ == http2.FramePing && !ack:
				err = f.WritePing(true, [8]byte(b[header:size]))
			}
			if err != nil {
				return
			}
			b = b[size:]
		}
		have = copy(buf, b)
		for old := maxPendingResets.Load(); resets > old &&
			!maxPendingResets.CompareAndSwap(old, resets); old = maxPendingResets.Load() {
		}
		for id := range unseen {
			if f.WriteHeaders(http2.HeadersFrameParam{
				StreamID:      id,
				EndHeaders:    true,
				BlockFragment: encodeHeaders(":status", "200"),
			}) != nil {
				return
			}
		}
	}
}
