package config

import (
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

const typeManager = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"

// routeFields are what an http_connection_manager has of its own where a listener has one for each of many services: istiod gives
// all services of a port the same filters, tracing and options, unless a policy is about one of them.
var routeFields = numbersOf(&hcmv3.HttpConnectionManager{}, "rds", "route_config", "scoped_routes")

// common is what parts that are compiled in one go may have in common, by its bytes. It is made anew for each: what it holds lives
// as long as the parts.
type common struct {
	// managers have compiled an http_connection_manager without its routes, once for all chains that have the same. Its filters, loggers
	// and tracer serve all of them.
	managers map[string]*chainCompiler
	clusters map[string]*clusterBase
	cutter
}

func newCommon() *common {
	return &common{managers: map[string]*chainCompiler{}, clusters: map[string]*clusterBase{}}
}

// manager maps an http_connection_manager that is still serialised.
func (c *chainCompiler) manager(raw []byte) {
	own, rest, err := c.from.common.cut(raw, routeFields)
	if err != nil {
		c.fail("not a valid %s: %w", typeManager, err)
		return
	}
	m := c.from.common.managers[string(rest)]
	if m == nil {
		m = c.compileManager(rest)
		c.from.common.managers[string(rest)] = m
	}
	c.out.notes = append(c.out.notes, m.out.notes...)
	c.out.awaits = append(c.out.awaits, m.out.awaits...)
	c.errs = append(c.errs, m.errs...)
	c.from.inputs.resources = append(c.from.inputs.resources, m.from.inputs.resources...)
	c.from.inputs.pending = append(c.from.inputs.pending, m.from.inputs.pending...)
	c.out.findings = append(c.out.findings, m.out.findings...)
	if m.out.out.HTTP == nil {
		return
	}
	h := *m.out.out.HTTP
	c.out.out.HTTP = &h
	routes := &hcmv3.HttpConnectionManager{}
	if err := proto.Unmarshal(own, routes); err != nil {
		c.fail("not a valid %s: %w", typeManager, err)
		return
	}
	c.named, c.off, c.entries = m.named, m.off, m.entries
	c.routes(routes, &h)
	c.extra = append(c.extra, routes)
}

// compileManager returns a compiler of its own, which has collected what is to be said of the manager.
func (c *chainCompiler) compileManager(raw []byte) *chainCompiler {
	x := &chainCompiler{decoder: newDecoder(), from: &reader{graph: c.from.graph}, out: &compiledChain{out: &compiled.Chain{}}}
	of := &hcmv3.HttpConnectionManager{}
	if err := proto.Unmarshal(raw, of); err != nil {
		x.fail("not a valid %s: %w", typeManager, err)
		return x
	}
	x.http(of)
	x.out.findings = []*tally{c.from.census.take(x.decoder, append(x.extra, of)...)}
	x.decoder, x.extra = nil, nil // thousands of services may have a manager each: what was decoded can go
	return x
}
