package h2

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// newConnPair returns a server and a client from this package, connected over
// TLS on loopback.
func newConnPair(t testing.TB, so, co Options, handler func(*Stream)) (server, client *Conn) {
	t.Helper()
	ready := make(chan *Conn, 1)
	addr := listenTLS(t, func(nc net.Conn) {
		c := NewServer(nc, so, handler)
		ready <- c
		_ = c.Serve()
	})
	client = dialClient(t, addr, co)
	server = <-ready
	t.Cleanup(func() { server.Close(nil) })
	return server, client
}

// dialRawClient connects to addr, sends the preface and SETTINGS, and returns a
// framer with which the test reads and writes frames itself.
func dialRawClient(t testing.TB, addr string) (*http2.Framer, net.Conn) {
	t.Helper()
	nc, err := tls.Dial("tcp", addr, clientTLS())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nc.Close() })
	_, _ = io.WriteString(nc, http2.ClientPreface)
	fr := http2.NewFramer(nc, nc)
	_ = fr.WriteSettings()
	return fr, nc
}

func waitDone(t testing.TB, c *Conn) error {
	t.Helper()
	select {
	case <-c.Done():
	case <-time.After(testutil.WaitLimit):
		t.Fatal("the connection does not end")
	}
	return c.Err()
}

func connectHead() *message.Head { return &message.Head{Method: "CONNECT", Authority: "10.0.0.1:80"} }

func TestKeepaliveTimeoutClosesConnection(t *testing.T) {
	done := make(chan error, 1)
	addr := listenTLS(t, func(nc net.Conn) {
		done <- NewServer(nc, Options{
			KeepaliveInterval: 5 * time.Millisecond,
			KeepaliveTimeout:  20 * time.Millisecond,
		}, echoHandler).Serve()
	})
	dialRawClient(t, addr)
	var ce *ConnError
	if err := <-done; !errors.As(err, &ce) {
		t.Error(err)
	}
}

func TestSilentClientHitsPrefaceTimeout(t *testing.T) {
	done := make(chan error, 1)
	addr := listenTLS(t, func(nc net.Conn) {
		done <- NewServer(nc, Options{PrefaceTimeout: 20 * time.Millisecond}, echoHandler).Serve()
	})
	nc, err := tls.Dial("tcp", addr, clientTLS())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = nc.Close() }()
	if err := <-done; err == nil {
		t.Error("Serve() for a silent client = nil, want a timeout")
	}
}

func TestShutdownGraceResetsStreams(t *testing.T) {
	server, client := newConnPair(t, Options{}, Options{}, echoHandler)
	s := openStream(t, client, connectHead(), false)
	readHead(t, s)
	server.Shutdown(50 * time.Millisecond)
	var e *message.ResetError
	if _, err := s.Read(make([]byte, 1)); !errors.As(err, &e) || !e.ConnLost {
		t.Error(err)
	}
	if err := waitDone(t, server); err == nil {
		t.Error("Err() = nil, want an error about the aborted streams")
	}
}

// TestBlockedOutputDoesNotBlockReader verifies that a connection keeps
// processing incoming frames and enforcing its limits while its writes are
// blocked because the peer reads nothing.
func TestBlockedOutputDoesNotBlockReader(t *testing.T) {
	blocked := make(chan *Conn, 1)
	addr := listenTLS(t, func(nc net.Conn) {
		// Without a rate limit, only the limit on queued frames ends the connection.
		c := NewServer(nc, Options{AbuseLimits: Limits{ControlFrameBurst: 1 << 30}}, func(s *Stream) {
			readHead(t, s)
			_ = s.WriteHead(okResponse(), false)
			_, _ = io.Copy(struct{ io.Writer }{s}, &patternReader{n: 64 << 20})
		})
		blocked <- c
		_ = c.Serve()
	})
	fr, _ := dialRawClient(t, addr)
	c := <-blocked
	_ = fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: maxWindow})
	_ = fr.WriteWindowUpdate(0, 1<<30)
	for id := uint32(1); id < 20; id += 2 {
		writeGet(t, fr, id)
	}
	testutil.WaitFor(t, "the output is full and stays so", func() bool {
		written := c.Stats().BytesWritten
		time.Sleep(50 * time.Millisecond) // let the kernel's buffers fill too
		return c.writer.bufferFull.Load() && c.Stats().BytesWritten == written
	})
	before := c.Stats().BytesRead
	_ = fr.WritePing(false, [8]byte{1})
	testutil.WaitFor(t, "the PING is read", func() bool { return c.Stats().BytesRead > before })
	c.writer.mu.Lock()
	waiting := c.writer.pendingBytes()
	c.writer.mu.Unlock()
	if waiting > maxPendingOutput+2*maxSendFrameSize {
		t.Errorf("%d bytes of output are pending, want at most %v", waiting, maxPendingOutput+2*maxSendFrameSize)
	}
	// A flood of PINGs whose acknowledgments are not read closes the
	// connection.
	for i := 0; i < 100_000 && c.Err() == nil; i++ {
		if err := fr.WritePing(false, [8]byte{1}); err != nil {
			break
		}
	}
	if err := waitDone(t, c); err == nil {
		t.Error("the connection ended without an error, want one")
	}
}

func writeGet(t testing.TB, fr *http2.Framer, id uint32) {
	t.Helper()
	// Indexed :method GET, :scheme http, :path / and a literal :authority
	// without indexing.
	block := []byte{0x82, 0x86, 0x84, 0x01, 0x01, 'a'}
	if err := fr.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      id,
		BlockFragment: block,
		EndHeaders:    true,
		EndStream:     true,
	}); err != nil {
		t.Fatal(err)
	}
}

func TestClientDetectsWritesBlockedByPeer(t *testing.T) {
	theirs, ours := net.Pipe()
	c := NewClient(ours, Options{})
	go func() { _ = c.Serve() }()
	defer c.Close(nil)
	fr := http2.NewFramer(theirs, theirs)
	go func() {
		_ = fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 24})
		_ = fr.WriteWindowUpdate(0, 1<<24)
	}()
	s := openStream(t, c, connectHead(), false)
	testutil.WaitFor(t, "the first write to start", func() bool {
		c.writer.mu.Lock()
		defer c.writer.mu.Unlock()
		return c.writer.bufferSwapCount > 0
	})
	go func() { _, _ = io.Copy(struct{ io.Writer }{s}, &patternReader{n: 1 << 20}) }()
	testutil.WaitFor(t, "the output is full and stays so", func() bool {
		time.Sleep(10 * time.Millisecond)
		return !c.CanOpenStream()
	})
	if _, err := c.Open(); !errors.Is(err, ErrOutputBlocked) {
		t.Error(err)
	}
	go func() { _, _ = io.Copy(io.Discard, theirs) }()
	testutil.WaitFor(t, "it may open again", c.CanOpenStream)
}

// TestHeadersBypassFlowControl verifies that headers are sent even when other
// streams have used up the connection window.
func TestHeadersBypassFlowControl(t *testing.T) {
	served := make(chan *Conn, 1)
	addr := listenTLS(t, func(nc net.Conn) {
		c := NewServer(nc, Options{}, func(s *Stream) {
			readHead(t, s)
			_ = s.WriteHead(okResponse(), false)
			_, _ = io.Copy(struct{ io.Writer }{s}, &patternReader{n: 1 << 20})
		})
		served <- c
		_ = c.Serve()
	})
	fr, _ := dialRawClient(t, addr)
	c := <-served
	_ = fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: maxWindow})
	const streams = 40
	for id := uint32(1); id < 2*streams; id += 2 {
		writeGet(t, fr, id)
	}
	got, heads := 0, 0
	for heads < streams+4 {
		f, err := fr.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		switch f := f.(type) {
		case *http2.DataFrame:
			if got += len(f.Data()); got == defaultWindow { // the connection window is used up
				c.writer.mu.Lock()
				if c.writer.connSendWindow != 0 {
					t.Errorf("connection send window = %d, want 0", c.writer.connSendWindow)
				}
				c.writer.mu.Unlock()
				for id := uint32(2*streams + 1); id < 2*streams+9; id += 2 {
					writeGet(t, fr, id)
				}
			}
		case *http2.HeadersFrame:
			heads++
		}
	}
	if got != defaultWindow {
		t.Errorf("received %d bytes, want the window of %d", got, defaultWindow)
	}
}

func TestTunnelClose(t *testing.T) {
	t.Run("the peer ends too", func(t *testing.T) {
		_, client := newConnPair(t, Options{}, Options{}, echoHandler)
		s := openStream(t, client, connectHead(), false)
		readHead(t, s)
		tun := s.AsTunnelConn()
		if _, err := tun.Write([]byte("last words")); err != nil {
			t.Fatal(err)
		}
		if err := tun.Close(); err != nil {
			t.Error(err)
		}
		if _, err := tun.Read(make([]byte, 1)); !errors.Is(err, io.ErrClosedPipe) {
			t.Error(err)
		}
		testutil.WaitFor(t, "the stream has ended", func() bool { return client.ActiveStreams() == 0 })
	})
	t.Run("the peer has sent what nobody reads", func(t *testing.T) {
		_, client := newConnPair(t, Options{}, Options{}, func(s *Stream) {
			readHead(t, s)
			_ = s.WriteHead(okResponse(), false)
			_ = s.WaitReadable() // wait until the data has arrived
			_, _ = s.Write([]byte("last words"))
			_ = s.AsTunnelConn().Close()
		})
		s := openStream(t, client, connectHead(), false)
		s.OnReset(func(e *message.ResetError) { t.Error("a reset, which may overtake the last words:", e) })
		readHead(t, s)
		if _, err := s.Write([]byte("more")); err != nil {
			t.Fatal(err)
		}
		testutil.WaitFor(t, "the stream has ended", func() bool { return client.ActiveStreams() == 0 })
		if b, err := io.ReadAll(s); string(b) != "last words" || err != nil {
			t.Errorf(`ReadAll() = %q, %v, want "last words", nil`, b, err)
		}
	})
	t.Run("the peer does not end", func(t *testing.T) {
		reset := make(chan *message.ResetError, 1)
		got := make(chan string, 1)
		_, client := newConnPair(t, Options{}, Options{}, func(s *Stream) {
			s.OnReset(func(e *message.ResetError) { reset <- e })
			readHead(t, s)
			_ = s.WriteHead(okResponse(), false)
			b, _ := io.ReadAll(s)
			got <- string(b)
			<-s.conn.Done()
		})
		s := openStream(t, client, connectHead(), false)
		readHead(t, s)
		tun := s.AsTunnelConn()
		_, _ = tun.Write([]byte("last words"))
		_ = tun.Close()
		if b := <-got; b != "last words" {
			t.Errorf(`peer received %q, want "last words"`, b)
		}
		if e := <-reset; e.Code != message.Cancel || !e.ResetByPeer {
			t.Errorf("reset = %v, want CANCEL from the peer", e)
		}
	})
}

func TestCloseEndsABlockedWrite(t *testing.T) {
	runWithConnPairInSynctest(t, Options{}, Options{}, func(s *Stream) {
		readHead(t, s)
		_ = s.WriteHead(okResponse(), false)
		<-s.conn.Done()
	}, func(_, client *Conn) {
		s := openStream(t, client, connectHead(), false)
		readHead(t, s)
		tun := s.AsTunnelConn()
		failed := make(chan error, 1)
		go func() {
			_, err := io.Copy(struct{ io.Writer }{tun}, &patternReader{n: 1 << 20})
			failed <- err
		}()
		synctest.Wait()
		_ = tun.Close()
		select {
		case err := <-failed:
			if err == nil {
				t.Error("Write() beyond the window succeeded, want an error")
			}
		case <-time.After(500 * time.Millisecond): // less than tunnelLingerTimeout
			t.Error("Write() is still blocked after Close, want an error")
		}
	})
}

// TestBlockedHeadersFailOnConnectionLoss verifies that a WriteHead call that
// waits for output space fails when the connection breaks, although its stream
// is not yet registered with the connection.
func TestBlockedHeadersFailOnConnectionLoss(t *testing.T) {
	near, far := net.Pipe() // far is never read
	c := NewClient(near, Options{})
	served := make(chan error, 1)
	go func() { served <- c.Serve() }()
	long := getRequest("/")
	long.Fields.Append("x", strings.Repeat("v", 50_000))
	const streams = 8
	all := make([]*Stream, streams)
	for i := range all {
		var err error
		if all[i], err = c.Open(); err != nil {
			t.Fatal(err)
		}
	}
	heads := make(chan error, streams)
	for _, s := range all {
		go func() { heads <- s.WriteHead(long, true) }()
	}
	testutil.WaitFor(t, "the output is full", func() bool { return !c.CanOpenStream() })
	time.Sleep(10 * time.Millisecond) // let the remaining writes block
	_ = far.Close()
	failed := 0
	for range all {
		select {
		case err := <-heads:
			var e *message.ResetError
			if errors.As(err, &e) && e.IsRefusedStream() {
				failed++
			} else if err != nil {
				t.Error(err)
			}
		case <-time.After(testutil.WaitLimit):
			t.Fatal("WriteHead() is still blocked after the connection ended, want an error")
		}
	}
	if failed == 0 {
		t.Error("no blocked WriteHead() was refused, want at least one")
	}
	if err := <-served; err == nil {
		t.Error("Serve() after the connection was lost = nil, want an error")
	}
	for _, s := range all {
		s.Reset(message.Cancel)
	}
	if n := c.ActiveStreams(); n != 0 {
		t.Errorf("ActiveStreams() = %d, want 0", n)
	}
}

func TestOnlyDATAFramesMayUseRaisedMaxFrameSize(t *testing.T) {
	done := make(chan error, 1)
	addr := listenTLS(t, func(nc net.Conn) {
		done <- NewServer(nc, Options{MaxFrameSize: 1 << 20}, echoHandler).Serve()
	})
	fr, nc := dialRawClient(t, addr)
	block := []byte{0x83, 0x86, 0x84, 0x01, 0x01, 'a'} // POST / with authority "a"
	_ = fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block, EndHeaders: true})
	if err := fr.WriteData(1, true, make([]byte, 60<<10)); err != nil {
		t.Fatal(err)
	}
	go func() { _, _ = io.Copy(io.Discard, nc) }()
	_, _ = nc.Write(appendFrameHeader(nil, 1<<20, frameHeaders, 0, 3))
	var ce *ConnError
	if err := <-done; !errors.As(err, &ce) || ce.Code != message.EnhanceYourCalm {
		t.Error(err)
	}
}

// TestStreamSlotIsReusableImmediately verifies that a client at the stream
// limit can open a new stream as soon as it sees one end, because neither side
// counts the ended stream any longer.
func TestStreamSlotIsReusableImmediately(t *testing.T) {
	const slots = 4
	server, client := newConnPair(t, Options{MaxConcurrentStreams: slots}, Options{InitialMaxStreams: slots},
		func(s *Stream) {
			var h message.Head
			_, _ = s.ReadHead(&h)
			_ = s.WriteHead(okResponse(), false)
			_, _ = s.Write([]byte("x"))
			_ = s.CloseWrite(nil)
		})
	var all sync.WaitGroup
	for range slots {
		all.Go(func() {
			for range 2000 {
				s, err := client.Open()
				if err == nil {
					err = s.WriteHead(getRequest("/"), true)
				}
				if err == nil {
					_, err = s.ReadHead(new(message.Head))
				}
				if err == nil {
					_, err = io.ReadAll(s)
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
	if n := server.Stats().StreamsRefused; n != 0 {
		t.Errorf("StreamsRefused = %d, want 0", n)
	}
}

func TestOnResetReportsEarlierReset(t *testing.T) {
	_, client := newConnPair(t, Options{}, Options{}, func(s *Stream) { s.Reset(message.RefusedStream) })
	s := openStream(t, client, getRequest("/"), true)
	var h message.Head
	_, err := s.ReadHead(&h)
	var e *message.ResetError
	if !errors.As(err, &e) || !e.IsRefusedStream() {
		t.Fatal(err)
	}
	// ReadHead sees the reset just before it is reported, so the callback runs
	// either during OnReset or shortly afterward.
	called := make(chan *message.ResetError, 1)
	s.OnReset(func(got *message.ResetError) { called <- got })
	select {
	case got := <-called:
		if got != e {
			t.Errorf("OnReset() reported %v, want %v", got, e)
		}
	case <-time.After(testutil.WaitLimit):
		t.Error("the reset callback did not run")
	}
	s.Reset(message.Cancel) // idempotent
	if n := client.Stats().ResetsSent; n != 0 {
		t.Errorf("ResetsSent for an already reset stream = %d, want 0", n)
	}
}

// TestIdleTunnelMemoryUse verifies that each of thousands of idle tunnels uses
// little memory. The limit covers both ends, because both run in this process.
func TestIdleTunnelMemoryUse(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	const conns, streams = 40, 99
	addr := startServer(t, func(s *Stream) {
		var h message.Head
		_, _ = s.ReadHead(&h)
		_ = s.WriteHead(okResponse(), false)
		_ = s.WaitReadable()
	})
	measure := func() uint64 {
		runtime.GC()
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapInuse + m.StackInuse
	}
	before := measure()
	for range conns {
		c := dialClient(t, addr, Options{})
		for range streams {
			s := openStream(t, c, connectHead(), false)
			readHead(t, s)
		}
	}
	per := (measure() - before) / (conns * streams)
	t.Logf("%d bytes per tunnel, its share of the connections included, at both ends together", per)
	if per > 16<<10 {
		t.Errorf("got %d bytes per idle tunnel, want at most 16 KiB", per)
	}
}

// TestHTTP2WorksInsideConnectTunnel verifies HTTP/2 inside an HBONE tunnel,
// where the transport of one connection is a stream of another.
func TestHTTP2WorksInsideConnectTunnel(t *testing.T) {
	outerServer, outerClient := newConnPair(t, Options{}, Options{}, func(s *Stream) {
		readHead(t, s)
		_ = s.WriteHead(okResponse(), false)
		_ = NewServer(s.AsTunnelConn(), Options{}, echoHandler).Serve()
	})
	tun := openStream(t, outerClient, connectHead(), false)
	readHead(t, tun)
	inner := NewClient(tun.AsTunnelConn(), Options{})
	go func() { _ = inner.Serve() }()
	var all sync.WaitGroup
	_, want := readChecksum(t, &patternReader{n: 1 << 20})
	streams := make([]*Stream, 20)
	// Open all streams before sending bodies, because Open fails while the
	// output is full.
	for i := range streams {
		streams[i] = openStream(t, inner,
			&message.Head{Method: "POST", Scheme: "http", Authority: "a", Path: "/"}, false)
	}
	for _, s := range streams {
		all.Go(func() {
			_, _ = io.Copy(struct{ io.Writer }{s}, &patternReader{n: 1 << 20})
			_ = s.CloseWrite(nil)
		})
		all.Go(func() {
			if _, err := s.ReadHead(new(message.Head)); err != nil {
				t.Error(err)
			}
			if n, got := readChecksum(t, s); n != 1<<20 || got != want {
				t.Errorf("read %d bytes with checksum %x, want 1 MiB and the sender's checksum", n, got)
			}
		})
	}
	all.Wait()
	inner.Shutdown(0)
	if err := waitDone(t, inner); err != nil {
		t.Error(err)
	}
	testutil.WaitFor(t, "the tunnel has ended", func() bool {
		return outerClient.ActiveStreams()+outerServer.ActiveStreams() == 0
	})
}

// TestStalledConnectionBorrowsItsOutput verifies that a connection keeps only
// small buffers unless the budget lends it large ones, and that it returns those.
func TestStalledConnectionBorrowsItsOutput(t *testing.T) {
	for _, limit := range []int64{largeOutputBytes, 4 * largeOutputBytes} {
		synctest.Test(t, func(t *testing.T) {
			const size = 1 << 20
			budget := NewBudget(limit)
			near, far := net.Pipe()
			server := NewServer(near, Options{Budget: budget}, func(s *Stream) {
				readHead(t, s)
				_ = s.WriteHead(okResponse(), false)
				_, _ = io.Copy(struct{ io.Writer }{s}, &patternReader{n: size})
				_ = s.CloseWrite(nil)
			})
			resume := make(chan struct{})
			client := NewClient(struct {
				io.Reader
				io.WriteCloser
			}{readerFunc(func(p []byte) (int, error) {
				<-resume
				return far.Read(p)
			}), far}, Options{InitialWindow: size})
			go func() { _ = server.Serve() }()
			go func() { _ = client.Serve() }()
			defer time.Sleep(time.Minute) // both connections end
			defer client.Close(nil)
			s := openStream(t, client, getRequest("/"), true)
			synctest.Wait()

			want, borrowed := smallOutputBufferSize, int64(0)
			if limit/4 >= largeOutputBytes {
				want = largeOutputBufferSize
				borrowed = largeOutputBytes
			}
			server.writer.mu.Lock()
			got := cap(server.writer.buf.b)
			server.writer.mu.Unlock()
			if got != want || budget.outputBytes.Load() != borrowed {
				t.Errorf("the buffer has %d bytes and %d are borrowed, want %d and %d", got, budget.outputBytes.Load(), want, borrowed)
			}

			close(resume)
			readHead(t, s)
			_, sum := readChecksum(t, &patternReader{n: size})
			if n, got := readChecksum(t, s); n != size || got != sum {
				t.Errorf("got %d bytes with the checksum %x, want %d with %x", n, got, size, sum)
			}
			synctest.Wait()
			if n := budget.outputBytes.Load(); n != 0 {
				t.Errorf("an idle connection has borrowed %d bytes, want none", n)
			}
		})
	}
}
