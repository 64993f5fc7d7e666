package bench

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"path/filepath"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"

	// Register the types that the configuration refers to, so that the control
	// plane can parse it.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/buffer/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/local_ratelimit/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// filterScenarios returns benchmark scenarios that each add one HTTP filter
// that users typically add to a waypoint. The cost of a filter is the
// difference from the scenario named "2x50", which has no added filter.
func filterScenarios() []Scenario {
	return []Scenario{
		{
			Name:                 "lua-2x50",
			Description:          "like 2x50, with a Lua script that reads one request header and sets another",
			setUpExtraHTTPFilter: addLuaFilter,
			runLoad:              closedLoopLoad(2, 50),
		},
		{
			Name:                 "buffer-2x50",
			OnlyInFullSuite:      true,
			Description:          "like 2x50, with 500-byte POST bodies that pass through the buffer filter",
			Policy:               testmesh.AllowPolicyOptions{AllowedMethod: "POST"},
			setUpExtraHTTPFilter: addBufferFilter,
			warmUp:               warmUpBufferFilter,
			runLoad:              closedLoopLoad(2, 50),
		},
		{
			Name:                 "ext-proc-2x50",
			Description:          "like 2x50, with an external processor (ext_proc) that adds a request header",
			setUpExtraHTTPFilter: addExtProcFilter,
			runLoad:              closedLoopLoad(2, 50),
		},
		{
			Name:                 "wasm-2x50",
			Description:          "like 2x50, with a Rust Wasm plugin that reads and adds a request header and sees the response",
			setUpExtraHTTPFilter: addWasmFilter,
			runLoad:              closedLoopLoad(2, 50),
		},
		{
			Name:                 "ratelimit-2x50",
			Description:          "like 2x50, with the built-in total and per-client rate limits; Envoy runs local_ratelimit with a total limit only",
			setUpExtraHTTPFilter: addRateLimitFilter,
			runLoad:              closedLoopLoad(2, 50),
		},
	}
}

// A filterSetup holds the parts of a measurement that
// Scenario.setUpExtraHTTPFilter may modify before the proxy starts.
type filterSetup struct {
	isEnvoy       bool
	config        *testmesh.Config
	target        load.Target
	request       *load.Request
	backend       *backend.Server
	extProcAddr   netip.AddrPort // listen address; port 0 until started
	extProcServer *grpc.Server   // nil unless the scenario uses ext_proc
}

func (s *filterSetup) close() {
	if s.extProcServer != nil {
		s.extProcServer.Stop()
	}
}

// addFilter inserts an HTTP filter with the given config before the router.
// kind is the filter's type name relative to envoy.extensions.filters.http.
func (s *filterSetup) addFilter(kind string, config map[string]any) {
	config["@type"] = "type.googleapis.com/envoy.extensions.filters.http." + kind
	s.config.EditResources = func(r *testmesh.XDSResources) {
		r.InsertHTTPFilter("envoy.filters.http.router", map[string]any{"name": "added", "typed_config": config})
		if s.extProcServer != nil {
			r.AddGRPCCluster("processor", s.extProcAddr)
		}
	}
}

func addLuaFilter(_ context.Context, s *filterSetup) error {
	s.request.AddHeader("x-a: value")
	s.backend.RequireHeader("x-b: val")
	s.addFilter("lua.v3.Lua", map[string]any{"default_source_code": map[string]any{"inline_string": `
function envoy_on_request(handle)
  local headers = handle:headers()
  headers:replace("x-b", string.sub(headers:get("x-a"), 1, 3))
end`}})
	return nil
}

// addWasmFilter adds the plugin from the Wasm filter's test data. The plugin
// reads the x-do request header.
func addWasmFilter(ctx context.Context, s *filterSetup) error {
	root, err := proxyproc.ModuleRoot(ctx)
	if err != nil {
		return err
	}
	s.request.AddHeader("x-do: add")
	s.backend.RequireHeader("x-a: added")
	s.addFilter("wasm.v3.Wasm", map[string]any{"config": map[string]any{"name": "plugin", "vm_config": map[string]any{
		"runtime": "envoy.wasm.runtime.v8",
		"code": map[string]any{
			"local": map[string]any{"filename": filepath.Join(root, "waypoint/filters/wasm/testdata/plugin.wasm")},
		},
	}}})
	return nil
}

// addRateLimitFilter adds a rate limit filter with limits that the load never
// reaches.
func addRateLimitFilter(_ context.Context, s *filterSetup) error {
	if s.isEnvoy {
		always := map[string]any{"default_value": map[string]any{"numerator": 100}}
		s.addFilter("local_ratelimit.v3.LocalRateLimit", map[string]any{
			"stat_prefix":     "limit",
			"filter_enabled":  always,
			"filter_enforced": always,
			"token_bucket":    map[string]any{"max_tokens": 1e6, "tokens_per_fill": 1e6, "fill_interval": "1s"},
		})
		return nil
	}
	s.addFilter("wasm.v3.Wasm", map[string]any{"config": map[string]any{
		"name": "default.limits",
		"configuration": map[string]any{
			"@type": "type.googleapis.com/google.protobuf.StringValue",
			"value": `{"limits": [{"rate": "1000000/s"}, {"rate": "1000000/s", "per": "client"}]}`,
		},
		"vm_config": map[string]any{"code": map[string]any{"remote": map[string]any{
			"sha256": "nil", "http_uri": map[string]any{
				"uri": "oci://gowaypoint.invalid/ratelimit", "cluster": "_", "timeout": "30s",
			},
		}}},
	}})
	return nil
}

// bufferFilterMaxBodyBytes is the maximum request body size of the buffer
// filter, in bytes.
const bufferFilterMaxBodyBytes = 1000

func addBufferFilter(_ context.Context, s *filterSetup) error {
	*s.request = *s.target.NewUploadRequest(bufferFilterMaxBodyBytes / 2)
	s.addFilter("buffer.v3.Buffer", map[string]any{"max_request_bytes": bufferFilterMaxBodyBytes})
	return nil
}

// warmUpBufferFilter warms up the proxy and verifies that the policy and the
// buffer filter's size limit are enforced.
func warmUpBufferFilter(s *scenarioRun, t *load.Tunnel) error {
	for range warmupRequestCount {
		if err := t.Do(s.request); err != nil {
			return err
		}
	}
	const wantBody = "Payload Too Large"
	long := s.target.NewUploadRequest(bufferFilterMaxBodyBytes + 1)
	long.WantStatus = 413
	long.WantBodyLength = int64(len(wantBody))
	long.WantBody = []byte(wantBody)
	return errors.Join(t.Do(s.target.NewDeniedGetRequest("/")), t.Do(long))
}

func addExtProcFilter(ctx context.Context, s *filterSetup) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", s.extProcAddr.String())
	if err != nil {
		return err
	}
	s.extProcAddr = l.Addr().(*net.TCPAddr).AddrPort()
	s.extProcServer = grpc.NewServer()
	servicev3.RegisterExternalProcessorServer(s.extProcServer, extProcService{})
	go func() { _ = s.extProcServer.Serve(l) }() // stopped by close
	s.backend.RequireHeader("x-processed: yes")
	s.addFilter("ext_proc.v3.ExternalProcessor", map[string]any{
		"grpc_service":    map[string]any{"envoy_grpc": map[string]any{"cluster_name": "processor"}},
		"processing_mode": map[string]any{"request_header_mode": "SEND", "response_header_mode": "SKIP"},
		"message_timeout": "5s", // the server shares the load's busy CPU
	})
	return nil
}

// extProcService is an ext_proc server that adds a header to each request.
type extProcService struct {
	servicev3.UnimplementedExternalProcessorServer
}

// Process responds to each processing request with a mutation that sets the
// x-processed header.
func (extProcService) Process(s servicev3.ExternalProcessor_ProcessServer) error {
	for {
		if _, err := s.Recv(); err != nil {
			return nil //nolint:nilerr // the proxy closed the stream
		}
		resp := &servicev3.ProcessingResponse{
			Response: &servicev3.ProcessingResponse_RequestHeaders{RequestHeaders: &servicev3.HeadersResponse{
				Response: &servicev3.CommonResponse{
					HeaderMutation: &servicev3.HeaderMutation{SetHeaders: []*corev3.HeaderValueOption{
						{Header: &corev3.HeaderValue{Key: "x-processed", RawValue: []byte("yes")}}}},
				}}},
		}
		if err := s.Send(resp); err != nil {
			return err
		}
	}
}
