// The race detector makes the simulated link too slow.
//go:build alone && !race

package waypoint_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// rerunInNetworkNamespace runs the calling test in a new network namespace. It
// returns true in the parent process.
func rerunInNetworkNamespace(t *testing.T) bool {
	if _, err := exec.LookPath("ip"); (err != nil || os.Geteuid() != 0) && os.Getenv("CI") != "true" {
		t.Skip("a TUN device requires root and the ip command")
	}
	return testutil.Isolate(t, func(cmd *exec.Cmd) {
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET}
	})
}

// startDelayedLink makes 192.0.2.2 an alias of this host with a round-trip time
// of 20 ms. A TUN device returns each packet with its addresses swapped, so the
// kernel's TCP sees the delay.
func startDelayedLink(t *testing.T) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK, 0)
	testutil.NoError(t, err)
	request, _ := unix.NewIfreq("far")
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	testutil.NoError(t, unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	testutil.NoError(t, exec.CommandContext(t.Context(), "sh", "-c",
		"ip link set lo up && ip addr add 192.0.2.1/24 dev far && ip link set far up txqueuelen 20000").Run())
	device := os.NewFile(uintptr(fd), "tun")
	t.Cleanup(func() { _ = device.Close() })
	type packet struct {
		bytes []byte
		due   time.Time
	}
	queue := make(chan packet, 20000)
	go func() {
		defer close(queue)
		for {
			b := make([]byte, 1500)
			n, err := device.Read(b)
			if err != nil {
				return
			}
			if b[0]>>4 == 4 {
				b[15], b[19] = b[19], b[15]
				queue <- packet{b[:n], time.Now().Add(10 * time.Millisecond)}
			}
		}
	}()
	go func() {
		for p := range queue {
			time.Sleep(time.Until(p.due))
			_, _ = device.Write(p.bytes)
		}
	}()
}

// TestDownloadsFromDistantEndpointStayFast downloads from an endpoint outside
// the mesh, 20 ms away, with the buffer budget of a 128Mi pod. Neither paused
// downloads nor a burst of healthy ones may leave other connections with socket
// buffers that are too small for that distance.
func TestDownloadsFromDistantEndpointStayFast(t *testing.T) {
	if rerunInNetworkNamespace(t) {
		return
	}
	startDelayedLink(t)
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.maxTotalRecvWindowBytes = 32 << 20
	m.disableFailureLog = true
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "192.0.2.1:5000")
	testutil.NoError(t, err)
	mebibyte := make([]byte, 1<<20)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		count, _ := strconv.Atoi(r.URL.RawQuery)
		for range count {
			_, _ = w.Write(mebibyte)
		}
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	m.mapPodAddrToLoopback("10.244.0.50:5000", "192.0.2.2:5000")
	m.ads.Set(newLoadAssignment(httpClusterName, "10.244.0.50", 5000))
	m.startWaypoint()

	download := func(mib int) time.Duration {
		c := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
		c.Timeout = 2 * time.Minute
		start := time.Now()
		doRequest(t, c, "GET", fmt.Sprint("http://helloworld/hello?", mib), "")
		return time.Since(start)
	}
	// With a 16 KiB buffer, 4 MiB take 256 round trips, or at least 5 s on any
	// machine. A busy machine only needs to be faster once.
	checkSpeed := func(when string) {
		var times []time.Duration
		for range 8 {
			times = append(times, download(4))
			if times[len(times)-1] < 5*time.Second {
				return
			}
		}
		t.Errorf("%s, downloads of 4 MiB took %v, want less than 5s", when, times)
	}

	for range 12 {
		tunnel, err := m.newHBONEClient("other").openTunnel(httpServiceAddr)
		testutil.NoError(t, err)
		fmt.Fprint(tunnel, "GET /hello?1000 HTTP/1.1\r\nhost: helloworld\r\n\r\n")
		_, err = io.CopyN(io.Discard, tunnel, 2<<20)
		testutil.NoError(t, err)
	}
	checkSpeed("next to paused downloads")

	var burst sync.WaitGroup
	for range 100 {
		burst.Go(func() { download(1) })
	}
	burst.Wait()
	checkSpeed("after a burst")
}
