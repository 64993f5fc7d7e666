//go:build alone

package protocol

import (
	"io"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// These limits are in bytes. Each is at least a third above the measured value
// in docs/concepts/memory.md, to allow for variation between runs.
const (
	maxBytesPerConnection = 48 << 10 // a downstream HBONE connection
	maxBytesPerIdleTunnel = 3 << 10  // idle for two seconds after a request
	// maxBytesPerRequest covers a slow in-flight request with its tunnel,
	// upstream stream, buffers and goroutine stacks.
	maxBytesPerRequest = 40 << 10
)

// TestMemoryFootprint verifies that a connection, an idle tunnel and an
// in-flight request use no more memory than documented.
func TestMemoryFootprint(t *testing.T) {
	e := startEnvWithConfigEdit(t, waypointUnderTest(t), newTransferBackend(t), removeRBACFilters)
	inUse := func() int64 {
		t.Helper()
		b, err := e.proxy.(proxyproc.MemoryReporter).BytesInUse()
		testutil.NoError(t, err)
		return b
	}
	warm, err := e.openTunnel(e.dialHBONE())
	testutil.NoError(t, err)
	for range 200 {
		testutil.NoError(t, roundTripSmallRequest(warm))
	}
	const conns, tunnels, requests = 100, 50, 500
	idle := func() { time.Sleep(4 * time.Second) } // until idle goroutines are released
	var hs []*hbonepeer.Conn
	open := func(each int) (all []hbonepeer.Tunnel) {
		for _, h := range hs {
			for range each {
				c, err := e.openTunnel(h)
				testutil.NoError(t, err)
				testutil.NoError(t, roundTripSmallRequest(c))
				all = append(all, c)
			}
		}
		return all
	}

	idle()
	none := inUse()
	for range conns {
		hs = append(hs, e.dialHBONE())
	}
	open(1)
	idle()
	one := inUse()
	more := open(tunnels)
	idle()
	many := inUse()
	for _, c := range more[:requests] {
		_, err := io.WriteString(c, "POST /small HTTP/1.1\r\nHost: helloworld\r\nContent-Length: 10\r\n\r\n01234")
		testutil.NoError(t, err)
	}
	idle()
	busy := inUse()

	b := (many - one) / (conns * tunnels)
	a := (one-none)/conns - b
	r := (busy-many)/requests + b
	t.Logf("a connection %.1f KiB, an idle tunnel %.2f KiB, an active request %.1f KiB", float64(a)/1024,
		float64(b)/1024, float64(r)/1024)
	for _, c := range []struct {
		name            string
		measured, limit int64
	}{
		{"a connection", a, maxBytesPerConnection}, {"an idle tunnel", b, maxBytesPerIdleTunnel},
		{"an active request", r, maxBytesPerRequest},
	} {
		if c.measured > c.limit {
			t.Errorf("%s uses %d bytes, want at most the documented %d", c.name, c.measured, c.limit)
		}
	}
}
