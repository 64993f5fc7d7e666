package tunnel

import (
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// awaitOrPark waits until the client says something, and does without a goroutine if that lasts. true: another goroutine goes on when it does.
func (c *tunneledConn) awaitOrPark() bool {
	waits, ok := c.httpConn.Conn.(interface{ AwaitOrPark(h2.Parkable) bool })
	return ok && waits.AwaitOrPark(c)
}

// Park implements [h2.Sleeper].
func (c *tunneledConn) Park() (resume func()) {
	return func() { c.server.serveCodec(c, hcmv3.HttpConnectionManager_AUTO, nil) }
}
