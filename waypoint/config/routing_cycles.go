package config

import (
	"errors"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// routingLoopDetector holds the state for detecting routing loops among
// internal listeners. In a loop, a listener routes to a cluster that leads back
// to the same listener, directly or through other listeners. Clusters that are
// part of a loop fail closed.
type routingLoopDetector struct {
	// clustersToInternalListeners holds the clusters whose endpoint is a
	// chain-selecting internal listener. Only these can be on a cycle.
	clustersToInternalListeners map[string]*compiled.Cluster
	// failClosed holds the fail-closed replacements for the clusters on a
	// cycle.
	failClosed map[string]*compiled.Cluster
}

var errRoutingLoop = errors.New("internal listeners form a routing loop")

// breakRoutingCycles replaces each cluster of p that is on a routing cycle with
// a version that fails closed.
func (g *compilation) breakRoutingCycles(p *compiled.Config) {
	if !maps.Equal(g.internalClusters, g.loops.clustersToInternalListeners) {
		g.findRoutingCycles(p)
	}
	for name, c := range g.loops.failClosed {
		// Otherwise the map may be shared with the previous Config, which
		// requests are reading.
		if p.Clusters[name] != c {
			p.Clusters[name] = c
		}
	}
}

func (g *compilation) findRoutingCycles(p *compiled.Config) {
	for name := range g.loops.failClosed {
		if c := g.clusters[name]; c != nil { // it may no longer be on a cycle
			p.Clusters[name] = c.cluster
			g.changedClusterNames = append(g.changedClusterNames, name)
		}
	}
	successors := map[*compiled.InternalListener][]*compiled.InternalListener{}
	for _, ls := range g.listeners {
		for _, ch := range ls.chains {
			for _, name := range ch.clusterNames {
				if c := g.internalClusters[name]; c != nil && ls.internalListener != nil {
					successors[ls.internalListener] = append(successors[ls.internalListener], c.InternalListener)
				}
			}
		}
	}
	g.loops = routingLoopDetector{
		maps.Clone(g.internalClusters), map[string]*compiled.Cluster{},
	}
	for name, c := range g.internalClusters {
		if canReachListener(c.InternalListener, c.InternalListener, successors, map[*compiled.InternalListener]bool{}) {
			failed := *c
			failed.InternalListener, failed.ConfigErr = nil, errors.Join(c.ConfigErr, errRoutingLoop)
			g.loops.failClosed[name] = &failed
			g.changedClusterNames = append(g.changedClusterNames, name)
		}
	}
}

// canReachListener reports whether there is a path of one or more steps from
// the internal listener source to the listener target. The map successors gives
// the listeners that each listener routes to directly. The map seen records the
// listeners already visited.
func canReachListener(
	source, target *compiled.InternalListener, successors map[*compiled.InternalListener][]*compiled.InternalListener,
	seen map[*compiled.InternalListener]bool,
) bool {
	if seen[source] {
		return false
	}
	seen[source] = true
	return slices.ContainsFunc(successors[source], func(d *compiled.InternalListener) bool {
		return d == target || canReachListener(d, target, successors, seen)
	})
}
