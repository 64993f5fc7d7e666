package config

import (
	"errors"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// cycleState records the clusters through which a tunnel would return to an
// internal listener that it has already passed.
type cycleState struct {
	// internalClusters holds the clusters whose endpoint is a chain-selecting
	// internal listener. Only these can be on a cycle.
	internalClusters map[string]*compiled.Cluster
	// failedClusters holds the fail-closed replacements for the clusters on a
	// cycle.
	failedClusters map[string]*compiled.Cluster
}

var errRoutingLoop = errors.New("internal listeners form a routing loop")

// breakCycles replaces each cluster of p that is on a routing cycle with a
// version that fails closed.
func (g *resourceGraph) breakCycles(p *compiled.Config) {
	if !maps.Equal(g.internalClusters, g.cycles.internalClusters) {
		g.findCycles(p)
	}
	for name, c := range g.cycles.failedClusters {
		// Otherwise the map may be shared with the previous Config, which
		// requests are reading.
		if p.Clusters[name] != c {
			p.Clusters[name] = c
		}
	}
}

func (g *resourceGraph) findCycles(p *compiled.Config) {
	for name := range g.cycles.failedClusters {
		if c := g.clusters[name]; c != nil { // it may no longer be on a cycle
			p.Clusters[name] = c.result
			g.touchedClusters = append(g.touchedClusters, name)
		}
	}
	next := map[*compiled.InternalListener][]*compiled.InternalListener{}
	for _, ls := range g.listeners {
		for _, ch := range ls.chains {
			for _, name := range ch.clusters {
				if c := g.internalClusters[name]; c != nil && ls.internal != nil {
					next[ls.internal] = append(next[ls.internal], c.InternalListener)
				}
			}
		}
	}
	g.cycles = cycleState{maps.Clone(g.internalClusters), map[string]*compiled.Cluster{}}
	for name, c := range g.internalClusters {
		if canReach(c.InternalListener, c.InternalListener, next, map[*compiled.InternalListener]bool{}) {
			failed := *c
			failed.InternalListener, failed.ConfigErr = nil, errors.Join(c.ConfigErr, errRoutingLoop)
			g.cycles.failedClusters[name] = &failed
			g.touchedClusters = append(g.touchedClusters, name)
		}
	}
}

// canReach reports whether a tunnel at the internal listener at can reach the
// listener to by following at least one edge of next.
func canReach(
	at, to *compiled.InternalListener, next map[*compiled.InternalListener][]*compiled.InternalListener,
	seen map[*compiled.InternalListener]bool,
) bool {
	if seen[at] {
		return false
	}
	seen[at] = true
	return slices.ContainsFunc(next[at], func(d *compiled.InternalListener) bool {
		return d == to || canReach(d, to, next, seen)
	})
}
