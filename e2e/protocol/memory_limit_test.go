package protocol

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// These constants define the concurrent load of
// TestMixedLoadStaysWithinMemoryLimit.
const (
	smallMemoryLimit = "64MiB" // GOMEMLIMIT
	// maxAnonymousMemoryBytes is the maximum anonymous memory, in bytes, that
	// the proxy may use at any time. It is smallMemoryLimit plus 16 MiB for
	// memory that Go does not count (the binary's variables, threads) or cannot
	// reclaim immediately. It excludes the read-only pages of the binary, which
	// are file-backed and which the kernel can evict.
	maxAnonymousMemoryBytes = 80 << 20

	idleConnCount, idleTunnelsPerConn = 100, 99 // 9,900 idle tunnels in total
	largeTransfersOfEachKind          = 8       // for download, upload and echo
	largeBodySize                     = 150_000_000
	slowTransfersPerType              = 4 // for each kind of slow reader and writer
	partialRequestCount               = 1000

	// endlessBodySize is the declared length of a slow transfer. The body must
	// outlast the test, however slow the machine is.
	endlessBodySize = 100 * largeBodySize
)

// TestMixedLoadStaysWithinMemoryLimit runs a proxy with 64 MiB that
// concurrently holds 9,900 idle tunnels, carries 24 bodies of 150 MB, serves
// slow readers and writers both downstream and upstream, and waits on a
// thousand incomplete requests. It verifies that small requests succeed
// meanwhile, and that every idle tunnel and incomplete request still works
// afterward.
func TestMixedLoadStaysWithinMemoryLimit(t *testing.T) {
	t.Parallel()
	e := startEnvWithConfigEdit(t, waypointUnderTest(t), "127.11.40", newTransferBackend(t), removeRBACFilters,
		"GOMEMLIMIT="+smallMemoryLimit)
	memory := watchMemory(t, e)
	idle := e.openIdleTunnels(t)
	half := e.sendPartialRequests(t)
	slow := e.startSlowTransfers(t)
	stop := e.startWellBehavedClients(t)

	began := time.Now()
	before := slow.bytesTransferredSnapshot()
	var g errgroup.Group
	for range largeTransfersOfEachKind {
		for _, path := range []string{"/download", "/upload", "/echo"} {
			h := e.dialHBONE()
			g.Go(func() error {
				c, err := e.openTunnel(h)
				if err != nil {
					return err
				}
				if err := transferLargeBody(c, path); err != nil {
					return fmt.Errorf("%s: %w", path, err)
				}
				// Like Envoy, the waypoint has already closed the tunnel if the
				// response completed before the request did.
				_ = c.Close()
				return nil
			})
		}
	}
	if err := g.Wait(); err != nil {
		t.Error(err)
	}
	t.Logf("%d bodies of 150 MB in %.1f s", 3*largeTransfersOfEachKind, time.Since(began).Seconds())
	slow.checkProgress(t, before)
	requests, worst := stop()
	t.Logf("beside them %d small requests, the slowest in %v", requests, worst)

	for i, c := range half {
		if err := c.sendRemainder(); err != nil {
			t.Errorf("half-open request %d: %v", i, err)
			break
		}
	}
	for i, c := range idle {
		if err := roundTripSmallRequest(c); err != nil {
			t.Errorf("request on idle tunnel %d failed: %v", i, err)
			break
		}
	}
	if peak := memory(); peak > maxAnonymousMemoryBytes {
		t.Errorf("peak memory = %.1f MB, want at most %.1f MB", float64(peak)/1e6, float64(maxAnonymousMemoryBytes)/1e6)
	}
}

// watchMemory samples the proxy's anonymous memory until the returned function
// is called. That function returns the highest sample in bytes.
func watchMemory(t *testing.T, e *proxyTestEnv) (peak func() int64) {
	t.Helper()
	end, done := make(chan struct{}), make(chan int64, 1)
	go func() {
		anonymous := int64(0)
		defer func() { done <- anonymous }()
		for {
			m, err := proxyproc.MemoryOf(e.proxy.PID())
			if err != nil {
				t.Error(err)
				return
			}
			anonymous = max(anonymous, m.AnonymousBytes)
			select {
			case <-end:
				t.Logf("at most %.1f MB of anonymous memory, %.1f MB resident with the binary", float64(anonymous)/1e6,
					float64(m.PeakResidentBytes)/1e6)
				return
			case <-time.After(50 * time.Millisecond):
			}
		}
	}()
	return func() int64 {
		close(end)
		return <-done
	}
}

// openIdleTunnels opens idleTunnelsPerConn tunnels on each of idleConnCount
// connections, and completes one request on each tunnel.
func (e *proxyTestEnv) openIdleTunnels(t *testing.T) []message.TransportConn {
	t.Helper()
	var mu sync.Mutex
	var all []message.TransportConn
	var g errgroup.Group
	g.SetLimit(8)
	for range idleConnCount {
		h := e.dialHBONE()
		g.Go(func() error {
			for range idleTunnelsPerConn {
				c, err := e.openTunnel(h)
				if err != nil {
					return err
				}
				if err := roundTripSmallRequest(c); err != nil {
					return err
				}
				mu.Lock()
				all = append(all, c)
				mu.Unlock()
			}
			return nil
		})
	}
	testutil.NoError(t, g.Wait())
	return all
}

// A partialRequest is a request of which only the beginning has been sent.
type partialRequest struct {
	message.TransportConn
	unsentRemainder string
}

func (r *partialRequest) sendRemainder() error {
	if _, err := io.WriteString(r, r.unsentRemainder); err != nil {
		return err
	}
	return readSmallResponse(r)
}

// sendPartialRequests sends the beginning of partialRequestCount requests. Half
// of them stop within the headers, and half within the body.
func (e *proxyTestEnv) sendPartialRequests(t *testing.T) (all []*partialRequest) {
	t.Helper()
	const perConn = 90
	var h *hbonepeer.Conn
	for i := range partialRequestCount {
		if i%perConn == 0 {
			h = e.dialHBONE()
		}
		c, err := e.openTunnel(h)
		testutil.NoError(t, err)
		first, rest := "GET /small HTTP/1.1\r\nHost: hello", "world\r\n\r\n"
		if i%2 == 1 {
			first = "POST /small HTTP/1.1\r\nHost: helloworld\r\nContent-Length: 10\r\n\r\n01234"
			rest = "56789"
		}
		_, err = io.WriteString(c, first)
		testutil.NoError(t, err)
		all = append(all, &partialRequest{c, rest})
	}
	return all
}

// slowTransfers tracks slow transfers that run until the test ends.
type slowTransfers struct {
	names            []string
	bytesTransferred []*atomic.Int64
	firstErr         chan error
}

const (
	slowTransferChunkSize = 16 << 10
	slowTransferPause     = 50 * time.Millisecond
)

// startSlowTransfers starts transfers in which one side is slow: a client that
// reads or writes slowly, or a pod that reads or writes slowly.
func (e *proxyTestEnv) startSlowTransfers(t *testing.T) *slowTransfers {
	t.Helper()
	s := &slowTransfers{firstErr: make(chan error, 1)}
	h := e.dialHBONE()
	for range slowTransfersPerType {
		for _, kind := range []struct {
			name, path string
			reads      bool
			pause      time.Duration
		}{
			{"a client that reads slowly", "/endless-download", true, slowTransferPause},
			{"a client that writes slowly", "/swallow", false, slowTransferPause},
			{"a pod that writes slowly", "/slow-download", true, 0},
			{"a pod that reads slowly", "/slow-upload", false, 0},
		} {
			c, err := e.openTunnel(h)
			testutil.NoError(t, err)
			moved := &atomic.Int64{}
			s.names = append(s.names, kind.name)
			s.bytesTransferred = append(s.bytesTransferred, moved)
			testutil.NoError(t, beginLargeTransfer(c, kind.path))
			go func() {
				p := bytes.Clone(bodyPattern[:slowTransferChunkSize])
				for {
					var k int
					var err error
					if kind.reads {
						k, err = c.Read(p)
					} else {
						k, err = c.Write(p)
					}
					moved.Add(int64(k))
					if err != nil {
						if t.Context().Err() == nil {
							s.recordError(fmt.Errorf("%s: %w", kind.name, err))
						}
						return
					}
					time.Sleep(kind.pause)
				}
			}()
		}
	}
	return s
}

func (s *slowTransfers) recordError(err error) {
	select {
	case s.firstErr <- err:
	default:
	}
}

func (s *slowTransfers) bytesTransferredSnapshot() []int64 {
	out := make([]int64, len(s.bytesTransferred))
	for i, m := range s.bytesTransferred {
		out[i] = m.Load()
	}
	return out
}

// checkProgress fails the test if any transfer has failed or has moved no bytes
// since the given snapshot of byte counts was taken.
func (s *slowTransfers) checkProgress(t *testing.T, before []int64) {
	t.Helper()
	select {
	case err := <-s.firstErr:
		t.Error(err)
	default:
	}
	for i, now := range s.bytesTransferredSnapshot() {
		if now == before[i] {
			t.Errorf("%s is stalled at %d bytes, want progress", s.names[i], now)
		}
	}
}

// startWellBehavedClients starts two clients on a separate connection that
// continuously send small requests. One reuses a tunnel, and the other opens a
// new tunnel for each request. The returned function stops them and returns the
// request count and the highest latency.
func (e *proxyTestEnv) startWellBehavedClients(t *testing.T) (stop func() (requests int64, worst time.Duration)) {
	t.Helper()
	h := e.dialHBONE()
	var requests, worst atomic.Int64
	ended := make(chan struct{})
	var g errgroup.Group
	persistent, err := e.openTunnel(h)
	testutil.NoError(t, err)
	loop := func(sendOne func() error) {
		g.Go(func() error {
			for {
				began := time.Now()
				if err := sendOne(); err != nil {
					return err
				}
				took := int64(time.Since(began))
				requests.Add(1)
				for old := worst.Load(); took > old && !worst.CompareAndSwap(old, took); old = worst.Load() {
				}
				select {
				case <-ended:
					return nil
				case <-time.After(20 * time.Millisecond):
				}
			}
		})
	}
	loop(func() error { return roundTripSmallRequest(persistent) })
	loop(func() error {
		c, err := e.openTunnel(h)
		if err != nil {
			return err
		}
		return errors.Join(roundTripSmallRequest(c), c.Close())
	})
	return func() (int64, time.Duration) {
		close(ended)
		if err := g.Wait(); err != nil {
			t.Errorf("a well-behaved client failed: %v", err)
		}
		return requests.Load(), time.Duration(worst.Load())
	}
}

// roundTripSmallRequest sends a request for /small on c and checks the
// response.
func roundTripSmallRequest(c message.TransportConn) error {
	if _, err := io.WriteString(c, "GET /small HTTP/1.1\r\nHost: helloworld\r\n\r\n"); err != nil {
		return err
	}
	return readSmallResponse(c)
}

// readSmallResponse reads and checks the response to a request for /small. It
// resets the tunnel if the response takes longer than a minute.
func readSmallResponse(c message.TransportConn) error {
	late := time.AfterFunc(6*defaultTimeout, func() { c.Reset(message.Cancel) })
	defer late.Stop()
	resp, err := http.ReadResponse(bufio.NewReaderSize(c, 512), nil)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(resp.Body)
	if err == nil && (resp.StatusCode != http.StatusOK || string(body) != "small") {
		err = fmt.Errorf("answer %d %q", resp.StatusCode, body)
	}
	return errors.Join(err, resp.Body.Close())
}

// bodyPattern is the byte sequence that is repeated to form bodies. Its length
// is not a multiple of any buffer size.
var bodyPattern = func() []byte {
	b := make([]byte, 65_521)
	for i := range b {
		b[i] = byte(i*7 + i>>8)
	}
	return b
}()

// beginLargeTransfer writes the request headers for path: a GET for a download,
// or otherwise a POST with a Content-Length of largeBodySize, or of
// endlessBodySize for a slow upload.
func beginLargeTransfer(c io.Writer, path string) error {
	method, length := "POST", fmt.Sprintf("Content-Length: %d\r\n", largeBodySize)
	switch path {
	case "/download", "/endless-download", "/slow-download":
		method = "GET"
		length = ""
	case "/swallow", "/slow-upload":
		length = fmt.Sprintf("Content-Length: %d\r\n", endlessBodySize)
	}
	_, err := fmt.Fprintf(c, "%s %s HTTP/1.1\r\nHost: helloworld\r\n%s\r\n", method, path, length)
	return err
}

// transferLargeBody downloads, uploads or echoes a whole large body, depending
// on path, and verifies the result.
func transferLargeBody(c message.TransportConn, path string) error {
	if err := beginLargeTransfer(c, path); err != nil {
		return err
	}
	sent := make(chan error, 1)
	go func() {
		if path == "/download" {
			sent <- nil
			return
		}
		sent <- writeLargePatternBody(c)
	}()
	resp, err := http.ReadResponse(bufio.NewReaderSize(c, 64<<10), nil)
	if err != nil {
		return err
	}
	if path == "/upload" {
		body, readErr := io.ReadAll(resp.Body)
		if string(body) != strconv.Itoa(largeBodySize) {
			err = fmt.Errorf("the pod got %q bytes", body)
		}
		err = errors.Join(err, readErr)
	} else {
		err = verifyLargePatternBody(resp.Body)
	}
	return errors.Join(err, <-sent, resp.Body.Close())
}

func writeLargePatternBody(w io.Writer) error {
	for left := largeBodySize; left > 0; left -= len(bodyPattern) {
		if _, err := w.Write(bodyPattern[:min(left, len(bodyPattern))]); err != nil {
			return err
		}
	}
	return nil
}

func verifyLargePatternBody(r io.Reader) error {
	buf := make([]byte, len(bodyPattern))
	for left := largeBodySize; left > 0; left -= len(bodyPattern) {
		p := buf[:min(left, len(buf))]
		if _, err := io.ReadFull(r, p); err != nil {
			return fmt.Errorf("%d bytes before the end: %w", left, err)
		}
		if !bytes.Equal(p, bodyPattern[:len(p)]) {
			return fmt.Errorf("other bytes than were sent, %d before the end", left)
		}
	}
	return nil
}

// typicalResponseBytes is the size in bytes of a typical response body.
const typicalResponseBytes = 50_000

// newTransferBackend returns a pod application that serves small responses and
// large or slow transfers.
func newTransferBackend(t *testing.T) func(net.Conn) {
	mux := http.NewServeMux()
	mux.HandleFunc("/small", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // the client detects a failure
		_, _ = io.WriteString(w, "small")
	})
	mux.HandleFunc("/page", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(typicalResponseBytes))
		_, _ = w.Write(bodyPattern[:typicalResponseBytes]) // the client detects a failure
	})
	mux.HandleFunc("/download", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(largeBodySize))
		_ = writeLargePatternBody(w)
	})
	mux.HandleFunc("/upload", func(w http.ResponseWriter, r *http.Request) {
		if err := verifyLargePatternBody(r.Body); err != nil {
			_, _ = io.WriteString(w, err.Error())
			return
		}
		_, _ = io.WriteString(w, strconv.Itoa(largeBodySize))
	})
	mux.HandleFunc("/echo", func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).EnableFullDuplex() // the client detects a failure
		w.Header().Set("Content-Length", strconv.Itoa(largeBodySize))
		_, _ = io.Copy(w, r.Body)
	})
	mux.HandleFunc("/swallow", func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })
	mux.HandleFunc("/endless-download", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(endlessBodySize))
		for {
			if _, err := w.Write(bodyPattern); err != nil {
				return
			}
		}
	})
	mux.HandleFunc("/slow-download", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(endlessBodySize))
		for {
			if _, err := w.Write(bodyPattern[:slowTransferChunkSize]); err != nil {
				return
			}
			time.Sleep(slowTransferPause)
		}
	})
	mux.HandleFunc("/slow-upload", func(_ http.ResponseWriter, r *http.Request) {
		buf := make([]byte, slowTransferChunkSize)
		for {
			if _, err := r.Body.Read(buf); err != nil {
				return
			}
			time.Sleep(slowTransferPause)
		}
	})
	return backendFromHandler(t, mux)
}

// backendFromHandler returns a pod application that serves h on each connection
// passed to it.
func backendFromHandler(t *testing.T, h http.Handler) func(net.Conn) {
	l := &chanListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	server := &http.Server{Handler: h, ReadHeaderTimeout: time.Minute}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = server.Serve(l) // returns after Close
	}()
	t.Cleanup(func() {
		_ = server.Close()
		<-done
	})
	return l.deliver
}

// A chanListener is a [net.Listener] that accepts the connections passed to its
// deliver method.
type chanListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *chanListener) deliver(c net.Conn) {
	select {
	case l.conns <- c:
	case <-l.closed:
		_ = c.Close() // the test has ended
	}
}

func (l *chanListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *chanListener) Close() error {
	close(l.closed)
	return nil
}
func (l *chanListener) Addr() net.Addr { return &net.TCPAddr{} }
