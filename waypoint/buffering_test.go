package waypoint_test

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"runtime/metrics"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	bufferv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/buffer/v3"
	extauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	transcoderv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_json_transcoder/v3"
	jsonv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/json_to_metadata/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// A bodyBufferingCase is a test case with a filter configuration that makes the
// proxy buffer request or response bodies.
type bodyBufferingCase struct {
	name          string
	configureMesh func(*fakeMeshEnvironment)
	// buffersResponse is true if the response body is buffered instead of the
	// request body.
	buffersResponse bool
	// wantSuccessAtMemoryLimit is true if requests continue when the memory
	// budget is exhausted.
	wantSuccessAtMemoryLimit bool
}

func bodyBufferingCases(t *testing.T) []bodyBufferingCase {
	with := func(config proto.Message, json string) func(*fakeMeshEnvironment) {
		filtertest.ParseJSON(t, config, json)
		return func(m *fakeMeshEnvironment) { m.prependHTTPFilter("holder", config) }
	}
	script := func(code string) func(*fakeMeshEnvironment) {
		return func(m *fakeMeshEnvironment) { m.prependHTTPFilter("lua", luaScript(code)) }
	}
	plugin := func(m *fakeMeshEnvironment) {
		m.prependHTTPFilter("wasm", wasmFilter("hold", wasmModuleFileSource("wat/hold-body.wasm")))
	}
	processor := func(mode, fields string) func(*fakeMeshEnvironment) {
		return func(m *fakeMeshEnvironment) {
			m.addExtProcFilter(`"processing_mode": {"request_header_mode": "SKIP", "response_header_mode": "SKIP", ` +
				mode + `}` + fields)
		}
	}
	middleware := func(handle func(http.Handler, http.ResponseWriter, *http.Request)) func(*fakeMeshEnvironment) {
		return func(m *fakeMeshEnvironment) {
			m.extensions = append(m.extensions, newMiddlewareExtension("hold", handle))
			m.pushWasmPluginConfig("oci://gowaypoint.invalid/hold", "")
			m.editMainListener(addWasmPluginFilter)
		}
	}
	transcoder := func(streaming bool) func(*fakeMeshEnvironment) {
		set, err := proto.Marshal(filtertest.ParseJSON(t, &descriptorpb.FileDescriptorSet{}, fmt.Sprintf(`{"file": [{
			"name": "a.proto", "package": "hello", "syntax": "proto3", "messageType": [{"name": "Item"}],
			"service": [{"name": "Shop", "method": [{"name": "Put", "inputType": ".hello.Item", "outputType": ".hello.Item",
				"clientStreaming": %[1]t, "serverStreaming": %[1]t}]}]}]}`, streaming)))
		testutil.NoError(t, err)
		return func(m *fakeMeshEnvironment) {
			m.prependHTTPFilter("transcoder", &transcoderv3.GrpcJsonTranscoder{
				AutoMapping:   true,
				Services:      []string{"hello.Shop"},
				DescriptorSet: &transcoderv3.GrpcJsonTranscoder_ProtoDescriptorBin{ProtoDescriptorBin: set},
			})
		}
	}
	return []bodyBufferingCase{
		{name: "buffer", configureMesh: with(&bufferv3.Buffer{}, `{"max_request_bytes": 4000000}`)},
		{
			name: "ext_authz",
			configureMesh: with(&extauthzv3.ExtAuthz{}, `{"transport_api_version": "V3",
			"with_request_body": {"max_request_bytes": 2000000}, "grpc_service": {"envoy_grpc": {"cluster_name": "a"}}}`),
		},
		{
			name: "json_to_metadata",
			configureMesh: with(&jsonv3.JsonToMetadata{},
				`{"request_rules": {"rules": [{"selectors": [{"key": "a"}], "on_present": {"key": "a"}}]}}`),
		},
		{name: "Lua request", configureMesh: script(`function envoy_on_request(h) h:body() end`)},
		{
			name: "Lua chunks",
			configureMesh: script(`function envoy_on_request(h)
			local t = {}
			for c in h:bodyChunks() do t[#t+1] = c:getBytes(0, c:length()) end
		end`),
		},
		{
			name:            "Lua response",
			configureMesh:   script(`function envoy_on_response(h) h:body() end`),
			buffersResponse: true,
		},
		{name: "Wasm request", configureMesh: plugin},
		{name: "Wasm response", configureMesh: plugin, buffersResponse: true},
		{name: "ext_proc request", configureMesh: processor(`"request_body_mode": "BUFFERED"`, "")},
		{
			name:            "ext_proc response",
			configureMesh:   processor(`"response_body_mode": "BUFFERED"`, ""),
			buffersResponse: true,
		},
		{
			name:                     "ext_proc streamed",
			wantSuccessAtMemoryLimit: true,
			configureMesh:            processor(`"request_body_mode": "STREAMED"`, `, "failure_mode_allow": true`),
		},
		{
			name:                     "ext_proc observing",
			wantSuccessAtMemoryLimit: true,
			configureMesh: processor(`"request_body_mode": "STREAMED"`,
				`, "observability_mode": true, "deferred_close_timeout": "0.1s"`),
		},
		{name: "transcoder request", configureMesh: transcoder(false)},
		{name: "transcoder response", configureMesh: transcoder(false), buffersResponse: true},
		{name: "transcoder request stream", configureMesh: transcoder(true)},
		{name: "transcoder response stream", configureMesh: transcoder(true), buffersResponse: true},
		{
			name: "Go request",
			configureMesh: middleware(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				// Ignoring the error must not let the request through.
				_, _ = io.ReadAll(r.Body)
				next.ServeHTTP(w, r)
			}),
		},
		{
			name:            "Go response",
			buffersResponse: true,
			configureMesh: middleware(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				http.TimeoutHandler(next, time.Hour, "").ServeHTTP(w, r)
			}),
		},
		{
			name:                     "retries",
			wantSuccessAtMemoryLimit: true,
			configureMesh: func(m *fakeMeshEnvironment) {
				m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
					for _, host := range h.GetRouteConfig().GetVirtualHosts() {
						for _, r := range host.GetRoutes() {
							r.GetRoute().RetryPolicy = &routev3.RetryPolicy{RetryOn: "5xx"}
						}
					}
				}))
			},
		},
	}
}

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

// TestFiltersStayWithinTheMemoryBudget verifies that filters that buffer bodies
// respect the proxy's memory limit. Clients or backends send 64 MB of bodies in
// total and stall just before the end. The proxy has the 16 MiB buffer limit
// that it would use in a 64 MiB pod. It must fail the requests that exceed the
// limit, and free all memory when the clients disconnect.
func TestFiltersStayWithinTheMemoryBudget(t *testing.T) {
	const clients, size, budget = 64, 1_000_000, 16 << 20
	// For the transcoder, the upload starts like a JSON array and the download
	// starts like a gRPC message.
	upload := append([]byte(`[{"a":"`), make([]byte, size)...)[:size]
	download := append(binary.BigEndian.AppendUint32([]byte{0}, size), make([]byte, size)...)[:size]
	for _, holder := range bodyBufferingCases(t) {
		t.Run(holder.name, func(t *testing.T) {
			m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
			m.maxTotalRecvWindowBytes = budget
			m.disableFailureLog = true
			var sent, failed atomic.Int32
			m.startHBONEPod(podV1IP, httpConnHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if _, _ = io.Copy(io.Discard, r.Body); holder.buffersResponse {
					w.Header().Set("Content-Type", "application/grpc")
					_, _ = w.Write(download)
					_ = http.NewResponseController(w).Flush()
					sent.Add(1)
					<-r.Context().Done()
				}
			})))
			m.setEndpoints(httpClusterName, podV1IP+":5000")
			m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
				for _, host := range h.GetRouteConfig().GetVirtualHosts() {
					host.Routes[0].Match = &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: "/"}}
				}
			}))
			holder.configureMesh(m)
			m.startWaypoint(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
			client, before := m.newHBONEClient("sleep"), liveHeapAndStackBytes()

			var running sync.WaitGroup
			var conns []net.Conn
			for range clients {
				conn, err := client.openTunnel(httpServiceAddr)
				testutil.NoError(t, err)
				conns = append(conns, conn)
			}
			for _, conn := range conns {
				running.Go(func() {
					const head = "POST /hello.Shop/Put HTTP/1.1\r\nhost: helloworld\r\ncontent-type: " +
						"application/json\r\n"
					if holder.buffersResponse {
						fmt.Fprint(conn, head+"content-length: 0\r\n\r\n")
						return
					}
					fmt.Fprintf(conn, head+"content-length: %d\r\n\r\n", size+1)
					_, _ = conn.Write(upload)
					sent.Add(1)
				})
				running.Go(func() {
					resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
					if err != nil {
						return
					}
					defer func() { _ = resp.Body.Close() }()
					// A response that has begun can only be reset.
					_, err = io.Copy(io.Discard, resp.Body)
					if resp.StatusCode == http.StatusServiceUnavailable ||
						(resp.StatusCode == http.StatusOK && err != nil) {
						failed.Add(1)
					} else {
						t.Errorf("got status %d, want 503 or no response", resp.StatusCode)
					}
				})
			}
			var peak int64
			testutil.Eventually(t, "the peers to stall", func() error {
				done := sent.Load() == clients && m.server.BufferBudget().QueuedBytes() == 0
				peak = max(peak, liveHeapAndStackBytes()-before)
				if !done || (!holder.wantSuccessAtMemoryLimit && failed.Load() < clients/2) {
					return fmt.Errorf("%d bodies were sent and %d failed", sent.Load(), failed.Load())
				}
				return nil
			})
			// The heap also has the buffers of the test's clients and servers.
			t.Logf("peak %d MiB; %d requests failed", peak>>20, failed.Load())
			if peak > 2*budget {
				t.Errorf("the peak is %d MiB, want at most %d", peak>>20, 2*budget>>20)
			}

			for _, conn := range conns {
				_ = conn.Close()
			}
			client.conn.Close(nil)
			running.Wait()
			testutil.Eventually(t, "the release of memory and goroutines", func() error {
				// Lua states are kept for the next request.
				const luaStates = 2 << 20
				held, heap := m.server.BufferBudget().HeldBytes(), liveHeapAndStackBytes()-before
				if (held > 0 && !strings.HasPrefix(holder.name, "Lua")) || held > luaStates || heap > budget/2 {
					return fmt.Errorf("%d bytes are reserved, and the heap has grown by %d", held, heap)
				}
				active, queued := m.server.ActiveRequests(), m.server.BufferBudget().QueuedBytes()
				if active+queued > 0 {
					return fmt.Errorf("%d requests are active, and %d bytes are queued", active, queued)
				}
				return checkNoGoroutineStackContains(
					"waypoint/exchange.", "filters/extproc.", "filters/lua.", "filters/wasm.(*pluginBody)",
					"extension.(*call)")
			})
		})
	}
}
