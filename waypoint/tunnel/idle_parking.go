package tunnel

import (
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// awaitOrPark waits for the client's first bytes, and parks the tunnel if it
// stays idle. It returns true if the tunnel was parked. A new goroutine then
// resumes it when data arrives.
func (c *tunneledConn) awaitOrPark() bool {
	waits, ok := c.httpConn.Conn.(interface{ AwaitOrPark(h2.Parkable) bool })
	return ok && waits.AwaitOrPark(c)
}

// Park implements [h2.Parkable].
func (c *tunneledConn) Park() (resume func()) {
	return func() { c.server.serveWithHTTPCodec(c, hcmv3.HttpConnectionManager_AUTO, nil) }
}
