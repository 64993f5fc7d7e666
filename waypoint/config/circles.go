package config

import (
	"errors"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// circles are clusters through which a tunnel would come back to a listener that it has passed.
type circles struct {
	inside  map[string]*compiled.Cluster // all clusters that lead to an internal listener which picks a chain: the circles are among them
	refused map[string]*compiled.Cluster // what the Program has instead of those in a circle
}

var errCircle = errors.New("internal listeners form a routing loop")

// breakCircles refuses the clusters that are in a circle.
func (g *graph) breakCircles(p *compiled.Program) {
	if !maps.Equal(g.inside, g.circles.inside) {
		g.findCircles(p)
	}
	for name, c := range g.circles.refused {
		if p.Clusters[name] != c { // else the map may be that of the Program before, which requests read
			p.Clusters[name] = c
		}
	}
}

func (g *graph) findCircles(p *compiled.Program) {
	for name := range g.circles.refused {
		if c := g.clusters[name]; c != nil { // it may be in none any more
			p.Clusters[name] = c.out
			g.touched = append(g.touched, name)
		}
	}
	next := map[*compiled.Dispatch][]*compiled.Dispatch{}
	for _, ls := range g.listeners {
		for _, ch := range ls.chains {
			for _, name := range ch.clusters {
				if c := g.inside[name]; c != nil && ls.dispatch != nil {
					next[ls.dispatch] = append(next[ls.dispatch], c.Internal)
				}
			}
		}
	}
	g.circles = circles{maps.Clone(g.inside), map[string]*compiled.Cluster{}}
	for name, c := range g.inside {
		if comesBack(c.Internal, c.Internal, next, map[*compiled.Dispatch]bool{}) {
			refused := *c
			refused.Internal, refused.Refused = nil, errors.Join(c.Refused, errCircle)
			g.circles.refused[name] = &refused
			g.touched = append(g.touched, name)
		}
	}
}

// comesBack tells whether a tunnel that is at one listener can come to another.
func comesBack(at, to *compiled.Dispatch, next map[*compiled.Dispatch][]*compiled.Dispatch, seen map[*compiled.Dispatch]bool) bool {
	if seen[at] {
		return false
	}
	seen[at] = true
	return slices.ContainsFunc(next[at], func(d *compiled.Dispatch) bool { return d == to || comesBack(d, to, next, seen) })
}
