package memory

import (
	"runtime"
	"testing"
)

// A fakeConn is a connection with a number of busy tunnels.
type fakeConn struct {
	busy, stalled int
	closed        bool
}

func (c *fakeConn) CountStreamsForLoadShedding() (all, stalled int) { return c.busy, c.stalled }
func (c *fakeConn) Close(error)                                     { c.closed = true }
func (c *fakeConn) ShedStream(healthy bool) bool {
	if c.busy == 0 || (c.stalled == 0 && !healthy) {
		return false
	}
	c.busy--
	c.stalled = max(c.stalled-1, 0)
	return true
}

// newEvictor returns an Evictor for the connections of a heavy client, and one
// of a light client.
func newEvictor(light *fakeConn, heavy ...*fakeConn) *Evictor {
	conns := []Conn{{ClientIdentity: "light", TunnelShedder: light}}
	for _, c := range heavy {
		conns = append(conns, Conn{ClientIdentity: "heavy", TunnelShedder: c})
	}
	return NewEvictor(func() []Conn { return conns })
}

// TestSheddingCountsRequestsAndSparesLightClients sheds the load of a client
// whose 20,000 HTTP/2 requests share 20 tunnels.
func TestSheddingCountsRequestsAndSparesLightClients(t *testing.T) {
	heavy, light := &fakeConn{busy: 20}, &fakeConn{busy: 50}
	e := newEvictor(light, heavy)
	requests := e.InFlight("heavy")
	requests.Store(20_000)
	e.shed(0.09, 0, true)
	if heavy.busy != 18 {
		t.Errorf("the heavy client has %d tunnels after shedding 9%%, want 18", heavy.busy)
	}
	for range 100 {
		e.shed(0.5, 0, true)
	}
	if light.busy != 50 || light.closed {
		t.Errorf("the light client's connection = %+v, want it untouched", light)
	}
	runtime.KeepAlive(requests)
}

func TestSheddingKeepsGuaranteedWork(t *testing.T) {
	heavy := &fakeConn{busy: 100}
	e := newEvictor(&fakeConn{busy: 2}, heavy)
	if !e.shed(0.5, 90, true) || heavy.busy != 88 {
		t.Errorf("the heavy client has %d tunnels, want 88", heavy.busy)
	}
	if e.shed(0.5, 90, true) {
		t.Error("shed() = true with only the guaranteed work left")
	}
}

func TestIdleConnectionsAreNotWork(t *testing.T) {
	light := new(fakeConn)
	heavy := []*fakeConn{{}, {busy: 3, stalled: 1}, {}, {}, {}, {}, {}}
	e := newEvictor(light, heavy...)
	if e.shed(0.5, 3, true) {
		t.Error("shed() reset guaranteed work because other connections are idle")
	}
	e.closeIdle(0.5, 4)
	closed := 0
	for _, c := range heavy {
		if c.closed {
			closed++
		}
	}
	if closed != 4 {
		t.Errorf("closed %d of the heavy client's connections, want 4", closed)
	}
	if heavy[1].closed || light.closed {
		t.Errorf("the busy connection = %+v and the light client's = %+v, want both open", heavy[1], light)
	}
}

func TestStalledTunnelsGoBeforeHealthyOnes(t *testing.T) {
	for healthy, want := range map[bool]int{false: 95, true: 80} {
		light := &fakeConn{busy: 10, stalled: 3}
		heavy := &fakeConn{busy: 100, stalled: 5}
		newEvictor(light, heavy).shed(0.2, 0, healthy)
		if light.busy != 7 || heavy.busy != want {
			t.Errorf("healthy = %t: the clients have %d and %d tunnels, want 7 and %d", healthy, light.busy, heavy.busy, want)
		}
	}
}
