//go:build alone

package protocol

import (
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestLargeHeadersStayWithinMemoryLimit sends many large header blocks that are
// incomplete or whose requests never get a response. It verifies that a proxy
// with little memory stays within its limit and still serves another client's
// small requests. Afterward, large headers must pass again.
func TestLargeHeadersStayWithinMemoryLimit(t *testing.T) {
	for name, attack := range map[string]func(*testing.T, *proxyTestEnv){
		"HTTP/1.1, half of them": sendPartialHTTP1Headers,
		"HTTP/2, unanswered":     sendLargeHeaderRequests,
		"trailers, unanswered":   sendLargeTrailerRequests,
		"HTTP/2, half of them":   sendPartialHTTP2Headers,
	} {
		t.Run(name, func(t *testing.T) {
			var reached atomic.Int64
			e := startEnvWithConfigEdit(t, waypointUnderTest(t), requestCountingBackend(&reached),
				removeRBACFilters,
				"GOMEMLIMIT=64MiB")
			memory := watchMemory(t, e)
			stopBystander := startWellBehavedClient(t, e)
			e.during("overload", func(t *testing.T, n *proxyTestEnv) {
				attack(t, n)
				time.Sleep(500 * time.Millisecond) // observe the proxy while it holds the requests
				stopBystander(t)
			})
			e.awaitRecovery("/bystander")
			if peak := memory(); peak > maxAnonymousMemoryBytes {
				t.Errorf("peak memory = %.1f MB, want at most %.1f MB",
					float64(peak)/1e6, float64(maxAnonymousMemoryBytes)/1e6)
			}
		})
	}
}

// sendPartialHTTP1Headers starts 1,800 HTTP/1.1 requests with incomplete
// headers, 90 MB in total.
func sendPartialHTTP1Headers(t *testing.T, e *proxyTestEnv) {
	head := "GET / HTTP/1.1\r\nHost: a\r\n" + strings.Repeat("X: "+strings.Repeat("a", 1021)+"\r\n", 50)
	for range 20 {
		h := e.dialHBONE()
		for range 90 {
			tunnel, err := e.openTunnel(h)
			testutil.NoError(t, err)
			_, _ = io.WriteString(tunnel, head) // the proxy may reject the request
		}
	}
}

// sendPartialHTTP2Headers starts 1,800 HTTP/2 requests with incomplete headers,
// 210 MB in total. Each request has one header that spans eight frames and is
// never completed.
func sendPartialHTTP2Headers(t *testing.T, e *proxyTestEnv) {
	// Announces a 1 MB value.
	field := append([]byte{0x10, 1, 'x', 0x7f, 0xff, 0xff, 0x3f}, largeHeaderValue...)
	for range 20 {
		writeStreamsInManyTunnels(t, e, func(f *http2.Framer, id uint32) error {
			switch {
			case id == 1:
				return f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: field})
			case id < 16:
				return f.WriteContinuation(1, false, field)
			}
			return nil
		})
	}
}

// sendLargeHeaderRequests sends 9,000 requests that get no response over 90
// tunnels, with 130 MB of headers in total.
func sendLargeHeaderRequests(t *testing.T, e *proxyTestEnv) {
	writeStreamsInManyTunnels(t, e, func(f *http2.Framer, id uint32) error {
		return writeRequestHeaders(f, id, "/wait", "x", largeHeaderValue)
	})
}

// sendLargeTrailerRequests sends many requests with large trailers that get no
// response. It is the counterpart of sendLargeHeaderRequests.
func sendLargeTrailerRequests(t *testing.T, e *proxyTestEnv) {
	writeStreamsInManyTunnels(t, e, func(f *http2.Framer, id uint32) error {
		return errors.Join(writeRequestHeaders(f, id, "/wait"), f.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      id,
			EndStream:     true,
			EndHeaders:    true,
			BlockFragment: encodeHeaders("x", largeHeaderValue),
		}))
	})
}

func writeStreamsInManyTunnels(t *testing.T, e *proxyTestEnv, request func(f *http2.Framer, id uint32) error) {
	h := e.dialHBONE()
	for range 90 {
		tunnel, err := e.openTunnel(h)
		testutil.NoError(t, err)
		_, err = io.WriteString(tunnel, http2.ClientPreface)
		f := http2.NewFramer(tunnel, nil)
		testutil.NoError(t, errors.Join(err, f.WriteSettings()))
		for i := range uint32(100) {
			if request(f, 2*i+1) != nil {
				break
			}
		}
	}
}
