package config

import (
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

const typeHCM = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"

// routeFields are what an http_connection_manager has of its own where a listener has one for each of many services: istiod gives
// all services of a port the same filters, tracing and options, unless a policy is about one of them.
var routeFields = fieldNumbers(&hcmv3.HttpConnectionManager{}, "rds", "route_config", "scoped_routes")

// common is what parts that are compiled in one go may have in common, by its bytes. It is made anew for each: what it holds lives
// as long as the parts.
type sharedParts struct {
	// managers have compiled an http_connection_manager without its routes, once for all chains that have the same. Its filters, loggers
	// and tracer serve all of them.
	managers map[string]*chainCompiler
	clusters map[string]*clusterBase
	fieldSplitter
}

func newSharedParts() *sharedParts {
	return &sharedParts{managers: map[string]*chainCompiler{}, clusters: map[string]*clusterBase{}}
}

// manager maps an http_connection_manager that is still serialised.
func (c *chainCompiler) compileManager(raw []byte) {
	routeBytes, rest, err := c.reader.shared.split(raw, routeFields)
	if err != nil {
		c.fail("not a valid %s: %w", typeHCM, err)
		return
	}
	m := c.reader.shared.managers[string(rest)]
	if m == nil {
		m = c.compileSharedManager(rest)
		c.reader.shared.managers[string(rest)] = m
	}
	c.chain.notes = append(c.chain.notes, m.chain.notes...)
	c.chain.pendingResources = append(c.chain.pendingResources, m.chain.pendingResources...)
	c.errs = append(c.errs, m.errs...)
	c.reader.inputs.resources = append(c.reader.inputs.resources, m.reader.inputs.resources...)
	c.reader.inputs.pending = append(c.reader.inputs.pending, m.reader.inputs.pending...)
	c.chain.usage = append(c.chain.usage, m.chain.usage...)
	if m.chain.result.HTTP == nil {
		return
	}
	h := *m.chain.result.HTTP
	c.chain.result.HTTP = &h
	routes := &hcmv3.HttpConnectionManager{}
	if err := proto.Unmarshal(routeBytes, routes); err != nil {
		c.fail("not a valid %s: %w", typeHCM, err)
		return
	}
	c.filterTypes, c.disabledFilters, c.planEntries = m.filterTypes, m.disabledFilters, m.planEntries
	c.compileRoutes(routes, &h)
	c.extraMessages = append(c.extraMessages, routes)
}

// compileManager returns a compiler of its own, which has collected what is to be said of the manager.
func (c *chainCompiler) compileSharedManager(raw []byte) *chainCompiler {
	x := &chainCompiler{
		anyDecoder: newAnyDecoder(), reader: &inputReader{resourceGraph: c.reader.resourceGraph},
		chain: &compiledChain{result: &compiled.Chain{}},
	}
	manager := &hcmv3.HttpConnectionManager{}
	if err := proto.Unmarshal(raw, manager); err != nil {
		x.fail("not a valid %s: %w", typeHCM, err)
		return x
	}
	x.compileManagerOptions(manager)
	x.chain.usage = []*fieldUsage{c.reader.counter.countFields(x.anyDecoder, append(x.extraMessages, manager)...)}
	x.anyDecoder, x.extraMessages = nil, nil // thousands of services may have a manager each: what was decoded can go
	return x
}
