package buffer

import (
	"testing"

	bufferv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/buffer/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

func TestBuffersBodyUpToLimit(t *testing.T) {
	f := filtertest.MustCompile(t, NewHTTPCompiler(), "limit",
		filtertest.ParseJSON(t, &bufferv3.Buffer{}, `{"max_request_bytes": 5}`))
	wider := filtertest.ParseJSON(t, &bufferv3.BufferPerRoute{}, `{"buffer": {"max_request_bytes": 10}}`)
	disabled := filtertest.ParseJSON(t, &bufferv3.BufferPerRoute{}, `{"disabled": true}`)
	for _, c := range []struct {
		name, body string // an empty body means no body
		route      *bufferv3.BufferPerRoute
		upgrade    string
		status     int
		length     string // content-length sent upstream
	}{
		{name: "no body"},
		{name: "a short one", body: "abc", length: "3"},
		{name: "the longest", body: "abcde", length: "5"},
		{name: "one byte more", body: "abcdef", status: 413},
		{name: "a route with a limit of its own", body: "abcdef", route: wider, length: "6"},
		{name: "a route without one", body: "abcdefghijklm", route: disabled},
		{name: "what follows an upgrade", body: "abcdefghijklm", upgrade: "websocket"},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := filtertest.New("POST", "/")
			x.Request.Upgrade = c.upgrade
			if c.body != "" {
				filtertest.GetFakeCallbacks(x).Body = []byte(c.body)
			}
			if c.route != nil {
				config, err := NewHTTPCompiler().NewPerRouteConfig(c.route)
				testutil.NoError(t, err)
				filtertest.SetPerRouteConfig(x, config)
			}
			action := f.Request(x)
			if r := x.TakeReply(); r.Status != c.status || (action == filter.Stop) != (c.status != 0) {
				t.Errorf("action %v, reply %+v, want status %v", action, r, c.status)
			}
			if c.length != "" && x.BodyLimit() > 10 {
				t.Errorf("later filters get a body limit of %d, want the buffer filter's", x.BodyLimit())
			}
			if got, _ := x.Request.Get("content-length"); got != c.length {
				t.Errorf("content-length %q, want %q", got, c.length)
			}
		})
	}
}
