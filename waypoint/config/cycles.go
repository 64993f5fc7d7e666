package config

import (
	"errors"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// circles are clusters through which a tunnel would come back to a listener that it has passed.
type cycleState struct {
	internalClusters map[string]*compiled.Cluster // all clusters that lead to an internal listener which picks a chain: the circles are among them
	failedClusters   map[string]*compiled.Cluster // what the Program has instead of those in a circle
}

var errRoutingLoop = errors.New("internal listeners form a routing loop")

// breakCircles refuses the clusters that are in a circle.
func (g *resourceGraph) breakCycles(p *compiled.Config) {
	if !maps.Equal(g.internalClusters, g.cycles.internalClusters) {
		g.findCycles(p)
	}
	for name, c := range g.cycles.failedClusters {
		if p.Clusters[name] != c { // else the map may be that of the Program before, which requests read
			p.Clusters[name] = c
		}
	}
}

func (g *resourceGraph) findCycles(p *compiled.Config) {
	for name := range g.cycles.failedClusters {
		if c := g.clusters[name]; c != nil { // it may be in none any more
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

// comesBack tells whether a tunnel that is at one listener can come to another.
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
