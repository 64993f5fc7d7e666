package tunnel

import (
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/program"
)

// awaitOrPark waits until the client says something, and does without a goroutine if that lasts. true: another goroutine goes on when it does.
func (c *inner) awaitOrPark() bool {
	waits, ok := c.conn.Conn.(interface{ AwaitOrPark(h2.Sleeper) bool })
	return ok && waits.AwaitOrPark(c)
}

// Park implements [h2.Sleeper].
func (c *inner) Park() (resume func()) {
	return func() { c.server.serveCodec(c, program.Auto, nil) }
}
