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
type sharedCompileCache struct {
	// hcmCompilers holds each distinct http_connection_manager, compiled
	// without its routes. All chains with that manager share its filters,
	// loggers and tracer.
	hcmCompilers map[string]*chainCompiler
	clusters     map[string]*clusterSettings
	protoFieldSplitter
}

func newSharedCompileCache() *sharedCompileCache {
	return &sharedCompileCache{hcmCompilers: map[string]*chainCompiler{}, clusters: map[string]*clusterSettings{}}
}

// compileHCM compiles the serialized http_connection_manager raw for the
// current filter chain. Chains with the same settings share the compilation of
// everything except the routes. Each chain gets a copy of that result with its
// own routes added.
func (c *chainCompiler) compileHCM(raw []byte) {
	routeBytes, rest, err := c.dependencies.sharedCache.split(raw, hcmRouteFieldNumbers)
	if err != nil {
		c.addError("not a valid %s: %w", typeHCM, err)
		return
	}
	m := c.dependencies.sharedCache.hcmCompilers[string(rest)]
	if m == nil {
		m = c.compileSharedHCM(rest)
		c.dependencies.sharedCache.hcmCompilers[string(rest)] = m
	}
	c.chain.reportNotes = append(c.chain.reportNotes, m.chain.reportNotes...)
	c.chain.pendingResources = append(c.chain.pendingResources, m.chain.pendingResources...)
	c.errs = append(c.errs, m.errs...)
	c.dependencies.recordedDependencies.resourceLookups = append(c.dependencies.recordedDependencies.resourceLookups,
		m.dependencies.recordedDependencies.resourceLookups...)
	c.dependencies.recordedDependencies.pendingFilterResources = append(
		c.dependencies.recordedDependencies.pendingFilterResources,
		m.dependencies.recordedDependencies.pendingFilterResources...)
	c.chain.fieldUsage = append(c.chain.fieldUsage, m.chain.fieldUsage...)
	if m.chain.runtimeChain.HTTP == nil {
		return
	}
	h := *m.chain.runtimeChain.HTTP
	c.chain.runtimeChain.HTTP = &h
	routes := &hcmv3.HttpConnectionManager{}
	if err := proto.Unmarshal(routeBytes, routes); err != nil {
		c.addError("not a valid %s: %w", typeHCM, err)
		return
	}
	c.configTypeByFilterName, c.disabledFilters, c.recheckPlanEntries = m.configTypeByFilterName, m.disabledFilters,
		m.recheckPlanEntries
	c.compileRoutes(routes, &h)
	c.referencedConfigMessages = append(c.referencedConfigMessages, routes)
}

// compileSharedHCM compiles a serialized http_connection_manager that has no
// routes, so that several filter chains can share the result. It returns a new
// chainCompiler that holds the compiled manager, its errors and notes, and the
// counts of the xDS fields that it sets.
func (c *chainCompiler) compileSharedHCM(raw []byte) *chainCompiler {
	x := &chainCompiler{
		anyDecoder: newAnyDecoder(), dependencies: &dependencyRecorder{resourceGraph: c.dependencies.resourceGraph},
		chain: &compiledChain{runtimeChain: &compiled.Chain{}},
	}
	manager := &hcmv3.HttpConnectionManager{}
	if err := proto.Unmarshal(raw, manager); err != nil {
		x.addError("not a valid %s: %w", typeHCM, err)
		return x
	}
	x.compileHCMOptions(manager)
	x.chain.fieldUsage = []*xdsFieldUsage{
		c.dependencies.fieldCounter.countFields(x.anyDecoder, append(x.referencedConfigMessages, manager)...),
	}
	// Release the decoded messages, because thousands of Services may each have
	// a manager.
	x.anyDecoder, x.referencedConfigMessages = nil, nil
	return x
}
