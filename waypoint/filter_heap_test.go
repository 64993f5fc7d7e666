//go:build alone

package waypoint_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	jsonv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/json_to_metadata/v3"
)

// liveHeapAndStackBytes returns the number of bytes in use by live heap objects
// and goroutine stacks. The garbage collector counts all allocations during a
// cycle as live, so those are subtracted.
func liveHeapAndStackBytes() int64 {
	read := func(name string) int64 {
		sample := []metrics.Sample{{Name: name}}
		metrics.Read(sample)
		return int64(sample[0].Value.Uint64())
	}
	runtime.GC() // Pools are emptied by the second cycle.
	allocated := read("/gc/heap/allocs:bytes")
	runtime.GC()
	allocated = read("/gc/heap/allocs:bytes") - allocated
	return read("/gc/heap/live:bytes") - allocated + read("/memory/classes/heap/stacks:bytes")
}

// TestFilterHeapStaysWithinTheMemoryBudget verifies that filters keep no large
// buffers that the budget does not know about.
func TestFilterHeapStaysWithinTheMemoryBudget(t *testing.T) {
	for _, holder := range bodyBufferingCases(t) {
		t.Run(holder.name, func(t *testing.T) {
			if testutil.Isolate(t) {
				return
			}
			m := holder.startMesh(t)
			before := liveHeapAndStackBytes()
			var peak int64
			holder.stallBodies(t, m, 64, func() { peak = max(peak, liveHeapAndStackBytes()-before) })
			// The heap also has the buffers of the test's clients and servers.
			t.Logf("the peak is %d MiB", peak>>20)
			if peak > 2*bufferBudget {
				t.Errorf("the peak is %d MiB, want at most %d", peak>>20, 2*bufferBudget>>20)
			}
			testutil.Eventually(t, "the release of the heap", func() error {
				if grown := liveHeapAndStackBytes() - before; grown > bufferBudget/2 {
					return fmt.Errorf("the heap has grown by %d bytes", grown)
				}
				return nil
			})
		})
	}
}

// Parsing one body must not take more than the 8 MiB that all filters of a 64Mi
// pod share. The request may be rejected instead.
func TestJSONToMetadataParsesWithinBudget(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	for name, body := range map[string]string{
		"960 KB of numbers": `{"v":[` + strings.Repeat("0,", 480_000) + `0]}`,
		"9 KB of brackets":  strings.Repeat("[", 9000),
	} {
		t.Run(name, func(t *testing.T) {
			m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
			m.maxTotalRecvWindowBytes = 16 << 20
			m.prependHTTPFilter("json", filtertest.ParseJSON(t, &jsonv3.JsonToMetadata{},
				`{"request_rules": {"rules": [{"selectors": [{"key": "op"}], "on_present": {"key": "op"}}]}}`))
			m.startHTTPBackend(func(_ http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
			})
			m.startWaypoint()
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
