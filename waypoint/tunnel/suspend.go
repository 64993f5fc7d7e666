package tunnel

import (
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// awaitData waits for the client's first bytes in the tunnel, and returns false
// when they arrive. If the tunnel stays idle for a while, it returns true
// instead, and the caller must return so that its goroutine exits. The tunnel
// stays open, and a new goroutine serves it when data arrives.
func (c *tunneledConn) awaitData() bool {
	waits, ok := c.httpConn.Conn.(interface {
		WaitOrSuspend(h2.SuspendableStreamHandler) bool
	})
	return ok && waits.WaitOrSuspend(c)
}

// Suspend implements [h2.SuspendableStreamHandler]. It is called before an idle
// tunnel releases its goroutine, and returns the function that continues to
// serve the tunnel.
func (c *tunneledConn) Suspend() (resume func()) {
	return func() {
		if !c.awaitData() { // an obsolete tunnel resumes without data
			c.server.serveCodec(c, hcmv3.HttpConnectionManager_AUTO, nil)
		}
	}
}
