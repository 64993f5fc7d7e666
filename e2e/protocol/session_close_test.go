package protocol

import (
	"bufio"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/e2e/internal/machineload"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

var useFullSizeTransfers = flag.Bool("full", false, "transfer 100 MB instead of small bodies")

// maxCloseDelay is the longest allowed delay between the last byte of a session
// and its close, on an idle machine.
const maxCloseDelay = 100 * time.Millisecond

// TestSessionClosesAfterLastByte verifies that the close of a session follows
// its last byte promptly, both on a TCP port and after a protocol upgrade. The
// close must not wait for ztunnel's next frame, which may be a PING ten seconds
// later.
func TestSessionClosesAfterLastByte(t *testing.T) {
	sessions, size := 30, 3<<20
	if *useFullSizeTransfers {
		sessions = 50
		size = 100_000_000
	}
	for name, tc := range map[string]struct {
		port           testmesh.PortProtocol
		app            func(net.Conn)
		upgradeRequest string
	}{
		"TCP": {testmesh.TCP, serveTCPEcho, ""},
		"WebSocket": {
			testmesh.HTTP, serveWebSocketUpgradeEcho,
			"GET /ws HTTP/1.1\r\nHost: helloworld\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var connections atomic.Int64
			e := startEnvWithPortProtocol(t, waypointUnderTest(t), tc.port,
				func(addr string, config *tls.Config) {
					startStrictHBONEPod(t, addr, config, &connections, tc.app)
				}, removeRBACFilters)
			c := e.dialHBONE()
			machine, worst := machineload.Start(t), time.Duration(0)
			for i := range sessions {
				s, err := c.Connect(e.config.Authority())
				testutil.NoError(t, err)
				began := time.Now()
				late, err := runEchoSession(s, tc.upgradeRequest, size)
				testutil.NoError(t, err)
				worst = max(worst, late)
				if busy := machine.MaxDelaySince(began); late > maxCloseDelay+busy {
					t.Errorf("session %d closed %v after its last byte; machine load explains %v", i, late, busy)
				}
			}
			if err := c.Err(); err != nil {
				t.Error("the HBONE connection has ended:", err)
			}
			t.Logf("%d sessions of %d bytes: the slowest closed %v after its last byte", sessions, size, worst)
		})
	}
}

func serveTCPEcho(c net.Conn) {
	// The client detects missing bytes.
	_, _ = io.Copy(struct{ io.Writer }{c}, struct{ io.Reader }{c})
	_ = c.Close()
}

// serveWebSocketUpgradeEcho accepts a WebSocket upgrade and then echoes all
// bytes.
func serveWebSocketUpgradeEcho(c net.Conn) {
	r := bufio.NewReader(c)
	if _, err := http.ReadRequest(r); err != nil {
		_ = c.Close()
		return
	}
	// The client detects missing bytes.
	_, _ = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
	_, _ = io.Copy(struct{ io.Writer }{c}, r)
	_ = c.Close()
}

// runEchoSession sends upgradeRequest, if it is not empty, and then size bytes
// to an echo server. It half-closes the stream and reads the bytes back. It
// returns the delay between the last byte and EOF.
func runEchoSession(s *hbonepeer.Stream, upgradeRequest string, size int) (late time.Duration, err error) {
	stuck := time.AfterFunc(6*defaultTimeout+time.Duration(size)*10*time.Microsecond, func() {
		s.Reset(http2.ErrCodeCancel)
	})
	defer stuck.Stop()
	r := bufio.NewReaderSize(s, 64<<10)
	if upgradeRequest != "" {
		if _, err := io.WriteString(s, upgradeRequest); err != nil {
			return 0, err
		}
		//nolint:bodyclose // the response has no body
		if a, err := http.ReadResponse(r, nil); err != nil || a.StatusCode != http.StatusSwitchingProtocols {
			return 0, fmt.Errorf("response to the upgrade = %v, %w, want status 101", a, err)
		}
	}
	sent := make(chan error, 1)
	go func() {
		for left := size; left > 0; left -= len(bodyPattern) {
			if _, err := s.Write(bodyPattern[:min(left, len(bodyPattern))]); err != nil {
				sent <- err
				return
			}
		}
		sent <- s.CloseWrite()
	}()
	if _, err := io.CopyN(io.Discard, r, int64(size)); err != nil {
		return 0, err
	}
	last := time.Now()
	if _, err := r.ReadByte(); !errors.Is(err, io.EOF) {
		return 0, fmt.Errorf("reading after the last byte: got %w, want EOF", err)
	}
	return time.Since(last), <-sent
}
