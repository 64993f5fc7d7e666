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
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// What TestMemoryAtTheEdge asks of a proxy at the same time.
const (
	edgeLimit = "64MiB" // GOMEMLIMIT
	// edgeMost is the most anonymous memory that the proxy may have at any time, in bytes: the limit, and 16 MiB for what Go does not
	// count (the binary's variables, threads) or does not get hold of at once. The pages of the binary that are only read are not
	// in it: they are the file's, and the kernel takes them when it wants.
	edgeMost = 80 << 20

	edgeConns, edgeTunnels = 100, 99 // idle ones
	edgeBodies             = 8       // of each kind
	edgeBody               = 150_000_000
	edgeSlow               = 4 // of each kind
	edgeHalfOpen           = 1000
)

// A proxy with 64 MiB holds 9,900 idle tunnels, carries 24 bodies of 150 MB, waits for readers and writers that are slow, on the
// client's side and on the pod's, and for a thousand requests that do not go on; and whoever asks for little meanwhile gets it.
// Nothing is lost: whatever has waited goes on in the end.
func TestMemoryAtTheEdge(t *testing.T) {
	t.Parallel()
	n := startEdited(t, ours(t), "127.11.40", edgeApp(t), withoutPolicy, "GOMEMLIMIT="+edgeLimit)
	memory := watchMemory(t, n)
	idle := n.idleTunnels(t)
	half := n.halfOpen(t)
	slow := n.slowOnes(t)
	stop := n.bystanders(t)

	began := time.Now()
	before := slow.progress()
	var g errgroup.Group
	for range edgeBodies {
		for _, path := range []string{"/download", "/upload", "/echo"} {
			h := n.hboneConn()
			g.Go(func() error {
				c, err := n.tunnel(h)
				if err != nil {
					return err
				}
				if err := transfer(c, path); err != nil {
					return fmt.Errorf("%s: %w", path, err)
				}
				_ = c.Close() // after an answer that came before the request's end, the waypoint has closed it already, as Envoy does
				return nil
			})
		}
	}
	if err := g.Wait(); err != nil {
		t.Error(err)
	}
	t.Logf("%d bodies of 150 MB in %.1f s", 3*edgeBodies, time.Since(began).Seconds())
	slow.check(t, before)
	asked, worst := stop()
	t.Logf("beside them %d small requests, the slowest in %v", asked, worst)

	for i, c := range half {
		if err := c.finish(); err != nil {
			t.Errorf("half-open request %d: %v", i, err)
			break
		}
	}
	for i, c := range idle {
		if err := ask(c); err != nil {
			t.Errorf("idle tunnel %d: %v", i, err)
			break
		}
	}
	if most := memory(); most > edgeMost {
		t.Errorf("%.1f MB of memory, which is more than %.1f MB", float64(most)/1e6, float64(edgeMost)/1e6)
	}
}

// watchMemory looks at the proxy's memory until the function that it returns is called; that one gives the most that was seen.
func watchMemory(t *testing.T, n *node) (most func() int64) {
	t.Helper()
	end, done := make(chan struct{}), make(chan int64, 1)
	go func() {
		anonymous := int64(0)
		defer func() { done <- anonymous }()
		for {
			m, err := proxyproc.MemoryOf(n.proxy.PID())
			if err != nil {
				t.Error(err)
				return
			}
			anonymous = max(anonymous, m.Anonymous)
			select {
			case <-end:
				t.Logf("at most %.1f MB of anonymous memory, %.1f MB resident with the binary", float64(anonymous)/1e6, float64(m.Peak)/1e6)
				return
			case <-time.After(50 * time.Millisecond):
			}
		}
	}()
	return func() int64 { close(end); return <-done }
}

// idleTunnels opens the idle tunnels, each with a request done.
func (n *node) idleTunnels(t *testing.T) []message.Conn {
	t.Helper()
	var mu sync.Mutex
	var all []message.Conn
	var g errgroup.Group
	g.SetLimit(8)
	for range edgeConns {
		h := n.hboneConn()
		g.Go(func() error {
			for range edgeTunnels {
				c, err := n.tunnel(h)
				if err != nil {
					return err
				}
				if err := ask(c); err != nil {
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

// unfinished is a request that has stopped half-way.
type unfinished struct {
	message.Conn
	rest string
}

func (u *unfinished) finish() error {
	if _, err := io.WriteString(u, u.rest); err != nil {
		return err
	}
	return answered(u)
}

// halfOpen sends the beginning of requests: every other one stops within its head, the rest within the body.
func (n *node) halfOpen(t *testing.T) (all []*unfinished) {
	t.Helper()
	const perConn = 90
	var h *hbonepeer.Conn
	for i := range edgeHalfOpen {
		if i%perConn == 0 {
			h = n.hboneConn()
		}
		c, err := n.tunnel(h)
		testutil.NoError(t, err)
		first, rest := "GET /small HTTP/1.1\r\nHost: hello", "world\r\n\r\n"
		if i%2 == 1 {
			first, rest = "POST /small HTTP/1.1\r\nHost: helloworld\r\nContent-Length: 10\r\n\r\n01234", "56789"
		}
		_, err = io.WriteString(c, first)
		testutil.NoError(t, err)
		all = append(all, &unfinished{c, rest})
	}
	return all
}

// slowOnes are transfers that take their time until the test ends.
type slowOnes struct {
	names []string
	moved []*atomic.Int64
	fail  chan error
}

const (
	slowStep  = 16 << 10
	slowPause = 50 * time.Millisecond
)

// slowOnes begins transfers of which one side is slow: the client that reads or writes, the pod that reads or writes.
func (n *node) slowOnes(t *testing.T) *slowOnes {
	t.Helper()
	s := &slowOnes{fail: make(chan error, 1)}
	h := n.hboneConn()
	for range edgeSlow {
		for _, kind := range []struct {
			name, path string
			reads      bool
			pause      time.Duration
		}{
			{"a client that reads slowly", "/download", true, slowPause},
			{"a client that writes slowly", "/swallow", false, slowPause},
			{"a pod that writes slowly", "/slow-download", true, 0},
			{"a pod that reads slowly", "/slow-upload", false, 0},
		} {
			c, err := n.tunnel(h)
			testutil.NoError(t, err)
			moved := &atomic.Int64{}
			s.names, s.moved = append(s.names, kind.name), append(s.moved, moved)
			testutil.NoError(t, begin(c, kind.path))
			go func() {
				p := bytes.Clone(pattern[:slowStep])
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
							s.failed(fmt.Errorf("%s: %w", kind.name, err))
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

func (s *slowOnes) failed(err error) {
	select {
	case s.fail <- err:
	default:
	}
}

func (s *slowOnes) progress() []int64 {
	out := make([]int64, len(s.moved))
	for i, m := range s.moved {
		out[i] = m.Load()
	}
	return out
}

// check tells whether all of them have moved on, and that none is broken.
func (s *slowOnes) check(t *testing.T, before []int64) {
	t.Helper()
	select {
	case err := <-s.fail:
		t.Error(err)
	default:
	}
	for i, now := range s.progress() {
		if now == before[i] {
			t.Errorf("%s has not moved since it had %d bytes", s.names[i], now)
		}
	}
}

// bystanders ask for little all the time, in a tunnel that stays and in new ones, over a connection of their own.
func (n *node) bystanders(t *testing.T) (stop func() (asked int64, worst time.Duration)) {
	t.Helper()
	h := n.hboneConn()
	var asked, worst atomic.Int64
	ended := make(chan struct{})
	var g errgroup.Group
	stays, err := n.tunnel(h)
	testutil.NoError(t, err)
	loop := func(one func() error) {
		g.Go(func() error {
			for {
				began := time.Now()
				if err := one(); err != nil {
					return err
				}
				took := int64(time.Since(began))
				asked.Add(1)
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
	loop(func() error { return ask(stays) })
	loop(func() error {
		c, err := n.tunnel(h)
		if err != nil {
			return err
		}
		return errors.Join(ask(c), c.Close())
	})
	return func() (int64, time.Duration) {
		close(ended)
		if err := g.Wait(); err != nil {
			t.Errorf("a bystander: %v", err)
		}
		return asked.Load(), time.Duration(worst.Load())
	}
}

// ask sends a small request and takes the answer.
func ask(c message.Conn) error {
	if _, err := io.WriteString(c, "GET /small HTTP/1.1\r\nHost: helloworld\r\n\r\n"); err != nil {
		return err
	}
	return answered(c)
}

// answered takes a small answer. It waits for it as long as anything may take.
func answered(c message.Conn) error {
	late := time.AfterFunc(6*patience, func() { c.Reset(message.Cancel) })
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

// pattern is what bodies are made of; its length is no multiple of any buffer's.
var pattern = func() []byte {
	b := make([]byte, 65_521)
	for i := range b {
		b[i] = byte(i*7 + i>>8)
	}
	return b
}()

// begin sends the head of a request with a body's length, whichever way the body goes.
func begin(c io.Writer, path string) error {
	method := "GET"
	length := ""
	if path != "/download" && path != "/slow-download" {
		method, length = "POST", fmt.Sprintf("Content-Length: %d\r\n", edgeBody)
	}
	_, err := fmt.Fprintf(c, "%s %s HTTP/1.1\r\nHost: helloworld\r\n%s\r\n", method, path, length)
	return err
}

// transfer sends or takes a whole body, or both at once, and compares what comes.
func transfer(c message.Conn, path string) error {
	if err := begin(c, path); err != nil {
		return err
	}
	sent := make(chan error, 1)
	go func() {
		if path == "/download" {
			sent <- nil
			return
		}
		sent <- writePattern(c)
	}()
	resp, err := http.ReadResponse(bufio.NewReaderSize(c, 64<<10), nil)
	if err != nil {
		return err
	}
	if path == "/upload" {
		body, readErr := io.ReadAll(resp.Body)
		if string(body) != strconv.Itoa(edgeBody) {
			err = fmt.Errorf("the pod got %q bytes", body)
		}
		err = errors.Join(err, readErr)
	} else {
		err = readPattern(resp.Body)
	}
	return errors.Join(err, <-sent, resp.Body.Close())
}

func writePattern(w io.Writer) error {
	for left := edgeBody; left > 0; left -= len(pattern) {
		if _, err := w.Write(pattern[:min(left, len(pattern))]); err != nil {
			return err
		}
	}
	return nil
}

func readPattern(r io.Reader) error {
	buf := make([]byte, len(pattern))
	for left := edgeBody; left > 0; left -= len(pattern) {
		p := buf[:min(left, len(buf))]
		if _, err := io.ReadFull(r, p); err != nil {
			return fmt.Errorf("%d bytes before the end: %w", left, err)
		}
		if !bytes.Equal(p, pattern[:len(p)]) {
			return fmt.Errorf("other bytes than were sent, %d before the end", left)
		}
	}
	return nil
}

// pageLength is an answer of a usual size.
const pageLength = 50_000

// edgeApp is the application in the pod.
func edgeApp(t *testing.T) func(net.Conn) {
	mux := http.NewServeMux()
	mux.HandleFunc("/small", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // what fails here the client sees
		_, _ = io.WriteString(w, "small")
	})
	mux.HandleFunc("/page", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(pageLength))
		_, _ = w.Write(pattern[:pageLength]) // as above
	})
	mux.HandleFunc("/download", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(edgeBody))
		_ = writePattern(w)
	})
	mux.HandleFunc("/upload", func(w http.ResponseWriter, r *http.Request) {
		if err := readPattern(r.Body); err != nil {
			_, _ = io.WriteString(w, err.Error())
			return
		}
		_, _ = io.WriteString(w, strconv.Itoa(edgeBody))
	})
	mux.HandleFunc("/echo", func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).EnableFullDuplex() // else the client sees that nothing comes back
		w.Header().Set("Content-Length", strconv.Itoa(edgeBody))
		_, _ = io.Copy(w, r.Body)
	})
	mux.HandleFunc("/swallow", func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })
	mux.HandleFunc("/slow-download", func(w http.ResponseWriter, _ *http.Request) {
		// The body must outlast the test, however slow the machine is.
		w.Header().Set("Content-Length", strconv.Itoa(100*edgeBody))
		for {
			if _, err := w.Write(pattern[:slowStep]); err != nil {
				return
			}
			time.Sleep(slowPause)
		}
	})
	mux.HandleFunc("/slow-upload", func(_ http.ResponseWriter, r *http.Request) {
		buf := make([]byte, slowStep)
		for {
			if _, err := r.Body.Read(buf); err != nil {
				return
			}
			time.Sleep(slowPause)
		}
	})
	return served(t, mux)
}

// served makes an application of a handler.
func served(t *testing.T, h http.Handler) func(net.Conn) {
	l := &handed{conns: make(chan net.Conn), closed: make(chan struct{})}
	server := &http.Server{Handler: h, ReadHeaderTimeout: time.Minute}
	done := make(chan struct{})
	go func() { defer close(done); _ = server.Serve(l) }() // ends with Close
	t.Cleanup(func() { _ = server.Close(); <-done })
	return l.hand
}

// handed is a listener for connections that come from elsewhere.
type handed struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *handed) hand(c net.Conn) {
	select {
	case l.conns <- c:
	case <-l.closed:
		_ = c.Close() // the test is over
	}
}

func (l *handed) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *handed) Close() error   { close(l.closed); return nil }
func (l *handed) Addr() net.Addr { return &net.TCPAddr{} }
