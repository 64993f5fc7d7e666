package config

import (
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

const typeHCM = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"

// hcmRouteFieldNumbers lists the protobuf field numbers of the
// HttpConnectionManager fields that hold routes. Usually only these fields
// differ between Services. istiod gives all Services on a port the same
// filters, tracing and options, unless a policy targets one Service.
var hcmRouteFieldNumbers = protoFieldNumbers(&hcmv3.HttpConnectionManager{}, "rds", "route_config", "scoped_routes")

// A compiledSettingsCache avoids compiling the same settings repeatedly within
// one compilation. It holds the HTTP connection manager and cluster settings
// that several filter chains or clusters have in common, keyed by their
// serialized bytes. Each compilation starts with an empty cache, so no entry
// outlives the chains and clusters that use it.
type compiledSettingsCache struct {
	// httpConnManagersByConfig holds each distinct http_connection_manager,
	// compiled without its routes. All chains with that manager share its
	// filters, loggers and tracer.
	httpConnManagersByConfig map[string]*filterChainCompiler
	clusterSettingsByConfig  map[string]*compiledClusterSettings
	serializedProtoSplitter
}

func newCompiledSettingsCache() *compiledSettingsCache {
	return &compiledSettingsCache{
		httpConnManagersByConfig: map[string]*filterChainCompiler{},
		clusterSettingsByConfig:  map[string]*compiledClusterSettings{},
	}
}

// compileHCM compiles the serialized HttpConnectionManager raw into the current
// filter chain. Many chains differ only in their routes, so all other settings
// are compiled once and cached. Each chain gets a copy of the cached result,
// plus its own routes.
func (c *filterChainCompiler) compileHCM(raw []byte) {
	routeBytes, rest, err := c.dependencyRecorder.commonSettingsCache.partitionByFieldNumber(raw, hcmRouteFieldNumbers)
	if err != nil {
		c.addError("not a valid %s: %w", typeHCM, err)
		return
	}
	m := c.dependencyRecorder.commonSettingsCache.httpConnManagersByConfig[string(rest)]
	if m == nil {
		m = c.compileHCMWithoutRoutes(rest)
		c.dependencyRecorder.commonSettingsCache.httpConnManagersByConfig[string(rest)] = m
	}
	c.chainBeingBuilt.reportNotes = append(c.chainBeingBuilt.reportNotes, m.chainBeingBuilt.reportNotes...)
	c.chainBeingBuilt.pendingResources = append(c.chainBeingBuilt.pendingResources,
		m.chainBeingBuilt.pendingResources...)
	c.errs = append(c.errs, m.errs...)
	c.dependencyRecorder.dependenciesSoFar.resourceLookups = append(
		c.dependencyRecorder.dependenciesSoFar.resourceLookups,
		m.dependencyRecorder.dependenciesSoFar.resourceLookups...)
	c.dependencyRecorder.dependenciesSoFar.resourcesAwaitedByFilters = append(
		c.dependencyRecorder.dependenciesSoFar.resourcesAwaitedByFilters,
		m.dependencyRecorder.dependenciesSoFar.resourcesAwaitedByFilters...)
	c.chainBeingBuilt.xdsFieldStats = append(c.chainBeingBuilt.xdsFieldStats, m.chainBeingBuilt.xdsFieldStats...)
	if m.chainBeingBuilt.runtimeChain.HTTP == nil {
		return
	}
	h := *m.chainBeingBuilt.runtimeChain.HTTP
	c.chainBeingBuilt.runtimeChain.HTTP = &h
	routes := &hcmv3.HttpConnectionManager{}
	if err := proto.Unmarshal(routeBytes, routes); err != nil {
		c.addError("not a valid %s: %w", typeHCM, err)
		return
	}
	c.configTypeByFilterName, c.disabledFilters, c.accessControlInfoPerFilter = m.configTypeByFilterName,
		m.disabledFilters,
		m.accessControlInfoPerFilter
	c.compileRoutes(routes, &h)
	c.protosFromOtherResources = append(c.protosFromOtherResources, routes)
}

// compileHCMWithoutRoutes compiles raw, a serialized HttpConnectionManager with
// the routes removed. Several filter chains can share the result. The result is
// a new filterChainCompiler that holds the compiled settings, any errors and
// warnings, and a count of the xDS fields that are set.
func (c *filterChainCompiler) compileHCMWithoutRoutes(raw []byte) *filterChainCompiler {
	x := &filterChainCompiler{
		protoAnyDecoder:    newAnyDecoder(),
		dependencyRecorder: &dependencyRecorder{configCompilation: c.dependencyRecorder.configCompilation},
		chainBeingBuilt:    &compiledFilterChain{runtimeChain: &compiled.Chain{}},
	}
	manager := &hcmv3.HttpConnectionManager{}
	if err := proto.Unmarshal(raw, manager); err != nil {
		x.addError("not a valid %s: %w", typeHCM, err)
		return x
	}
	x.compileHCMOptions(manager)
	x.chainBeingBuilt.xdsFieldStats = []*xdsFieldSupportStats{
		c.dependencyRecorder.fieldCounter.countFields(x.protoAnyDecoder,
			append(x.protosFromOtherResources, manager)...),
	}
	// Release the decoded messages, because thousands of Services may each have
	// a manager.
	x.protoAnyDecoder, x.protosFromOtherResources = nil, nil
	return x
}
