package waypoint_test

import (
	"bytes"
	"io"
	"net/http"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	jsonv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/json_to_metadata/v3"
)

// Parsing one body must not take more than the 8 MiB that all filters of a 64Mi
// pod share. The request may be rejected instead.
func TestJSONToMetadataParsesWithinBudget(t *testing.T) {
	for name, body := range map[string]string{
		"960 KB of numbers": `{"v":[` + strings.Repeat("0,", 480_000) + `0]}`,
		"9 KB of brackets":  strings.Repeat("[", 9000),
	} {
		t.Run(name, func(t *testing.T) {
			m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
			m.maxTotalRecvWindowBytes = 16 << 20
			m.prependHTTPFilter("json", filtertest.ParseJSON(t, &jsonv3.JsonToMetadata{},
				`{"request_rules": {"rules": [{"selectors": [{"key": "op"}], "on_present": {"key": "op"}}]}}`))
			m.startHBONEPod(podV1IP, httpConnHandler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
			})))
			m.setEndpoints(httpClusterName, podV1IP+":5000")
			m.startWaypoint(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
			client, upload := m.newHBONEClient("sleep").http1Client(httpServiceAddr), bytes.NewReader([]byte(body))

			runtime.GC()
			defer debug.SetGCPercent(debug.SetGCPercent(-1))
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			resp, err := client.Post("http://helloworld/hello", "application/json", upload)
			testutil.NoError(t, err)
			runtime.ReadMemStats(&after)
			_ = resp.Body.Close()
			grown := int64(after.HeapAlloc+after.StackInuse) - int64(before.HeapAlloc+before.StackInuse)
			if grown > 8<<20 {
				t.Errorf("one request allocated %d KiB of heap and stack", grown>>10)
			}
		})
	}
}
