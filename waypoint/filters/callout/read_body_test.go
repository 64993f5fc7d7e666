package callout_test

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestReadWholeBodyEnforcesSizeLimit(t *testing.T) {
	for _, c := range []struct {
		name                   string
		listener, filter, size int
		response               bool
		status                 int
	}{
		{name: "at the default", size: 1 << 20},
		{name: "above the default", size: 1<<20 + 1, status: 413},
		{name: "response above the default", size: 1<<20 + 1, response: true, status: 500},
		{name: "listener raises the limit", listener: 2 << 20, size: 2 << 20},
		{name: "listener lowers the limit", listener: 10, size: 11, status: 413},
		{name: "filter overrides the listener", listener: 10, filter: 20, size: 20},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := filtertest.New("POST", "/")
			x.Conn.BufferLimit = c.listener
			x.SetBodyBufferLimit(c.filter)
			filtertest.GetFakeCallbacks(x).Body = make([]byte, c.size)
			if c.response {
				x.Response = &message.Head{Status: 200}
			}
			body, action := callout.ReadWholeBody(x, "a test")
			status := x.TakeReply().Status
			if ok := action == filter.Continue && len(body) == c.size; status != c.status || ok != (c.status == 0) {
				t.Errorf("got %d bytes, action %v, status %d; want status %d", len(body), action, status, c.status)
			}
		})
	}
}

func TestReadWholeBodyReplies503WhenOutOfMemory(t *testing.T) {
	x := filtertest.New("GET", "/")
	x.Response = &message.Head{Status: 200}
	filtertest.GetFakeCallbacks(x).ReadErr = filter.ErrNoMemory
	if _, action := callout.ReadWholeBody(x, "a test"); action != filter.Stop || x.TakeReply().Status != 503 {
		t.Errorf("action %v, want a 503 reply", action)
	}
}
