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

// Long heads that never end, or whose requests are never answered, hold no more than a part of a small proxy's memory, however many there
// are; and a client that asks for little is answered beside them.
func TestLargeHeadersStayWithinMemoryLimit(t *testing.T) {
	for name, tc := range map[string]struct {
		network string
		attack  func(*testing.T, *testEnv)
	}{
		"HTTP/1.1, half of them": {"127.11.52", sendPartialHTTP1Headers},
		"HTTP/2, unanswered":     {"127.11.53", sendLargeHeaderRequests},
		"trailers, unanswered":   {"127.11.54", sendLargeTrailerRequests},
		"HTTP/2, half of them":   {"127.11.55", sendPartialHTTP2Headers},
	} {
		t.Run(name, func(t *testing.T) {
			var reached atomic.Int64
			n := startEnvWithEdit(t, waypointSubject(t), tc.network, countingApp(&reached), removeRBACFilters,
				"GOMEMLIMIT="+smallMemoryLimit)
			memory := watchMemory(t, n)
			stopBystander := startBystander(t, n)
			tc.attack(t, n)
			time.Sleep(500 * time.Millisecond) // the bystander's turn
			stopBystander(t)
			if peak := memory(); peak > maxAnonymousMemory {
				t.Errorf("%.1f MB of memory, which is more than %.1f MB", float64(peak)/1e6,
					float64(maxAnonymousMemory)/1e6)
			}
		})
	}
}

// halfHeads begins 1,800 requests, 90 MB of heads.
func sendPartialHTTP1Headers(t *testing.T, n *testEnv) {
	head := "GET / HTTP/1.1\r\nHost: a\r\n" + strings.Repeat("X: "+strings.Repeat("a", 1021)+"\r\n", 50)
	for range 20 {
		h := n.dialHBONE()
		for range 90 {
			tunnel, err := n.openTunnel(h)
			testutil.NoError(t, err)
			_, _ = io.WriteString(tunnel, head) // may be refused
		}
	}
}

// halfHeads2 begins 1,800 requests of HTTP/2, 210 MB of heads: each a field in eight frames that never ends.
func sendPartialHTTP2Headers(t *testing.T, n *testEnv) {
	field := append([]byte{0x10, 1, 'x', 0x7f, 0xff, 0xff, 0x3f}, largeHeaderValue...) // a value of a megabyte
	for range 20 {
		writeStreamsInManyTunnels(t, n, func(f *http2.Framer, id uint32) error {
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

// unanswered makes 9,000 requests in 90 tunnels, 130 MB of heads.
func sendLargeHeaderRequests(t *testing.T, n *testEnv) {
	writeStreamsInManyTunnels(t, n, func(f *http2.Framer, id uint32) error {
		return writeRequestHeaders(f, id, "/wait", "x", largeHeaderValue)
	})
}

// withTrailers is unanswered with the same bytes in trailers.
func sendLargeTrailerRequests(t *testing.T, n *testEnv) {
	writeStreamsInManyTunnels(t, n, func(f *http2.Framer, id uint32) error {
		return errors.Join(writeRequestHeaders(f, id, "/wait"), f.WriteHeaders(http2.HeadersFrameParam{
			StreamID: id, EndStream: true, EndHeaders: true, BlockFragment: encodeHeaders("x", largeHeaderValue),
		}))
	})
}

// long makes a frame of HEADERS as long as frames may be.
var largeHeaderValue = strings.Repeat("a", 14_500)

func writeStreamsInManyTunnels(t *testing.T, n *testEnv, request func(f *http2.Framer, id uint32) error) {
	h := n.dialHBONE()
	for range 90 {
		tunnel, err := n.openTunnel(h)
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
