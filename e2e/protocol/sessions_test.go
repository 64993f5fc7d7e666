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

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

var full = flag.Bool("full", false, "transfers of 100 MB in the place of small ones")

// lateEnd is how long after the last byte the end of a session may come.
const lateEnd = 100 * time.Millisecond

// A session's end comes behind its last byte, and not with the next thing that a ztunnel has to say, which may be a PING ten seconds later:
// through a TCP port, and after an upgrade to another protocol.
func TestSessionsEnd(t *testing.T) {
	sessions, size := 30, 3<<20
	if *full {
		sessions, size = 50, 100_000_000
	}
	for name, of := range map[string]struct {
		network string
		port    testmesh.Port
		app     func(net.Conn)
		first   string
	}{
		"TCP":       {"127.11.45", testmesh.TCP, echo, ""},
		"WebSocket": {"127.11.46", testmesh.HTTP, upgraded, "GET /ws HTTP/1.1\r\nHost: helloworld\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"},
	} {
		t.Run(name, func(t *testing.T) {
			var connections atomic.Int64
			n := startPort(t, ours(t), of.network, of.port, func(addr string, config *tls.Config) {
				strictPod(t, addr, config, &connections, of.app)
			}, withoutPolicy)
			c := n.hboneConn()
			worst := time.Duration(0)
			for i := range sessions {
				s, err := c.Connect(n.config.Authority())
				testutil.NoError(t, err)
				late, err := session(s, of.first, size)
				testutil.NoError(t, err)
				if worst = max(worst, late); late > lateEnd {
					t.Errorf("the end of session %d came %v after the last byte", i, late)
				}
			}
			if err := c.Err(); err != nil {
				t.Error("the HBONE connection has ended:", err)
			}
			t.Logf("%d sessions of %d bytes: the latest end came %v after the last byte", sessions, size, worst)
		})
	}
}

func echo(c net.Conn) {
	_, _ = io.Copy(struct{ io.Writer }{c}, struct{ io.Reader }{c}) // what is missing the client sees
	_ = c.Close()
}

// upgraded agrees to another protocol, in which it is an echo.
func upgraded(c net.Conn) {
	r := bufio.NewReader(c)
	if _, err := http.ReadRequest(r); err != nil {
		_ = c.Close()
		return
	}
	_, _ = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n") // as in echo
	_, _ = io.Copy(struct{ io.Writer }{c}, r)
	_ = c.Close()
}

// session sends size bytes to an echo, ends its side and takes them back. It tells how long after the last byte the end has come.
func session(s *hbonepeer.Stream, first string, size int) (late time.Duration, err error) {
	stuck := time.AfterFunc(6*patience+time.Duration(size)*10*time.Microsecond, func() { s.Reset(http2.ErrCodeCancel) })
	defer stuck.Stop()
	r := bufio.NewReaderSize(s, 64<<10)
	if first != "" {
		if _, err := io.WriteString(s, first); err != nil {
			return 0, err
		}
		if a, err := http.ReadResponse(r, nil); err != nil || a.StatusCode != http.StatusSwitchingProtocols { //nolint:bodyclose // it has none
			return 0, fmt.Errorf("no upgrade: %v, %w", a, err)
		}
	}
	sent := make(chan error, 1)
	go func() {
		for left := size; left > 0; left -= len(pattern) {
			if _, err := s.Write(pattern[:min(left, len(pattern))]); err != nil {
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
		return 0, fmt.Errorf("behind the last byte: %w", err)
	}
	return time.Since(last), <-sent
}
