package waypoint_test

import (
	"io"
	"net/http"
	"slices"
	"testing"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// TestStreamingLuaScriptSurvivesPush verifies that a script that is suspended
// between two body chunks resumes after pushes, including one that replaces the
// script. The next request runs the new script.
func TestStreamingLuaScriptSurvivesPush(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	arrived := make(chan bool)
	m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
		first := make([]byte, 2)
		_, _ = io.ReadFull(r.Body, first) // missing bytes show in the response
		arrived <- true
		rest, _ := io.ReadAll(r.Body)
		_, _ = w.Write(append(first, rest...))
	})
	// The script numbers the chunks and transforms each one with the named
	// function of Lua's string library.
	use := func(change string) {
		m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			script := &corev3.DataSource{
				Specifier: &corev3.DataSource_InlineString{InlineString: `function envoy_on_request(h)
				local n = 0
				for c in h:bodyChunks() do
					if c:length() > 0 then n = n + 1; c:setBytes(n .. c:getBytes(0, c:length()):` + change + `()) end
				end
			end`},
			}
			h.HttpFilters = slices.DeleteFunc(h.HttpFilters, func(f *hcmv3.HttpFilter) bool {
				return f.GetName() == "pieces"
			})
			h.HttpFilters = append([]*hcmv3.HttpFilter{httpFilter(t, "pieces", &luav3.Lua{DefaultSourceCode: script})},
				h.HttpFilters...)
		}))
	}
	use("upper")
	m.startWaypoint()
	// post returns when the endpoint has received the first chunk.
	post := func(path, first string) (rest *io.PipeWriter, response <-chan string) {
		r, w := io.Pipe()
		t.Cleanup(func() { _ = w.Close() })
		got, c := make(chan string, 1), m.newHBONEClient("sleep").http1Client(httpServiceAddr)
		go func() {
			defer close(got)
			if resp, err := c.Post("http://helloworld"+path, "text/plain", r); err == nil {
				body, _ := io.ReadAll(resp.Body)
				_ = resp.Body.Close()
				got <- string(body)
			}
		}()
		_, _ = io.WriteString(w, first)
		<-arrived
		return w, got
	}
	finish := func(w *io.PipeWriter, response <-chan string, last, want string) {
		t.Helper()
		_, _ = io.WriteString(w, last)
		_ = w.Close()
		if got := <-response; got != want {
			t.Errorf("the endpoint has got %q, want %q", got, want)
		}
	}
	old, oldResponse := post("/hello/old", "a")
	m.pushConfigAndWait(t, func() { m.editMainListener(withDenyPolicyForPath(t, "/hello/one")) })
	m.pushConfigAndWait(t, func() { use("lower") })
	fresh, freshResponse := post("/hello/new", "C")
	finish(old, oldResponse, "b", "1A2B")
	finish(fresh, freshResponse, "D", "1c2d")
}
