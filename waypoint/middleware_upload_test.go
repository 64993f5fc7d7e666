package waypoint_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// TestUploadRejectedByMiddlewareReceivesResponse is like
// TestDeniedUploadReceivesResponse for a filter that has read a part of the body.
// The client sends its whole body before it reads, as Python's http.client does.
func TestUploadRejectedByMiddlewareReceivesResponse(t *testing.T) {
	for name, handle := range map[string]func(http.Handler, http.ResponseWriter, *http.Request){
		"control, reads nothing": func(_ http.Handler, w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
		},
		"MaxBytesHandler": func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			http.MaxBytesHandler(next, 100_000).ServeHTTP(w, r)
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := editedMesh{newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)}
			m.extensions = append(m.extensions, newMiddlewareExtension("limit", handle))
			m.startHTTPBackend(func(_ http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
			})
			m.setInline(pluginFilter("oci://gowaypoint.invalid/limit", "{}", wasmv3.FailurePolicy_FAIL_CLOSED))
			m.startWaypoint()

			tunnel, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
			testutil.NoError(t, err)
			const size = 8 << 20
			request := fmt.Sprintf("POST /hello HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", size, strings.Repeat("x", size))
			c := testutil.Must(tunnel.Socket())
			defer func() { _ = c.Close() }()
			_ = c.SetDeadline(time.Now().Add(testutil.WaitLimit))
			if _, err := io.WriteString(c, request); err != nil {
				t.Errorf("writing the request: %v", err)
				return
			}
			resp, err := http.ReadResponse(bufio.NewReader(c), nil)
			if err != nil {
				t.Errorf("reading the response: %v", err)
				return
			}
			defer func() { _ = resp.Body.Close() }()
			if resp.StatusCode != http.StatusRequestEntityTooLarge {
				t.Errorf("status = %d, want 413", resp.StatusCode)
			}
		})
	}
}
