package tunnel

import (
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// awaitDataOrSuspend waits for the client's first bytes. If the tunnel stays
// idle, it returns true, and the caller must return to release its goroutine. A
// new goroutine then continues to serve the tunnel when data arrives.
func (c *tunneledConn) awaitDataOrSuspend() bool {
	waits, ok := c.httpConn.Conn.(interface {
		WaitReadableOrReleaseGoroutine(h2.GoroutineReleasingHandler) bool
	})
	return ok && waits.WaitReadableOrReleaseGoroutine(c)
}

// Suspend implements [h2.SuspendableHandler]. It is called before an idle
// tunnel releases its goroutine, and returns the function that continues to
// serve the tunnel.
func (c *tunneledConn) Suspend() (resume func()) {
	return func() { c.server.serveWithHTTPCodec(c, hcmv3.HttpConnectionManager_AUTO, nil) }
}
