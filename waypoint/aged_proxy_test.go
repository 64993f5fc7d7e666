package waypoint_test

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestAgedProxyServesLikeFreshOne gives a proxy a random history, and leaves its
// connections open. All budgets must return to zero at the end.
func TestAgedProxyServesLikeFreshOne(t *testing.T) {
	seeds := uint64(3)
	if testing.Short() {
		seeds = 1
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			h := startHistory(t, seed)
			fresh := h.measureWindows()
			for _, place := range h.random.Perm(2) {
				h.moveEndpoints(place == 0)
				events := []func(protocol int){h.burst, h.largeTransfer, h.pause, h.cancel, h.update}
				for _, i := range h.random.Perm(len(events) * protocolCount) {
					events[i/protocolCount](i % protocolCount)
				}
			}
			for _, resume := range h.paused {
				resume()
			}
			if aged := h.measureWindows(); aged != fresh {
				t.Errorf("the aged proxy offers the windows %+v, want %+v", aged, fresh)
			}
			for _, s := range h.idle {
				h.receive(s.download(100), newPattern(), 100)
			}
		})
	}
}

const (
	overHTTP1 = iota
	overHTTP2
	overWebSocket
	overTCP
	protocolCount
)

// A trafficHistory sends traffic through a proxy with the smallest buffer budget.
type trafficHistory struct {
	*fakeMeshEnvironment
	random *rand.Rand
	idle   []*appConn
	paused []func() // each completes a paused download
	probes int
}

func startHistory(t *testing.T, seed uint64) *trafficHistory {
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.maxTotalRecvWindowBytes = 16 << 20
	m.disableFailureLog = true
	app := httpConnHandler(http.HandlerFunc(servePattern))
	m.startHBONEPod(podV1IP, app)
	pod := m.loopbackAddrByPodAddr[podV1IP+":15008"]
	m.mapPodAddrToLoopback(podV1IP+":15008", acceptAll(t, func(c net.Conn) { relayWithDelay(c, pod) }))
	m.mapPodAddrToLoopback(podV2IP+":5000", acceptAll(t, app))
	m.startWaypoint()
	return &trafficHistory{fakeMeshEnvironment: m, random: rand.New(rand.NewPCG(seed, 0))}
}

// acceptAll calls serve for each connection to the address that it returns.
func acceptAll(t *testing.T, serve func(net.Conn)) string {
	l := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go serve(c)
		}
	}()
	return l.Addr().String()
}

// relayWithDelay connects c to addr with a round trip that makes windows grow.
func relayWithDelay(c net.Conn, addr string) {
	to, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	defer func() { _ = to.Close() }()
	go func() { _, _ = io.Copy(c, to) }()
	for buf := make([]byte, 1<<20); err == nil; {
		var n int
		n, err = c.Read(buf)
		time.Sleep(20 * time.Millisecond)
		_, _ = to.Write(buf[:n])
	}
}

func newPattern() io.Reader { return rand.NewChaCha8([32]byte{}) }

// servePattern sends as many bytes as the query, or each line of a WebSocket,
// asks for.
func servePattern(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Upgrade") == "" {
		w.Header().Set("Content-Length", r.URL.RawQuery)
		_, _ = io.CopyN(w, newPattern(), testutil.Must(strconv.ParseInt(r.URL.RawQuery, 10, 64)))
		return
	}
	c, in, _ := http.NewResponseController(w).Hijack()
	defer func() { _ = c.Close() }()
	fmt.Fprint(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	for {
		var n int64
		if _, err := fmt.Fscanln(in, &n); err != nil {
			return
		}
		_, _ = io.CopyN(c, newPattern(), n)
	}
}

// An appConn is a connection of an application.
type appConn struct {
	download func(n int) io.Reader
}

func (h *trafficHistory) connect(pod *hboneClient, protocol int) *appConn {
	if protocol == overHTTP2 {
		c := pod.http2Client(grpcServiceAddr)
		c.Timeout = 0
		return &appConn{func(n int) io.Reader {
			return testutil.Must(c.Get(fmt.Sprint("http://helloworld/hello?", n))).Body //nolint:bodyclose // ends with the pod
		}}
	}
	addr := httpServiceAddr
	if protocol == overTCP {
		addr = tcpServiceAddr
	}
	c := testutil.Must(pod.openTunnel(addr))
	in := bufio.NewReader(c)
	if protocol != overWebSocket {
		return &appConn{func(n int) io.Reader {
			fmt.Fprintf(c, "GET /hello?%d HTTP/1.1\r\nHost: helloworld\r\n\r\n", n)
			testutil.Must(readRawHeaders(in))
			return in
		}}
	}
	fmt.Fprint(c, "GET /hello HTTP/1.1\r\nHost: helloworld\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
	testutil.Must(readRawHeaders(in))
	return &appConn{func(n int) io.Reader {
		fmt.Fprintln(c, n)
		return in
	}}
}

// receive checks that the next n bytes of body are those of pattern.
func (h *trafficHistory) receive(body, pattern io.Reader, n int) {
	got := make([]byte, n)
	want := make([]byte, n)
	testutil.Must(io.ReadFull(pattern, want))
	if k, err := io.ReadFull(body, got); err != nil {
		h.t.Errorf("received %d of %d bytes: %v", k, n, err)
	} else if !bytes.Equal(got, want) {
		h.t.Errorf("%d received bytes differ from those that were sent", n)
	}
}

func (h *trafficHistory) burst(protocol int) {
	pod := h.newHBONEClient("burst")
	var all sync.WaitGroup
	for range 20 + h.random.IntN(20) {
		all.Go(func() { h.receive(h.connect(pod, protocol).download(1000), newPattern(), 1000) })
	}
	all.Wait()
}

func (h *trafficHistory) largeTransfer(protocol int) {
	c := h.connect(h.newHBONEClient("large"), protocol)
	n := 1<<20 + h.random.IntN(1<<20)
	h.receive(c.download(n), newPattern(), n)
	h.idle = append(h.idle, c)
}

func (h *trafficHistory) pause(protocol int) {
	n := 2<<20 + h.random.IntN(4<<20)
	first := h.random.IntN(1 << 20)
	c := h.connect(h.newHBONEClient("paused"), protocol)
	body := c.download(n)
	pattern := newPattern()
	h.receive(body, pattern, first)
	h.paused = append(h.paused, func() { h.receive(body, pattern, n-first) })
	h.idle = append(h.idle, c)
}

func (h *trafficHistory) cancel(protocol int) {
	pod := h.newHBONEClient("canceled")
	h.receive(h.connect(pod, protocol).download(1<<30), newPattern(), h.random.IntN(1<<20))
	pod.conn.Close()
}

func (h *trafficHistory) update(int) {
	deny := withDenyPolicyForPath(h.t, fmt.Sprint("/admin", h.random.Int()))
	h.pushConfigAndWait(h.t, func() { h.editMainListener(removeRBACFilters, deny) })
}

func (h *trafficHistory) moveEndpoints(inMesh bool) {
	for _, name := range []string{httpClusterName, grpcClusterName, "inbound-vip|9000|tcp|helloworld.default.svc.cluster.local"} {
		if inMesh {
			h.setEndpoints(name, podV1IP+":5000")
		} else {
			h.ads.Set(newLoadAssignment(name, podV2IP, 5000))
		}
	}
	h.waitForConfigAfter(h.t, 0)
}

// offeredWindows are the windows of a new transfer, in bytes.
type offeredWindows struct {
	toClient, toEndpoint uint32
	growth               int64 // that a download gets, up to 256 KiB
	available            int64 // for further growth
}

func (h *trafficHistory) measureWindows() (w offeredWindows) {
	budget := h.server.BufferBudget()
	testutil.Eventually(h.t, "idle connections to return their reservations", func() error {
		if n := budget.RecvWindowGrowthBytes(); n > 0 {
			return fmt.Errorf("%d bytes are reserved", n)
		}
		return nil
	})
	for budget.ReserveWindowGrowth(1 << 20) {
		w.available += 1 << 20
	}
	budget.ReleaseWindowGrowth(w.available)

	config := h.tlsConfig("spiffe://cluster.local/ns/default/sa/new", tls.NoClientCert)
	config.InsecureSkipVerify = true
	w.toClient = readInitialWindow(testutil.Must(tls.Dial("tcp", *h.hboneAddr.Load(), config)))
	w.toEndpoint = h.measureEndpointWindow()

	h.moveEndpoints(true)
	pod := h.newHBONEClient("new")
	defer pod.conn.Close()
	body := h.connect(pod, overTCP).download(1 << 30)
	for read := int64(0); read < 32<<20 && w.growth < 256<<10; read += 64 << 10 {
		testutil.Must(io.CopyN(io.Discard, body, 64<<10))
		w.growth = min(budget.RecvWindowGrowthBytes(), 256<<10)
	}
	return w
}

// measureEndpointWindow returns the initial window that a new HTTP/2 endpoint gets.
func (h *trafficHistory) measureEndpointWindow() uint32 {
	windows := make(chan uint32, 10) // the proxy may retry
	h.probes++
	ip := fmt.Sprint("10.244.1.", h.probes)
	h.mapPodAddrToLoopback(ip+":5000", acceptAll(h.t, func(c net.Conn) {
		testutil.Must(io.CopyN(io.Discard, c, int64(len(http2.ClientPreface))))
		windows <- readInitialWindow(c)
	}))
	h.pushConfigAndWait(h.t, func() {
		h.ads.Set(newLoadAssignment(grpcClusterName, ip, 5000))
	})
	h.connect(h.newHBONEClient("new"), overHTTP2).download(0)
	return <-windows
}

func readInitialWindow(c net.Conn) uint32 {
	defer func() { _ = c.Close() }()
	settings := testutil.Must(http2.NewFramer(nil, c).ReadFrame()).(*http2.SettingsFrame)
	size, _ := settings.Value(http2.SettingInitialWindowSize)
	return size
}
