package protocol

import (
	"io"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// What docs/concepts/memory.md promises, in bytes: the measured values and a third more.
const (
	perConnection = 48 << 10 // an HBONE connection of a client
	perIdleTunnel = 3 << 10  // that has had a request, and none for two seconds
	perRequest    = 40 << 10 // under way: its tunnel, its stream to the pod, the buffers and stacks of a slow one
)

// What a connection, an idle tunnel and a request under way cost is what the documentation says.
func TestFootprint(t *testing.T) {
	t.Parallel()
	n := startEdited(t, ours(t), "127.11.47", edgeApp(t), withoutPolicy)
	inUse := func() int64 {
		t.Helper()
		b, err := n.proxy.(proxyproc.User).InUse()
		testutil.NoError(t, err)
		return b
	}
	warm, err := n.tunnel(n.hboneConn())
	testutil.NoError(t, err)
	for range 200 {
		testutil.NoError(t, ask(warm))
	}
	const conns, tunnels, requests = 100, 50, 500
	idle := func() { time.Sleep(4 * time.Second) } // until goroutines have been given back
	var hs []*hbonepeer.Conn
	open := func(each int) (all []message.Conn) {
		for _, h := range hs {
			for range each {
				c, err := n.tunnel(h)
				testutil.NoError(t, err)
				testutil.NoError(t, ask(c))
				all = append(all, c)
			}
		}
		return all
	}

	idle()
	none := inUse()
	for range conns {
		hs = append(hs, n.hboneConn())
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
	t.Logf("a connection %.1f KiB, an idle tunnel %.2f KiB, a request under way %.1f KiB", float64(a)/1024, float64(b)/1024, float64(r)/1024)
	for _, c := range []struct {
		what           string
		measured, most int64
	}{{"a connection", a, perConnection}, {"an idle tunnel", b, perIdleTunnel}, {"a request under way", r, perRequest}} {
		if c.measured > c.most {
			t.Errorf("%s takes %d bytes; %d are documented", c.what, c.measured, c.most)
		}
	}
}
