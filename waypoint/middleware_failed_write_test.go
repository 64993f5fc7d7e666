package waypoint_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// A cappedWriter fails once a response exceeds its limit.
type cappedWriter struct {
	http.ResponseWriter
	left int
}

func (w *cappedWriter) Write(p []byte) (int, error) {
	if w.left -= len(p); w.left < 0 {
		return 0, errors.New("response is too large")
	}
	return w.ResponseWriter.Write(p)
}

// TestFailedWriteAbortsResponse runs one middleware around httputil.ReverseProxy
// and in the waypoint. Neither may pass a part of the body off as all of it.
func TestFailedWriteAbortsResponse(t *testing.T) {
	limit := func(next http.Handler, w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(&cappedWriter{w, 100_000}, r)
	}
	app := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 1_000_000)) })
	check := func(name string, c *http.Client, url string) {
		resp, err := c.Get(url)
		if err != nil {
			return
		}
		defer func() { _ = resp.Body.Close() }()
		if n, err := io.Copy(io.Discard, resp.Body); err == nil && resp.StatusCode == http.StatusOK {
			t.Errorf("%s: status 200 ended normally after %d of 1000000 bytes, want an error", name, n)
		}
	}

	backend := httptest.NewServer(app)
	defer backend.Close()
	proxy := httputil.NewSingleHostReverseProxy(testutil.Must(url.Parse(backend.URL)))
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { limit(proxy, w, r) }))
	defer front.Close()
	check("ReverseProxy", front.Client(), front.URL)

	m := editedMesh{newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)}
	m.extensions = append(m.extensions, newMiddlewareExtension("limit", limit))
	m.startBackend(httpConnHandler(app))
	m.setInline(pluginFilter("oci://gowaypoint.invalid/limit", "{}", wasmv3.FailurePolicy_FAIL_CLOSED))
	m.startWaypoint()
	check("waypoint", m.newHBONEClient("sleep").http1Client(httpServiceAddr), "http://helloworld/hello")
}
