package waypoint_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// TestBufferingLuaScriptSurvivesPush tests a configuration push during a
// request whose body a Lua script has read. The push must not run the script a
// second time, which would fail the request.
func TestBufferingLuaScriptSurvivesPush(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	arrived, pushed := make(chan bool), make(chan bool)
	m.drainTime = time.Nanosecond
	m.startHTTPBackend(func(_ http.ResponseWriter, r *http.Request) {
		arrived <- true
		select {
		case <-pushed:
		case <-r.Context().Done():
		}
	})
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		script := &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{
			InlineString: `function envoy_on_request(h) if not h:body() then h:respond({[":status"] = "401"}, "no signature") end end`}}
		h.HttpFilters = append([]*hcmv3.HttpFilter{httpFilter(t, "signed", &luav3.Lua{DefaultSourceCode: script})},
			h.HttpFilters...)
	}))
	m.startWaypoint()
	post := func(path string) <-chan int {
		status, c := make(chan int, 1), m.newHBONEClient("sleep").http1Client(httpServiceAddr)
		go func() {
			defer close(status)
			if resp, err := c.Post("http://helloworld"+path, "text/plain", strings.NewReader("signed")); err == nil {
				_ = resp.Body.Close()
				status <- resp.StatusCode
			}
		}()
		<-arrived
		return status
	}
	allowed := post("/hello/allowed")
	m.pushConfigAndWait(t, func() { m.editMainListener(withDenyPolicyForPath(t, "/hello/other")) })
	m.server.RecheckActiveStreams()
	close(pushed)
	if status := <-allowed; status != http.StatusOK {
		t.Errorf("status after a harmless push = %d, want 200", status)
	}
}
