package config

import (
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

const typeHCM = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"

// hcmRouteFieldNumbers are the http_connection_manager fields that differ
// between Services. istiod gives all Services on a port the same filters,
// tracing and options, unless a policy targets one of them.
var hcmRouteFieldNumbers = protoFieldNumbers(&hcmv3.HttpConnectionManager{}, "rds", "route_config", "scoped_routes")

// A sharedCompileCache avoids compiling the same settings repeatedly within one
// compilation. It holds the HTTP connection manager and cluster settings that
// several filter chains or clusters have in common, keyed by their serialized
// bytes. Each compilation starts with an empty cache, so no entry outlives the
// chains and clusters that use it.
type commonSettingsCache struct {
	// hcmCompilers holds each distinct http_connection_manager, compiled
	// without its routes. All chains with that manager share its filters,
	// loggers and tracer.
	compiledHCMsByConfig map[string]*filterChainCompiler
	clusters             map[string]*compiledClusterSettings
	protoFieldSplitter
}

func newSharedCompileCache() *commonSettingsCache {
	return &commonSettingsCache{compiledHCMsByConfig: map[string]*filterChainCompiler{}, clusters: map[string]*compiledClusterSettings{}}
}

// compileHCM compiles the serialized http_connection_manager raw for the
// current filter chain. Chains with the same settings share the compilation of
// everything except the routes. Each chain gets a copy of that result with its
// own routes added.
func (c *filterChainCompiler) compileHCM(raw []byte) {
	routeBytes, rest, err := c.dependencyRecorder.commonSettingsCache.extractFieldsByNumber(raw, hcmRouteFieldNumbers)
	if err != nil {
		c.addError("not a valid %s: %w", typeHCM, err)
		return
	}
	m := c.dependencyRecorder.commonSettingsCache.compiledHCMsByConfig[string(rest)]
	if m == nil {
		m = c.compileHCMWithoutRoutes(rest)
		c.dependencyRecorder.commonSettingsCache.compiledHCMsByConfig[string(rest)] = m
	}
	c.chainBeingBuilt.reportNotes = append(c.chainBeingBuilt.reportNotes, m.chainBeingBuilt.reportNotes...)
	c.chainBeingBuilt.pendingResources = append(c.chainBeingBuilt.pendingResources, m.chainBeingBuilt.pendingResources...)
	c.errs = append(c.errs, m.errs...)
	c.dependencyRecorder.dependenciesSoFar.resourceLookups = append(c.dependencyRecorder.dependenciesSoFar.resourceLookups,
		m.dependencyRecorder.dependenciesSoFar.resourceLookups...)
	c.dependencyRecorder.dependenciesSoFar.resourcesFiltersWaitFor = append(
		c.dependencyRecorder.dependenciesSoFar.resourcesFiltersWaitFor,
		m.dependencyRecorder.dependenciesSoFar.resourcesFiltersWaitFor...)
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
	c.configTypeByFilterName, c.disabledFilters, c.filterRecheckInfos = m.configTypeByFilterName, m.disabledFilters,
		m.filterRecheckInfos
	c.compileRoutes(routes, &h)
	c.referencedXDSMessages = append(c.referencedXDSMessages, routes)
}

// compileSharedHCM compiles a serialized http_connection_manager that has no
// routes, so that several filter chains can share the result. It returns a new
// chainCompiler that holds the compiled manager, its errors and notes, and the
// counts of the xDS fields that it sets.
func (c *filterChainCompiler) compileHCMWithoutRoutes(raw []byte) *filterChainCompiler {
	x := &filterChainCompiler{
		protoAnyDecoder: newAnyDecoder(), dependencyRecorder: &dependencyRecorder{configCompilation: c.dependencyRecorder.configCompilation},
		chainBeingBuilt: &compiledFilterChain{runtimeChain: &compiled.Chain{}},
	}
	manager := &hcmv3.HttpConnectionManager{}
	if err := proto.Unmarshal(raw, manager); err != nil {
		x.addError("not a valid %s: %w", typeHCM, err)
		return x
	}
	x.compileHCMOptions(manager)
	x.chainBeingBuilt.xdsFieldStats = []*xdsFieldSupportStats{
		c.dependencyRecorder.fieldCounter.countFields(x.protoAnyDecoder, append(x.referencedXDSMessages, manager)...),
	}
	// Release the decoded messages, because thousands of Services may each have
	// a manager.
	x.protoAnyDecoder, x.referencedXDSMessages = nil, nil
	return x
}
