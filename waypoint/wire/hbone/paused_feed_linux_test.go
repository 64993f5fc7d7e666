package hbone

import (
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// TestPausedFeedLosesNoSegment reads a backlog, and then pauses while the server
// sends short messages until the window closes. The socket must accept all data
// that its window has allowed. Otherwise the server backs off, and stays silent
// long after the reader has resumed.
func TestPausedFeedLosesNoSegment(t *testing.T) {
	// Only the larger backlog makes the buffer grow.
	for _, backlog := range []int64{20 << 10, 2 << 20} {
		t.Run(fmt.Sprint(backlog), func(t *testing.T) {
			t.Parallel()
			testPausedFeed(t, backlog)
		})
	}
}

func testPausedFeed(t *testing.T, backlog int64) {
	if err := CheckSmallBuffers(); err != nil && os.Getenv("CI") != "true" {
		t.Skip(err)
	}
	ethernet := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		setOption(raw, unix.IPPROTO_TCP, unix.TCP_MAXSEG, 1460)
		return nil
	}}
	ethernet.SetMultipathTCP(false)
	for _, size := range []int{1000, 2000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			t.Parallel()
			l := testutil.Must(ethernet.Listen(t.Context(), "tcp", "127.0.0.1:0"))
			defer func() { _ = l.Close() }()
			budget := h2.NewBudget(230 << 20)
			client := testutil.Must(DialWithSmallBuffers(t.Context(), new(net.Dialer), l.Addr().String(), budget))
			defer func() { _ = client.Close() }()
			server := asSocket(testutil.Must(l.Accept()))
			defer func() { _ = server.Close() }()

			read := make(chan struct{})
			go func() {
				defer close(read)
				_, _ = io.CopyN(io.Discard, client, backlog)
			}()
			testutil.Must(server.Write(make([]byte, backlog)))
			<-read
			for err := error(nil); err == nil; time.Sleep(200 * time.Microsecond) {
				_ = server.SetWriteDeadline(time.Now().Add(2 * time.Second))
				_, err = server.Write(make([]byte, size))
			}
			if info := server.tcpInfo(); info.Unacked > 0 {
				t.Errorf("%d segments within the window were dropped; the server's next attempt waits %d ms",
					info.Unacked, info.Rto/1000)
			}
		})
	}
}
