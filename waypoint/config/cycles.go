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

// breakRoutingCycles replaces each cluster of config that is on a routing cycle
// with a version that fails closed.
func (co *compilation) breakRoutingCycles(config *compiled.Config) {
	if !maps.Equal(co.internalClusters, co.loops.clustersToInternalListeners) {
		co.findRoutingCycles(config)
	}
	for name, c := range co.loops.failClosed {
		// Otherwise the map may be shared with the previous Config, which
		// requests are reading.
		if config.Clusters[name] != c {
			config.Clusters[name] = c
		}
	}
}

func (co *compilation) findRoutingCycles(config *compiled.Config) {
	for name := range co.loops.failClosed {
		if c := co.clusters[name]; c != nil { // it may no longer be on a cycle
			config.Clusters[name] = c.cluster
			co.changedClusterNames = append(co.changedClusterNames, name)
		}
	}
	successors := map[*compiled.InternalListener][]*compiled.InternalListener{}
	for _, ls := range co.listeners {
		for _, ch := range ls.chains {
			for _, name := range ch.clusterNames {
				if c := co.internalClusters[name]; c != nil && ls.internalListener != nil {
					successors[ls.internalListener] = append(successors[ls.internalListener], c.InternalListener)
				}
			}
		}
	}
	co.loops = routingLoopDetector{
		maps.Clone(co.internalClusters), map[string]*compiled.Cluster{},
	}
	for name, c := range co.internalClusters {
		if canReachListener(c.InternalListener, c.InternalListener, successors, map[*compiled.InternalListener]bool{}) {
			failed := *c
			failed.InternalListener = nil
			failed.ConfigErr = errors.Join(c.ConfigErr, errRoutingLoop)
			co.loops.failClosed[name] = &failed
			co.changedClusterNames = append(co.changedClusterNames, name)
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
	return slices.ContainsFunc(successors[source], func(l *compiled.InternalListener) bool {
		return l == target || canReachListener(l, target, successors, seen)
	})
}
