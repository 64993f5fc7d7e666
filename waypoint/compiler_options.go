package waypoint

import (
	"github.com/gowaypoint/gowaypoint/telemetry/accesslog"
	"github.com/gowaypoint/gowaypoint/telemetry/tracing"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/builtin"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/peermetadata"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/wasm"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/wasm/fetch"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// compilerOptions returns the options that give the configuration compiler
// access to the server's secrets, filter dependencies, access logs and tracers.
func (s *Server) compilerOptions() config.Options {
	out := s.telemetry
	baggage := peermetadata.Baggage(s.cfg.Node)
	return config.Options{
		WarmChains: !s.cfg.dryRun,
		Baggage:    baggage,
		CheckSecret: func(name string) error {
			s.secrets.RequireSecret(name) // reads file-based secrets
			return s.secrets.SecretError(name)
		},
		Filters: builtin.Registry(builtin.Dependencies{
			Format: out.formatOptions, Stats: out.registry.Stats, Mesh: out.registry.Mesh,
			Peer:    s.peerResolver.peerByAddr,
			Network: s.cfg.Network, Audit: out.logFiles.Stdout(),
			Decisions: out.registry.Decisions, Denials: out.denialLogger, Clusters: s.clusters,
			Node: s.cfg.Node.GetCluster(), Log: s.log, Outages: &s.calloutOutages,
			Baggage: baggage, Compression: s.cfg.Compressors, Budget: s.h2Options.Budget,
			Plugins: wasm.Options{
				RateLimits: out.callerRateLimits,
				Extensions: s.cfg.Extensions, Secrets: &s.wasmPullSecrets, Offline: s.cfg.dryRun,
				MemoryLimit: s.memoryLimit.Load,
				Fetcher: &fetch.Fetcher{
					InsecureHosts: s.cfg.InsecureRegistries, BlockedRanges: s.cfg.WasmBlockedRanges,
					MaxBytes: s.cfg.WasmMaxBytes,
				},
				OnChange: func() { s.configUpdater.FiltersChanged() },
			},
		}),
		Routes: route.Options{Format: out.formatOptions, NodeCluster: s.cfg.Node.GetCluster()},
		CompileAccessLogs: func(list []*accesslogv3.AccessLog) ([]filter.AccessLog, []string, error) {
			logs, notes := accesslog.Compile(list, accesslog.Outputs{
				Files: out.logFiles, Services: out.accessLogServices, Reasons: s.cfg.LogDenialReasons,
			}, out.formatOptions)
			if logs.Empty() {
				return nil, notes, nil
			}
			return []filter.AccessLog{logs}, notes, nil
		},
		CompileTracer: func(m *hcmv3.HttpConnectionManager) (*tracing.Tracer, []string, error) {
			id, err := tracing.CompileRequestID(m.GetRequestIdExtension())
			if err != nil {
				return nil, nil, err
			}
			return out.tracing.Tracer(m.GetTracing(), id)
		},
	}
}
