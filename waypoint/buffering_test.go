package waypoint_test

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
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

const (
	stalledBodyBytes = 1_000_000
	// bufferBudget is the limit that the proxy would use in a 64 MiB pod. Filters
	// may hold half of it.
	bufferBudget = 16 << 20
)

// TestFiltersStayWithinTheMemoryBudget verifies that filters that buffer bodies
// account for them. The proxy must fail the requests that exceed the budget, and
// release everything when the clients disconnect.
// TestFilterHeapStaysWithinTheMemoryBudget compares the accounts with the heap.
func TestFiltersStayWithinTheMemoryBudget(t *testing.T) {
	t.Parallel()
	if testutil.Isolate(t) {
		return
	}
	for _, holder := range bodyBufferingCases(t) {
		t.Run(holder.name, func(t *testing.T) {
			m := holder.startMesh(t)
			holder.stallBodies(t, m, 24, func() {
				// Queued data is left out, because flow control bounds it.
				if kept := m.server.BufferBudget().HeldBytes(); kept > bufferBudget/2 {
					t.Errorf("filters hold %d bytes, want at most %d", kept, bufferBudget/2)
				}
			})
		})
	}
}

// A stallingMesh is a mesh whose peers stall just before the end of each body.
type stallingMesh struct {
	*fakeMeshEnvironment
	sent atomic.Int32 // bodies that have reached that point
}

// startMesh starts a waypoint with the filter, and its backend.
func (c bodyBufferingCase) startMesh(t *testing.T) *stallingMesh {
	// For the transcoder, the download starts like a gRPC message.
	download := make([]byte, stalledBodyBytes)
	binary.BigEndian.PutUint32(download[1:], stalledBodyBytes)
	m := &stallingMesh{fakeMeshEnvironment: newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)}
	m.maxTotalRecvWindowBytes = bufferBudget
	m.disableFailureLog = true
	// The pod shares the proxy's heap. With ztunnel's windows, it would queue
	// megabytes whenever its application is not scheduled.
	m.hboneOptions = []hbonepeer.Option{hbonepeer.WithStreamWindow(16 << 10)}
	m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
		if _, _ = io.Copy(io.Discard, r.Body); c.buffersResponse {
			w.Header().Set("Content-Type", "application/grpc")
			_, _ = w.Write(download)
			_ = http.NewResponseController(w).Flush()
			m.sent.Add(1)
			<-r.Context().Done()
		}
	})
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		for _, host := range h.GetRouteConfig().GetVirtualHosts() {
			host.Routes[0].Match = &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: "/"}}
			// Bodies that are kept for retries have a budget and a case of their own.
			host.Routes[0].GetRoute().RetryPolicy = nil
		}
	}))
	c.configureMesh(m.fakeMeshEnvironment)
	m.startWaypoint()
	return m
}

// stalledUpload starts like a JSON array, for the transcoder.
var stalledUpload = append([]byte(`[{"a":"`), make([]byte, stalledBodyBytes)...)[:stalledBodyBytes]

// stallBodies sends count bodies, and calls observe repeatedly until all bodies have
// stalled or failed. It then disconnects the clients, and waits until the proxy
// has released its reservations and goroutines.
func (c bodyBufferingCase) stallBodies(t *testing.T, m *stallingMesh, count int32, observe func()) {
	client := m.newHBONEClient("sleep")
	var failed atomic.Int32
	var running sync.WaitGroup
	var conns []net.Conn
	for range count {
		conn, err := client.openTunnel(httpServiceAddr)
		testutil.NoError(t, err)
		conns = append(conns, conn)
	}
	for _, conn := range conns {
		running.Go(func() {
			const head = "POST /hello.Shop/Put HTTP/1.1\r\nhost: helloworld\r\ncontent-type: application/json\r\n"
			if c.buffersResponse {
				fmt.Fprint(conn, head+"content-length: 0\r\n\r\n")
				return
			}
			fmt.Fprintf(conn, head+"content-length: %d\r\n\r\n", stalledBodyBytes+1)
			_, _ = conn.Write(stalledUpload)
			m.sent.Add(1)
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
	testutil.Eventually(t, "the peers to stall", func() error {
		done := m.sent.Load() == count && m.server.BufferBudget().QueuedBytes() == 0
		observe()
		if !done || (!c.wantSuccessAtMemoryLimit && failed.Load() < count/2) {
			return fmt.Errorf("%d bodies were sent and %d failed", m.sent.Load(), failed.Load())
		}
		return nil
	})

	for _, conn := range conns {
		_ = conn.Close()
	}
	client.conn.Close()
	running.Wait()
	testutil.Within(t, testutil.WaitLimit, func() error {
		// Lua states are kept for the next request.
		held := m.server.BufferBudget().HeldBytes()
		if (held > 0 && !strings.HasPrefix(c.name, "Lua")) || held > luaStateBytes {
			return fmt.Errorf("%d bytes are reserved", held)
		}
		if kept := m.server.RetryBytes(); kept > 0 {
			return fmt.Errorf("%d bytes are kept for retries", kept)
		}
		active, queued := m.server.ActiveRequests(), m.server.BufferBudget().QueuedBytes()
		if active+queued > 0 {
			return fmt.Errorf("%d requests are active, and %d bytes are queued", active, queued)
		}
		return checkNoGoroutineStackContains(
			"waypoint/exchange.", "filters/extproc.", "filters/lua.", "filters/wasm.(*pluginBody)", "extension.(*call)")
	})
}
