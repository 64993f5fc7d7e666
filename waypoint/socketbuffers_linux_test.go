package waypoint_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
)

// unreadSocketBytesFromPort returns the total number of unread bytes in all TCP
// sockets whose remote port is port.
func unreadSocketBytesFromPort(t *testing.T, port int) (total int64) {
	table, err := os.ReadFile("/proc/net/tcp")
	testutil.NoError(t, err)
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if _, unread, _ := strings.Cut(fields[4], ":"); strings.HasSuffix(fields[2], fmt.Sprintf(":%04X", port)) {
			n, err := strconv.ParseInt(unread, 16, 64)
			testutil.NoError(t, err)
			total += n
		}
	}
	return total
}

// TestStalledDownloadsKeepSocketBuffersSmall verifies that kernel receive
// buffers stay small when clients stop reading downloads from an endpoint
// outside the mesh. The data in these buffers counts against the pod's memory
// limit.
func TestStalledDownloadsKeepSocketBuffersSmall(t *testing.T) {
	const downloads, budget = 60, 16 << 20
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.maxTotalRecvWindowBytes = budget
	// Use the segment size of Ethernet instead of loopback's 64 KiB.
	ethernet := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			testutil.NoError(t, syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 1460))
		})
	}}
	l, err := ethernet.Listen(t.Context(), "tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	stalled, chunk := make(chan struct{}, downloads), make([]byte, 64<<10)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// A write that times out shows that all buffers on the path are full.
		// If a pause makes it time out early, the test measures less and still
		// passes.
		for err := error(nil); err == nil; _, err = w.Write(chunk) {
			_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(2 * time.Second))
		}
		stalled <- struct{}{}
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	m.mapPodAddrToLoopback("10.244.0.50:5000", l.Addr().String())
	m.ads.setResource(httpClusterName, newLoadAssignment(httpClusterName, "10.244.0.50", 5000))
	m.startWaypoint(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	var clients sync.WaitGroup
	for range downloads {
		tunnel, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
		testutil.NoError(t, err)
		testutil.NoError(t, tunnel.SetDeadline(time.Now().Add(time.Minute)))
		clients.Go(func() {
			_, _ = io.WriteString(tunnel, "GET /hello HTTP/1.1\r\nhost: helloworld\r\n\r\n")
			if _, err := io.CopyN(io.Discard, tunnel, 2<<20); err != nil {
				t.Error(err)
			}
		})
	}
	if clients.Wait(); t.Failed() {
		return
	}
	for range downloads {
		<-stalled
	}
	// A socket that was just shrunk can still hold its initial 64 KiB window.
	queued, most := unreadSocketBytesFromPort(t, l.Addr().(*net.TCPAddr).Port), int64(budget/2+downloads*64<<10)
	if t.Logf("%d KiB are queued", queued>>10); queued == 0 || queued > most {
		t.Errorf("%d bytes are queued in the kernel, want between 1 and %d", queued, most)
	}
}
