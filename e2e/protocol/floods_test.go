package protocol

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// An http2FloodTestCase is an HTTP/2 denial-of-service test that repeats one
// step, such as opening and resetting a stream, until the proxy closes the
// connection.
type http2FloodTestCase struct {
	name string
	// setup, if non-nil, is called once. Then step is called repeatedly, with i
	// counting from 0.
	setup            func(f *floodConn) error
	sendAttackFrames func(f *floodConn, i uint32) error
	// maxStreamsBeforeClose is the number of streams that the proxy may have
	// seen when it closes the connection, according to its GOAWAY. maxRequests
	// is the number of those streams that may have reached the pod.
	//
	// Streams beyond the limit on concurrent streams immediately get
	// REFUSED_STREAM. A well-behaved client may open such streams, so they
	// count toward the limit on control frames (1,000) rather than the limit on
	// resets (500).
	maxStreamsBeforeClose uint32
	maxRequests           int64
}

// A floodConn is the client connection of one HTTP/2 flood attack. Its requests
// carry floodID in their query string. That identifies the attack even if a
// request reaches the pod after the next attack has started.
type floodConn struct {
	*http2.Framer
	floodID string
}

func (f *floodConn) writeRequest(id uint32, path string) error {
	return writeRequestHeaders(f.Framer, id, path+"?"+f.floodID)
}

// maxFloodIterations is the maximum number of times that a flood attack is
// repeated. The proxy must have closed the connection by then. Its limits are
// only 1,000 control frames and 500 resets, but many more frames, of at least
// nine bytes each, fit into the socket buffers before the client notices the
// close.
const maxFloodIterations = 5_000_000

var floodAttacks = []http2FloodTestCase{
	{
		name:                  "rapid reset (CVE-2023-44487)",
		maxStreamsBeforeClose: 3000,
		maxRequests:           700,
		sendAttackFrames: func(f *floodConn, i uint32) error {
			return errors.Join(f.writeRequest(2*i+1, "/wait"), f.WriteRSTStream(2*i+1, http2.ErrCodeCancel))
		},
	},
	{
		name:                  "making the proxy reset (CVE-2025-8671)",
		maxStreamsBeforeClose: 3000,
		maxRequests:           700,
		sendAttackFrames: func(f *floodConn, i uint32) error {
			return errors.Join(f.writeRequest(2*i+1, "/wait"), f.WriteWindowUpdate(2*i+1, 0))
		},
	},
	{
		name:                  "CONTINUATION (CVE-2024-27316)",
		maxStreamsBeforeClose: 1,
		maxRequests:           1,
		setup: func(f *floodConn) error {
			return f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: encodeHeaders(":method", "GET")})
		},
		sendAttackFrames: func(f *floodConn, _ uint32) error {
			return f.WriteContinuation(1, false, encodeHeaders("x", "y"))
		},
	},
	{
		name:                  "empty CONTINUATION",
		maxStreamsBeforeClose: 1,
		maxRequests:           1,
		setup: func(f *floodConn) error {
			return f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: encodeHeaders(":method", "GET")})
		},
		sendAttackFrames: func(f *floodConn, _ uint32) error { return f.WriteContinuation(1, false, nil) },
	},
	{
		name:                  "RST_STREAM of a stream that has ended",
		maxStreamsBeforeClose: 1,
		maxRequests:           1,
		setup: func(f *floodConn) error {
			return f.writeRequest(1, "/wait")
		},
		sendAttackFrames: func(f *floodConn, _ uint32) error { return f.WriteRSTStream(1, http2.ErrCodeCancel) },
	},
	{
		name:                  "HEADERS on a stream that was reset",
		maxStreamsBeforeClose: 1,
		maxRequests:           1,
		setup: func(f *floodConn) error {
			return errors.Join(f.writeRequest(1, "/wait"), f.WriteWindowUpdate(1, 0))
		},
		sendAttackFrames: func(f *floodConn, _ uint32) error {
			return f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, EndHeaders: true})
		},
	},
	{
		name:             "PING acknowledgements",
		sendAttackFrames: func(f *floodConn, _ uint32) error { return f.WritePing(true, [8]byte{}) },
	},
	{
		name:             "SETTINGS acknowledgements",
		sendAttackFrames: func(f *floodConn, _ uint32) error { return f.WriteSettingsAck() },
	},
	{
		name:             "PING (CVE-2019-9512)",
		sendAttackFrames: func(f *floodConn, _ uint32) error { return f.WritePing(false, [8]byte{}) },
	},
	{
		name: "SETTINGS (CVE-2019-9515)",
		sendAttackFrames: func(f *floodConn, i uint32) error {
			return f.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: i % 100})
		},
	},
	{
		name: "PRIORITY (CVE-2019-9513)",
		sendAttackFrames: func(f *floodConn, i uint32) error {
			return f.WritePriority(2*i+1, http2.PriorityParam{StreamDep: 0, Weight: uint8(i)})
		},
	},
	{name: "WINDOW_UPDATE", sendAttackFrames: func(f *floodConn, _ uint32) error { return f.WriteWindowUpdate(0, 1) }},
	{
		name:                  "empty DATA (CVE-2019-9518)",
		maxStreamsBeforeClose: 1,
		maxRequests:           1,
		setup: func(f *floodConn) error {
			return f.writeRequest(1, "/wait")
		},
		sendAttackFrames: func(f *floodConn, _ uint32) error { return f.WriteData(1, false, nil) },
	},
	{
		name:                  "a response read byte by byte (CVE-2019-9511)",
		maxStreamsBeforeClose: 1,
		maxRequests:           1,
		setup: func(f *floodConn) error {
			return errors.Join(f.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0}),
				f.writeRequest(1, "/endless"))
		},
		sendAttackFrames: func(f *floodConn, _ uint32) error { return f.WriteWindowUpdate(1, 1) },
	},
	{
		name:             "frames of unknown type",
		sendAttackFrames: func(f *floodConn, _ uint32) error { return f.WriteRawFrame(99, 0, 0, nil) },
	},
}

// encodeHeaders returns an HPACK header block for the given name and value
// pairs. The block does not change the dynamic table.
func encodeHeaders(pairs ...string) []byte {
	var b bytes.Buffer
	e := hpack.NewEncoder(&b)
	for i := 0; i < len(pairs); i += 2 {
		// Writes to memory cannot fail.
		_ = e.WriteField(hpack.HeaderField{Name: pairs[i], Value: pairs[i+1], Sensitive: true})
	}
	return b.Bytes()
}

// writeRequestHeaders opens stream id with a POST request for path and leaves
// the stream open. The more argument holds additional header name and value
// pairs.
func writeRequestHeaders(f *http2.Framer, id uint32, path string, more ...string) error {
	return f.WriteHeaders(http2.HeadersFrameParam{
		StreamID:   id,
		EndHeaders: true,
		BlockFragment: encodeHeaders(append([]string{
			":method", "POST", ":scheme", "http", ":authority", "helloworld:8080", ":path", path,
		}, more...)...),
	})
}

// http2Dialers returns, by name, a dial function for each place where the proxy
// accepts HTTP/2: the HBONE port and the inside of a tunnel.
func http2Dialers(e *proxyTestEnv) map[string]func() (net.Conn, error) {
	addr := e.startTunnelForwarder().String()
	return map[string]func() (net.Conn, error){
		"HBONE port": func() (net.Conn, error) { return e.dialTLS() },
		"tunnel":     func() (net.Conn, error) { return net.Dial("tcp", addr) },
	}
}

// TestFloods verifies that a flooding client receives GOAWAY(ENHANCE_YOUR_CALM)
// after a bounded number of frames and streams. Few of its requests may reach
// the pod, and a client on another connection must not be affected.
func TestFloods(t *testing.T) {
	var number atomic.Int64 // ID of the current flood
	onRequest := make([]atomic.Int64, 2*len(floodAttacks)+1)
	e := startProxyAndPod(t, waypointUnderTest(t), backendWithRequestCallback(func(r *http.Request) {
		floodID, err := strconv.ParseInt(r.URL.RawQuery, 10, 64)
		if err != nil {
			floodID = number.Load()
		}
		onRequest[floodID].Add(1)
	}))
	stopBystander := startWellBehavedClient(t, e)
	before, err := proxyproc.CPUTime(e.proxy.PID())
	testutil.NoError(t, err)
	// Use the tunnel directly. The proxy resets the tunnel of a client that
	// keeps flooding, and a TCP relay would then drop a GOAWAY that it had not
	// yet forwarded.
	dialers, h := http2Dialers(e), e.dialHBONE()
	dialers["tunnel"] = func() (net.Conn, error) { return e.openTunnel(h) }
	for target, dial := range dialers {
		for _, a := range floodAttacks {
			t.Run(target+"/"+a.name, func(t *testing.T) {
				c, err := dial()
				testutil.NoError(t, err)
				this := number.Add(1)
				sent, received, goAway := runFlood(t, c, a, this)
				if received > 4000 {
					t.Errorf("the proxy sent %d frames, want at most 4000", received)
				}
				switch {
				case goAway == nil:
					t.Errorf("received no GOAWAY after %d iterations, want one", sent)
				case goAway.ErrCode != http2.ErrCodeEnhanceYourCalm:
					t.Errorf("GOAWAY %v %q, want ENHANCE_YOUR_CALM", goAway.ErrCode, goAway.DebugData())
				case (goAway.LastStreamID+1)/2 > a.maxStreamsBeforeClose:
					t.Errorf("%d streams were seen, want at most %d", (goAway.LastStreamID+1)/2,
						a.maxStreamsBeforeClose)
				}
				if sent >= maxFloodIterations {
					t.Errorf("the connection survived %d iterations, want it closed", sent)
				}
				if got := onRequest[this].Load(); got > a.maxRequests {
					t.Errorf("%d requests reached the pod, want at most %v", got, a.maxRequests)
				}
			})
		}
	}
	stopBystander(t)
	after, err := proxyproc.CPUTime(e.proxy.PID())
	testutil.NoError(t, err)
	e.awaitRecovery("/bystander")
	attacks := 2 * len(floodAttacks)
	t.Logf("CPU per attacking connection, with the other client's: %v", (after-before)/time.Duration(attacks))
	// Measure CPU time rather than wall time, so that other load on the machine
	// has no effect. A flood should cost only a few thousand frames.
	if after-before > time.Duration(attacks)*200*time.Millisecond {
		t.Errorf("%d attacks took %v of CPU, want at most 200ms each", attacks, after-before)
	}
}

// runFlood sends the steps of a flood attack on c until the connection closes.
// It returns the number of steps sent, the number of frames received, and the
// GOAWAY frame, if any.
func runFlood(
	t *testing.T, c net.Conn, a http2FloodTestCase, number int64,
) (sent, received int, goAway *http2.GoAwayFrame) {
	t.Helper()
	defer func() { _ = c.Close() }() // best-effort cleanup
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	goAways := make(chan *http2.GoAwayFrame, 1)
	w := bufio.NewWriterSize(c, 4<<10)
	f := &floodConn{http2.NewFramer(w, nil), strconv.FormatInt(number, 10)}
	f.AllowIllegalWrites = true
	go func() {
		r := http2.NewFramer(nil, c)
		for ; ; received++ {
			frame, err := r.ReadFrame()
			if g, ok := frame.(*http2.GoAwayFrame); ok {
				goAways <- &http2.GoAwayFrame{
					FrameHeader:  g.FrameHeader,
					LastStreamID: g.LastStreamID,
					ErrCode:      g.ErrCode,
				}
				return
			}
			if err != nil {
				goAways <- nil
				return
			}
		}
	}()
	_, err := w.WriteString(http2.ClientPreface)
	err = errors.Join(err, f.WriteSettings())
	if a.setup != nil {
		err = errors.Join(err, a.setup(f))
	}
	testutil.NoError(t, err)
	for ; sent < maxFloodIterations; sent++ {
		if err := a.sendAttackFrames(f, uint32(sent)); err != nil {
			break // the connection is closed
		}
		if len(goAways) > 0 {
			break
		}
	}
	select {
	case goAway = <-goAways:
	case <-time.After(2 * time.Minute):
		t.Fatal("the flooded connection is still open after two minutes, want it closed")
	}
	return sent, received, goAway
}

// requestCountingBackend returns a connection handler for a test backend that
// counts its requests in onRequest. The backend responds immediately to
// /bystander, which is not counted. It sends an endless body for /endless, and
// never responds to other paths.
func requestCountingBackend(onRequest *atomic.Int64) func(net.Conn) {
	return backendWithRequestCallback(func(*http.Request) { onRequest.Add(1) })
}

// backendWithRequestCallback returns a pod application that responds
// immediately to /bystander, sends an endless body for /endless, and never
// responds to other paths. It calls onRequest for every request except those
// for /bystander.
func backendWithRequestCallback(onRequest func(*http.Request)) func(net.Conn) {
	return serve(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/bystander" {
			fmt.Fprint(w, "hello\n")
			return
		}
		onRequest(r)
		for r.URL.Path == "/endless" {
			if _, err := w.Write(bodyPattern); err != nil {
				return
			}
		}
		<-r.Context().Done()
	})
}

// readUntilPingAck reads frames until a PING acknowledgment arrives, and calls
// onFrame for every earlier frame. A GOAWAY fails the test.
func readUntilPingAck(t *testing.T, f *http2.Framer, onFrame func(http2.Frame)) {
	t.Helper()
	for {
		frame, err := f.ReadFrame()
		testutil.NoError(t, err)
		switch frame := frame.(type) {
		case *http2.GoAwayFrame:
			t.Fatalf("got GOAWAY %v %q, want a PING acknowledgment", frame.ErrCode, frame.DebugData())
		case *http2.PingFrame:
			if frame.IsAck() {
				return
			}
		}
		onFrame(frame)
	}
}

// startWellBehavedClient starts a well-behaved client that sends sequential
// requests on a separate HBONE connection. The returned function stops the
// client and fails the test if any request failed.
func startWellBehavedClient(t *testing.T, e *proxyTestEnv) (stop func(*testing.T)) {
	t.Helper()
	tunnel, err := e.openTunnel(e.dialHBONE())
	testutil.NoError(t, err)
	end, done := make(chan struct{}), make(chan error, 1)
	requests := 0
	go func() {
		done <- func() error {
			r := bufio.NewReader(tunnel)
			for stopping := false; !stopping; requests++ {
				select {
				case <-end:
					stopping = true // one more request shows that the proxy still works
				case <-time.After(2 * time.Millisecond):
				}
				_, err := io.WriteString(tunnel, "GET /bystander HTTP/1.1\r\nHost: helloworld:8080\r\n\r\n")
				if err != nil {
					return err
				}
				resp, err := http.ReadResponse(r, nil)
				if err != nil {
					return err
				}
				body, err := io.ReadAll(resp.Body)
				_ = resp.Body.Close() // the body has been read
				if err != nil || resp.StatusCode != http.StatusOK || string(body) != "hello\n" {
					return fmt.Errorf("response = %d %q, %w, want 200 and the body hello", resp.StatusCode, body, err)
				}
			}
			return nil
		}()
	}()
	return func(t *testing.T) {
		t.Helper()
		close(end)
		select {
		case err := <-done:
			if err != nil || requests == 0 {
				t.Errorf("the well-behaved client ended with %v after %d requests, want no error and at least one",
					err, requests)
			}
		case <-time.After(defaultTimeout):
			t.Error("timed out waiting for the well-behaved client's response")
		}
	}
}

// hpackBomb returns a header block that contains a 3 KB header once as a
// literal and then 12,000 times as a one-byte index reference.
func hpackBomb(name string) []byte {
	const size = 3000
	b := hpack.AppendHuffmanString([]byte{0x40, 0x80 | byte(hpack.HuffmanEncodeLength(name))}, name)
	// Length of 127 or more, no Huffman coding.
	b = append(b, 0x7f, (size-127)&0x7f|0x80, (size-127)>>7)
	b = append(b, strings.Repeat("c", size)...)
	return append(b, bytes.Repeat([]byte{0x80 | 62}, 12_000)...)
}

func repeatHeader(name, value string, n int) (pairs []string) {
	for range n {
		pairs = append(pairs, name, value)
	}
	return pairs
}

// TestEndlessHeadersAreRejected verifies that the proxy limits the size of
// HTTP/1.1 request lines, headers, chunk extensions and trailers, and sends a
// 4xx response when a limit is exceeded.
func TestEndlessHeadersAreRejected(t *testing.T) {
	var onRequest atomic.Int64
	e := startProxyAndPod(t, waypointUnderTest(t), requestCountingBackend(&onRequest))
	stopBystander := startWellBehavedClient(t, e)
	addr := e.startTunnelForwarder().String()
	for name, head := range map[string]struct{ first, then string }{
		"request line": {"GET /", strings.Repeat("a", 4096)},
		"a field":      {"GET / HTTP/1.1\r\nHost: a\r\nX: ", strings.Repeat("a", 4096)},
		"many fields":  {"GET / HTTP/1.1\r\nHost: a\r\n", "X: a\r\n"},
		"chunk extension": {
			"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5;", strings.Repeat("a", 4096),
		},
		"trailers": {"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n", "X: a\r\n"},
		"a long trailer": {
			"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nX:", strings.Repeat("a", 4096),
		},
		"empty lines":           {"", "\r\n"},
		"spaces before a value": {"GET / HTTP/1.1\r\nHost: a\r\nX:", strings.Repeat(" ", 4096)},
	} {
		t.Run(name, func(t *testing.T) {
			c, err := net.Dial("tcp", addr)
			testutil.NoError(t, err)
			defer func() { _ = c.Close() }() // best-effort cleanup
			_ = c.SetDeadline(time.Now().Add(defaultTimeout))
			ended := make(chan string, 1)
			go func() {
				resp, err := http.ReadResponse(bufio.NewReader(c), nil)
				if err != nil {
					ended <- err.Error()
					return
				}
				_ = resp.Body.Close() // only the status is checked
				ended <- resp.Status
			}()
			_, err = io.WriteString(c, head.first)
			testutil.NoError(t, err)
			// The limit is far more than the socket buffers and a stream's
			// window can hold.
			const limit = 16 << 20
			sent := 0
			for ; sent < limit && err == nil && len(ended) == 0; sent += len(head.then) {
				_, err = io.WriteString(c, head.then)
			}
			if sent >= limit {
				t.Fatalf("the proxy accepted %v bytes of headers, want a rejection before %v", sent, limit)
			}
			if got := <-ended; !strings.HasPrefix(got, "4") {
				t.Errorf("response to endless headers = %s, want 4xx", got)
			}
		})
	}
	stopBystander(t)
}

// TestSilentConnectionsTimeOut verifies that the proxy closes a connection on
// which the client sends nothing, both before the TLS handshake and before the
// first SETTINGS frame.
func TestSilentConnectionsTimeOut(t *testing.T) {
	t.Parallel()
	e := startProxyAndPod(t, waypointUnderTest(t), serveHello)
	for name, dial := range map[string]func() (net.Conn, error){
		"before TLS":      func() (net.Conn, error) { return net.Dial("tcp", e.config.HBONEAddress()) },
		"before SETTINGS": func() (net.Conn, error) { return e.dialTLS() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, err := dial()
			testutil.NoError(t, err)
			defer func() { _ = c.Close() }() // best-effort cleanup
			_ = c.SetReadDeadline(time.Now().Add(30 * time.Second))
			if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Error("the silent connection is open after 30s, want it closed after 10s")
			}
		})
	}
}
