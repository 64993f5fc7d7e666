package config

import (
	"errors"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// routingCycleState records the clusters through which a tunnel would return to
// an internal listener that it has already passed.
type routingCycleState struct {
	// clustersToInternalListeners holds the clusters whose endpoint is a
	// chain-selecting internal listener. Only these can be on a cycle.
	clustersToInternalListeners map[string]*compiled.Cluster
	// failClosedClusters holds the fail-closed replacements for the clusters on
	// a cycle.
	failClosedClusters map[string]*compiled.Cluster
}

var errRoutingLoop = errors.New("internal listeners form a routing loop")

// breakRoutingCycles replaces each cluster of p that is on a routing cycle with
// a version that fails closed.
func (g *resourceGraph) breakRoutingCycles(p *compiled.Config) {
	if !maps.Equal(g.clustersToInternalListeners, g.routingCycles.clustersToInternalListeners) {
		g.findRoutingCycles(p)
	}
	for name, c := range g.routingCycles.failClosedClusters {
		// Otherwise the map may be shared with the previous Config, which
		// requests are reading.
		if p.Clusters[name] != c {
			p.Clusters[name] = c
		}
	}
}

func (g *resourceGraph) findRoutingCycles(p *compiled.Config) {
	for name := range g.routingCycles.failClosedClusters {
		if c := g.clusters[name]; c != nil { // it may no longer be on a cycle
			p.Clusters[name] = c.clusterWithEndpoints
			g.changedClusterNames = append(g.changedClusterNames, name)
		}
	}
	successors := map[*compiled.InternalListener][]*compiled.InternalListener{}
	for _, ls := range g.listeners {
		for _, ch := range ls.chains {
			for _, name := range ch.clusterNames {
				if c := g.clustersToInternalListeners[name]; c != nil && ls.internalListener != nil {
					successors[ls.internalListener] = append(successors[ls.internalListener], c.InternalListener)
				}
			}
		}
	}
	g.routingCycles = routingCycleState{maps.Clone(g.clustersToInternalListeners), map[string]*compiled.Cluster{}}
	for name, c := range g.clustersToInternalListeners {
		if canReachListener(c.InternalListener, c.InternalListener, successors, map[*compiled.InternalListener]bool{}) {
			failed := *c
			failed.InternalListener, failed.ConfigErr = nil, errors.Join(c.ConfigErr, errRoutingLoop)
			g.routingCycles.failClosedClusters[name] = &failed
			g.changedClusterNames = append(g.changedClusterNames, name)
		}
	}
}

// canReachListener reports whether a tunnel at the internal listener source can
// reach the listener in the second argument, in at least one step. successors
// maps each listener to the listeners that it routes to.
func canReachListener(
	source, to *compiled.InternalListener, successors map[*compiled.InternalListener][]*compiled.InternalListener,
	seen map[*compiled.InternalListener]bool,
) bool {
	if seen[source] {
		return false
	}
	seen[source] = true
	return slices.ContainsFunc(successors[source], func(d *compiled.InternalListener) bool {
		return d == to || canReachListener(d, to, successors, seen)
	})
}
