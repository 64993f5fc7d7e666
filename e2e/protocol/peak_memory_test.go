//go:build alone

package protocol

import (
	"errors"
	"fmt"
	"io"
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

// TestHugeHeaderLists verifies that a header list that is small on the wire and
// huge when decoded is rejected with 431, without using much memory or closing
// the connection.
func TestHugeHeaderLists(t *testing.T) {
	var onRequest atomic.Int64
	e := startProxyAndPod(t, waypointUnderTest(t), requestCountingBackend(&onRequest))
	stopBystander := startWellBehavedClient(t, e)
	const wanted = ":method\x00GET\x00:scheme\x00http\x00:authority\x00helloworld:8080\x00:path\x00/"
	indexed := func(name string) []byte {
		return append(encodeHeaders(strings.Split(wanted, "\x00")...), hpackBomb(name)...)
	}
	cases := map[string][]byte{
		"cookie crumbs by reference (CVE-2026-47774)": indexed("cookie"),
		"one field by reference":                      indexed("x"),
		"small cookie crumbs": encodeHeaders(append(strings.Split(wanted, "\x00"),
			repeatHeader("cookie", "a", 2000)...)...),
		"small fields": encodeHeaders(append(strings.Split(wanted, "\x00"),
			repeatHeader("x", "a", 2000)...)...),
	}
	before := proxyPeakMemoryBytes(t, e)
	for target, dial := range http2Dialers(e) {
		for name, block := range cases {
			t.Run(target+"/"+name, func(t *testing.T) {
				c, err := dial()
				testutil.NoError(t, err)
				defer func() { _ = c.Close() }() // best-effort cleanup
				_ = c.SetDeadline(time.Now().Add(defaultTimeout))
				f := http2.NewFramer(c, c)
				_, err = io.WriteString(c, http2.ClientPreface)
				testutil.NoError(t, errors.Join(err, f.WriteSettings()))
				const times = 20
				for i := range uint32(times) {
					first := block[:min(len(block), 16<<10)]
					testutil.NoError(t, f.WriteHeaders(http2.HeadersFrameParam{
						StreamID:      2*i + 1,
						EndStream:     true,
						BlockFragment: first,
						EndHeaders:    len(first) == len(block),
					}))
					if rest := block[len(first):]; len(rest) > 0 {
						testutil.NoError(t, f.WriteContinuation(2*i+1, true, rest))
					}
				}
				received := 0
				decoder := hpack.NewDecoder(4096, func(h hpack.HeaderField) {
					if h.Name == ":status" {
						if received++; h.Value != "431" {
							t.Errorf("status = %s, want 431", h.Value)
						}
					}
				})
				for received < times {
					frame, err := f.ReadFrame()
					if err != nil {
						t.Fatalf("ReadFrame() failed after %d responses to %d requests: %v", received, times, err)
					}
					if h, ok := frame.(*http2.HeadersFrame); ok {
						_, err := decoder.Write(h.HeaderBlockFragment())
						testutil.NoError(t, err)
					}
				}
				testutil.NoError(t, f.WritePing(false, [8]byte{1}))
				readUntilPingAck(t, f, func(http2.Frame) {})
			})
		}
	}
	stopBystander(t)
	if got := onRequest.Load(); got > 0 {
		t.Errorf("%d requests reached the pod, want 0", got)
	}
	// A single decoded list would take 36 MB.
	if grown := proxyPeakMemoryBytes(t, e) - before; grown > 32<<20 {
		t.Errorf("peak memory grew by %d MiB, want at most 32", grown>>20)
	}
}

// TestHugeTrailers verifies that the header size limits also apply to trailers.
// A stream that exceeds them is reset, and the connection stays open.
func TestHugeTrailers(t *testing.T) {
	var reached atomic.Int64
	e := startProxyAndPod(t, waypointUnderTest(t), requestCountingBackend(&reached))
	stopBystander := startWellBehavedClient(t, e)
	before := proxyPeakMemoryBytes(t, e)
	for target, dial := range http2Dialers(e) {
		t.Run(target, func(t *testing.T) {
			c, err := dial()
			testutil.NoError(t, err)
			defer func() { _ = c.Close() }() // best-effort cleanup
			_ = c.SetDeadline(time.Now().Add(defaultTimeout))
			f := http2.NewFramer(c, c)
			_, err = io.WriteString(c, http2.ClientPreface)
			testutil.NoError(t, errors.Join(err, f.WriteSettings()))
			const times = 20
			block := hpackBomb("x")
			for i := range uint32(times) {
				testutil.NoError(t, errors.Join(writeRequestHeaders(f, 2*i+1, "/wait"),
					f.WriteHeaders(http2.HeadersFrameParam{
						StreamID:      2*i + 1,
						EndStream:     true,
						EndHeaders:    true,
						BlockFragment: block,
					})))
			}
			testutil.NoError(t, f.WritePing(false, [8]byte{1}))
			resets := 0
			readUntilPingAck(t, f, func(frame http2.Frame) {
				if _, reset := frame.(*http2.RSTStreamFrame); reset {
					resets++
				}
			})
			if resets != times {
				t.Errorf("%d of %d streams were reset, want all", resets, times)
			}
		})
	}
	stopBystander(t)
	// A single decoded list would take 36 MB.
	if grown := proxyPeakMemoryBytes(t, e) - before; grown > 32<<20 {
		t.Errorf("peak memory grew by %d MiB, want at most 32", grown>>20)
	}
}

// TestIncompleteRequestsUseBoundedMemory sends 100 incomplete requests whose
// headers are close to the size limit. It verifies that the proxy's memory
// grows only in proportion to those headers, and that a client on another
// connection is still served.
func TestIncompleteRequestsUseBoundedMemory(t *testing.T) {
	var onRequest atomic.Int64
	e := startProxyAndPod(t, waypointUnderTest(t), requestCountingBackend(&onRequest))
	stopBystander := startWellBehavedClient(t, e)
	before := proxyPeakMemoryBytes(t, e)
	h := e.dialHBONE()
	const size = 50 << 10
	head := "GET / HTTP/1.1\r\nHost: a\r\n" + strings.Repeat("X: "+strings.Repeat("a", 1021)+"\r\n", size/1026)
	for range 100 {
		tunnel, err := e.openTunnel(h)
		testutil.NoError(t, err)
		_, err = io.WriteString(tunnel, head)
		testutil.NoError(t, err)
	}
	time.Sleep(200 * time.Millisecond) // observe the proxy while it holds the requests
	stopBystander(t)
	if got := onRequest.Load(); got > 0 {
		t.Errorf("%d requests reached the pod, want 0", got)
	}
	if grown := proxyPeakMemoryBytes(t, e) - before; grown > 3*100*size {
		t.Errorf("peak memory grew by %d KiB for 100 header blocks of %d KiB, want at most three times their size",
			grown>>10, size>>10)
	}
}

// proxyPeakMemoryBytes returns the proxy's peak resident memory in bytes.
func proxyPeakMemoryBytes(t *testing.T, e *proxyTestEnv) int64 {
	t.Helper()
	text := testutil.ReadFile(t, fmt.Sprintf("/proc/%d/status", e.proxy.PID()))
	_, rest, _ := strings.Cut(text, "VmHWM:")
	kib, err := strconv.ParseInt(strings.Fields(rest)[0], 10, 64)
	testutil.NoError(t, err)
	return kib << 10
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
