// Package builtin provides the registry of the filters that are built into the
// proxy.
//
// Filters are looked up by the type of their configuration, never by name. The
// control plane can choose any name, and several filters in a chain may share a
// name. Only per-route configuration is looked up by name, as xDS specifies.
//
// A chain with a filter that is missing from the registry fails closed.
// Registering a filter removes that protection, so add a filter only when it
// fully implements its configuration. For this reason, redis_proxy, mysql_proxy
// and other filters that change the data sent upstream are deliberately absent.
//
// Unimplemented filters that cannot deny a request, such as a cache, are listed
// in xdsfields/fields.txt. Their chains work without them.
package builtin

import (
	"io"
	"log/slog"
	"net/netip"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/adaptiveconcurrency"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/admissioncontrol"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/apikeyauth"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/basicauth"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/bodysizelimit"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/buffer"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/connectionlimit"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/cors"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/csrf"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/decompressor"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/extauthz"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/extproc"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/fault"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/grpcjson"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/grpcstats"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/grpcweb"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/headermutation"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/headertometadata"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/iptagging"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/jsontometadata"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/jwtauthn"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/localratelimit"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/mongo"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/peermetadata"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/ratelimit"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/setfilterstate"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/setmetadata"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/stats"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/wasm"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// Dependencies holds the parts of the proxy that the built-in filters use.
// Stats, MeshMetrics and LookupPeer are required.
type Dependencies struct {
	// Stats holds the Envoy-style counters, and MeshMetrics holds Istio's
	// standard metrics.
	Stats       *metrics.Stats
	MeshMetrics *metrics.Mesh
	// LookupPeer returns the workload with the given address, or nil if the
	// address is unknown. See [peermetadata.Options].
	LookupPeer func(netip.Addr) *telemetry.Peer
	// Network is the name of this proxy's network.
	Network string
	// Baggage is the value of the baggage header that describes this proxy. See
	// [peermetadata.Baggage].
	Baggage string
	// AuditLogWriter receives the output of RBAC audit loggers. See
	// [rbac.Options].
	AuditLogWriter io.Writer
	// AuthzDecisionMetrics and DenialLogger record the results of authorization
	// policies. See [rbac.Options].
	AuthzDecisionMetrics *metrics.Decisions
	DenialLogger         *rbac.DenialLogger
	// CountUnmatchedDryRun is described in [rbac.Options].
	CountUnmatchedDryRun func(service string, version uint64)
	// FormatOptions holds the process-wide options for compiling format
	// strings.
	FormatOptions format.Options
	// Clusters provides connections to the external services that filters call.
	// NodeClusterName is the name by which those services know this proxy
	// (node.cluster). OutageTracker tracks which of the services are failing.
	// Log receives the log output of scripts.
	Clusters        *cluster.Manager
	NodeClusterName string
	OutageTracker   *callout.OutageTracker
	Log             *slog.Logger
	// MemoryBudget limits the memory that filters hold. See [deps.Deps].
	MemoryBudget filter.ProcessBudget
	// WasmOptions holds the options for Wasm plugins that the other fields do
	// not cover.
	WasmOptions wasm.Options
	// CompressionLibraries holds the compression libraries that are available
	// in addition to gzip and zstd. See [compressor.Options].
	CompressionLibraries map[string]compressor.CompressionLibrary
}

func (d *Dependencies) wasmOptions() wasm.Options {
	o := d.WasmOptions
	o.Stats = d.Stats
	o.Clusters = d.Clusters
	o.CEL = d.FormatOptions.CEL
	o.Log = d.Log
	o.Budget = d.MemoryBudget
	return o
}

// NewFilterRegistry returns the compilers of all built-in filters, keyed by
// configuration type.
func NewFilterRegistry(d Dependencies) filter.CompilerRegistry {
	policy := rbac.Options{
		Stats:                d.Stats,
		AuditWriter:          d.AuditLogWriter,
		DecisionMetrics:      d.AuthzDecisionMetrics,
		DenialLogger:         d.DenialLogger,
		CountUnmatchedDryRun: d.CountUnmatchedDryRun,
	}
	deps := deps.Deps{
		Stats:                d.Stats,
		RouteOptions:         route.Options{Format: d.FormatOptions, NodeCluster: d.NodeClusterName},
		Clusters:             d.Clusters,
		Outages:              d.OutageTracker,
		AuthzDecisionMetrics: d.AuthzDecisionMetrics,
		DenialLogger:         d.DenialLogger,
		MemoryBudget:         d.MemoryBudget,
		Log:                  d.Log,
	}
	peers := peermetadata.Options{LookupPeer: d.LookupPeer, LocalNetworkName: d.Network, LocalBaggageHeader: d.Baggage}
	decompression := decompressor.Options{
		Stats:     d.Stats,
		Libraries: d.CompressionLibraries,
	}
	return filter.CompilerRegistry{
		HTTP: map[string]filter.ConfigCompiler[filter.HTTPFilter]{
			"envoy.extensions.filters.http.rbac.v3.RBAC": rbac.NewHTTPCompiler(policy),
			"envoy.extensions.filters.http.set_filter_state.v3.Config": setfilterstate.NewHTTPCompiler(
				d.FormatOptions),
			"io.istio.http.peer_metadata.Config":                                       peermetadata.NewHTTPCompiler(peers),
			"envoy.extensions.filters.http.grpc_stats.v3.FilterConfig":                 grpcstats.NewHTTPCompiler(),
			"envoy.extensions.filters.http.grpc_web.v3.GrpcWeb":                        grpcweb.NewHTTPCompiler(),
			"envoy.extensions.filters.http.grpc_json_transcoder.v3.GrpcJsonTranscoder": grpcjson.NewHTTPCompiler(),
			"envoy.extensions.filters.http.compressor.v3.Compressor": compressor.NewHTTPCompiler(
				compressor.Options{Stats: d.Stats, Libraries: d.CompressionLibraries}),
			"envoy.extensions.filters.http.decompressor.v3.Decompressor": decompressor.NewHTTPCompiler(
				decompression),
			"envoy.extensions.filters.http.fault.v3.HTTPFault": fault.NewHTTPCompiler(d.Stats),
			"envoy.extensions.filters.http.cors.v3.Cors":       cors.NewHTTPCompiler(d.Stats),
			"envoy.extensions.filters.http.header_mutation.v3.HeaderMutation": headermutation.NewHTTPCompiler(
				d.FormatOptions),
			"envoy.extensions.filters.http.header_to_metadata.v3.Config":     headertometadata.NewHTTPCompiler(),
			"envoy.extensions.filters.http.buffer.v3.Buffer":                 buffer.NewHTTPCompiler(),
			"envoy.extensions.filters.http.body_size_limit.v3.BodySizeLimit": bodysizelimit.NewHTTPCompiler(),
			"envoy.extensions.filters.http.basic_auth.v3.BasicAuth": basicauth.NewHTTPCompiler(
				d.Stats),
			"envoy.extensions.filters.http.api_key_auth.v3.ApiKeyAuth": apikeyauth.NewHTTPCompiler(
				d.Stats),
			"envoy.extensions.filters.http.csrf.v3.CsrfPolicy": csrf.NewHTTPCompiler(d.Stats),
			"envoy.extensions.filters.http.set_metadata.v3.Config": setmetadata.NewHTTPCompiler(
				d.Stats),
			"envoy.extensions.filters.http.json_to_metadata.v3.JsonToMetadata": jsontometadata.NewHTTPCompiler(
				d.Stats),
			"envoy.extensions.filters.http.ip_tagging.v3.IPTagging": iptagging.NewHTTPCompiler(
				d.Stats),
			"envoy.extensions.filters.http.lua.v3.Lua": lua.NewHTTPCompiler(deps),
			"envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit": localratelimit.NewHTTPCompiler(
				deps),
			"envoy.extensions.filters.http.ratelimit.v3.RateLimit": ratelimit.NewHTTPCompiler(
				deps),
			"envoy.extensions.filters.http.ext_authz.v3.ExtAuthz":                 extauthz.NewHTTPCompiler(deps),
			"envoy.extensions.filters.http.admission_control.v3.AdmissionControl": admissioncontrol.NewHTTPCompiler(d.Stats),
			"envoy.extensions.filters.http.adaptive_concurrency.v3.AdaptiveConcurrency": adaptiveconcurrency.NewHTTPCompiler(
				d.Stats),
			"envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor":  extproc.NewHTTPCompiler(deps),
			"envoy.extensions.filters.http.wasm.v3.Wasm":                   wasm.NewHTTPCompiler(d.wasmOptions()),
			"envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication": jwtauthn.NewHTTPCompiler(deps),
			"stats.PluginConfig": stats.NewHTTPCompiler(d.MeshMetrics),
		},
		Network: map[string]filter.ConfigCompiler[filter.NetworkFilter]{
			"envoy.extensions.filters.network.rbac.v3.RBAC": rbac.NewNetworkFilterCompiler(
				policy),
			"envoy.extensions.filters.network.ext_authz.v3.ExtAuthz": extauthz.NewNetworkFilterCompiler(
				deps),
			"envoy.extensions.filters.network.local_ratelimit.v3.LocalRateLimit":   localratelimit.NewNetworkFilterCompiler(d.Stats),
			"envoy.extensions.filters.network.connection_limit.v3.ConnectionLimit": connectionlimit.NewNetworkFilterCompiler(d.Stats),
			"envoy.extensions.filters.network.set_filter_state.v3.Config": setfilterstate.NewNetworkFilterCompiler(
				d.FormatOptions),
			"envoy.tcp.metadataexchange.config.MetadataExchange": peermetadata.NewMetadataExchangeCompiler(
				peers),
			"envoy.extensions.filters.network.wasm.v3.Wasm":              wasm.NewNetworkFilterCompiler(),
			"stats.PluginConfig":                                         stats.NewNetworkFilterCompiler(d.MeshMetrics),
			"envoy.extensions.filters.network.mongo_proxy.v3.MongoProxy": mongo.NewNetworkFilterCompiler(),
		},
	}
}
