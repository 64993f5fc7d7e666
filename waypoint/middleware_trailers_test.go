package waypoint_test

import (
	"fmt"
	"io"
	"net/http"
	"testing"

	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestMiddlewareTrailers sets trailers in both of the ways that net/http documents.
func TestMiddlewareTrailers(t *testing.T) {
	t.Parallel()
	m := editedMesh{newSampleMesh(t, removeRBACFilters)}
	handle := func(next http.Handler, w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Trailer", "x-unset, x-declared")
		if r.URL.Path == "/hello/own" {
			fmt.Fprint(w, "page")
		} else {
			next.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
		}
		w.Header().Set("X-Declared", "1")
		w.Header().Set(http.TrailerPrefix+"X-Prefixed", "2")
	}
	m.extensions = append(m.extensions, newMiddlewareExtension("sum", handle))
	m.startHTTPBackend(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "page") })
	m.setInline(pluginFilter("oci://gowaypoint.invalid/sum", "{}", wasmv3.FailurePolicy_FAIL_CLOSED))
	m.startWaypoint()
	client := m.newHBONEClient("sleep").http2Client(httpServiceAddr)

	for _, path := range []string{"/hello/forwarded", "/hello/own"} {
		resp, err := client.Get("http://helloworld" + path)
		testutil.NoError(t, err)
		body := testutil.Must(io.ReadAll(resp.Body))
		testutil.NoError(t, resp.Body.Close())
		got := resp.Trailer
		if path == "/hello/own" {
			got = resp.Header
		}
		if got.Get("X-Declared") != "1" || got.Get("X-Prefixed") != "2" || string(body) != "page" {
			t.Errorf("%s: got %q with %v, want the page and both trailers", path, body, got)
		}
	}
}
