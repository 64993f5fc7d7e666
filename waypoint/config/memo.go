package config

import (
	"cmp"
	"crypto/sha256"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// memo has what the parts of the last configuration were compiled to. A part serves again if its bytes are the same, and it would find all else that it asked for as it
// was. So a push costs what has changed.
//
// There are few listeners: each is looked at whenever a change is about listeners. Clusters are many: touchedBy finds those that a change can concern.
type memo struct {
	listeners map[string]*compiledListener
	clusters  map[string]*compiledCluster
	led       map[string]target            // where the names of internal listeners led
	inside    map[string]*compiled.Cluster // those that lead to an internal listener which picks a chain
	waiting   map[string]bool              // clusters that stay as they were until a secret comes
	faulty    map[string]bool              // clusters that have something wrong
	secrets   map[Secret]int               // how many clusters name each

	byAssignment map[string][]string // clusters by the name that istiod has for their endpoints
	// edsBefore has the assignments that have come into use or gone out of it since EDSChanges, and whether they were in use then.
	edsBefore map[string]bool
}

func newMemo() memo {
	return memo{
		listeners: map[string]*compiledListener{}, clusters: map[string]*compiledCluster{}, inside: map[string]*compiled.Cluster{}, waiting: map[string]bool{},
		faulty: map[string]bool{}, secrets: map[Secret]int{}, byAssignment: map[string][]string{}, edsBefore: map[string]bool{},
	}
}

// digest stands for the bytes of a part that is one of thousands: the beginning of their SHA-256 hash.
type digest [16]byte

func digestOf(b []byte) (d digest) {
	sum := sha256.Sum256(b)
	copy(d[:], sum[:])
	return d
}

// inputs are what a part asked for while it was compiled.
type inputs struct {
	resources []resourceInput
	targets   []targetInput
	pending   []*filter.Pending
}

// resourceInput is a resource as a part found it, or that there was none.
type resourceInput struct {
	typeURL, name string
	there         bool
	raw           []byte
}

// targetInput is the name of an internal listener, and where it led.
type targetInput struct {
	listener string
	target
}

// target is what an internal listener does with a connection: it picks a chain, or sends it along a path. Neither: there is no such listener.
type target struct {
	dispatch *compiled.Dispatch
	path     *path
}

// reader gives a part what it asks for, and notes that as the part's inputs.
type reader struct {
	*graph
	inputs inputs
}

func (r *reader) resource(typeURL, name string) (Resource, bool) {
	x, ok := r.res.Of(typeURL, false)[name]
	r.inputs.resources = append(r.inputs.resources, resourceInput{typeURL, name, ok, x.Raw})
	return x, ok
}

// internal returns what an internal listener does with a connection.
func (r *reader) internal(listener string) target {
	in := targetInput{listener, r.targets[listener]}
	if !slices.Contains(r.inputs.targets, in) { // the endpoints of a cluster mostly lead to the same one
		r.inputs.targets = append(r.inputs.targets, in)
	}
	return in.target
}

// current tells whether a part would find its inputs as they were. It then has the bytes of the newest resources, so that older ones can go.
func (g *graph) current(in *inputs) bool {
	for i := range in.resources {
		was := &in.resources[i]
		r, there := g.res.Of(was.typeURL, false)[was.name]
		if there != was.there || !same(r.Raw, was.raw) {
			return false
		}
		was.raw = r.Raw
	}
	return !slices.ContainsFunc(in.pending, func(p *filter.Pending) bool { return p.Over() }) && g.leadAsBefore(in)
}

// leadAsBefore tells whether the internal listeners that a part has asked for do what they did.
func (g *graph) leadAsBefore(in *inputs) bool {
	return !slices.ContainsFunc(in.targets, func(was targetInput) bool { return g.targets[was.listener] != was.target })
}

// touchedBy returns the clusters that may come out otherwise than last time: they have changed, or their endpoints have, or what an internal
// listener does to which these lead, or their secret has come.
func (g *graph) touchedBy(changed Changes) map[string]bool {
	touched := map[string]bool{}
	add := func(names []string) {
		for _, name := range names {
			touched[name] = true
		}
	}
	add(changed[TypeCluster])
	for _, name := range changed[TypeEndpoint] {
		add(g.byAssignment[name])
	}
	if !maps.Equal(g.targets, g.led) {
		for name, c := range g.clusters {
			if !g.leadAsBefore(&c.inputs) {
				touched[name] = true
			}
		}
	}
	for name := range g.waiting {
		if g.secretsCame(g.clusters[name].base) {
			touched[name] = true
		}
	}
	for _, t := range g.targets { // the clusters behind paths have been looked at already, and may be new
		if t.path != nil {
			if c := g.clusters[t.path.to.name]; c != nil && c.out == nil {
				touched[t.path.to.name] = true
			}
		}
	}
	return touched
}

// keepBase remembers a cluster, still without its endpoints, in the place of the one that had its name.
func (m *memo) keepBase(name string, raw []byte, b *clusterBase) *compiledCluster {
	m.forget(name)
	now := &compiledCluster{raw: raw, base: b}
	m.clusters[name] = now
	for _, s := range b.secrets {
		m.secrets[s]++
	}
	if b.edsName != "" {
		m.noteEDS(b.edsName)
		m.byAssignment[b.edsName] = append(m.byAssignment[b.edsName], name)
	}
	if b.held != nil && len(b.held.waitsFor) > 0 {
		m.waiting[name] = true
	}
	return now
}

// forget is for a cluster that has gone.
func (m *memo) forget(name string) {
	old := m.clusters[name]
	if old == nil {
		return
	}
	delete(m.clusters, name)
	delete(m.waiting, name)
	delete(m.inside, name)
	delete(m.faulty, name)
	for _, s := range old.base.secrets {
		if m.secrets[s]--; m.secrets[s] == 0 {
			delete(m.secrets, s)
		}
	}
	if eds := old.base.edsName; eds != "" {
		m.noteEDS(eds)
		if m.byAssignment[eds] = slices.DeleteFunc(m.byAssignment[eds], func(other string) bool { return other == name }); len(m.byAssignment[eds]) == 0 {
			delete(m.byAssignment, eds)
		}
	}
}

func (m *memo) noteEDS(name string) {
	if _, noted := m.edsBefore[name]; !noted {
		m.edsBefore[name] = m.byAssignment[name] != nil
	}
}

// EDSNames returns, sorted, the assignments that the clusters of the last Compile wait for or use.
func (c *Compiler) EDSNames() []string { return slices.Sorted(maps.Keys(c.byAssignment)) }

// EDSChanges returns how [Compiler.EDSNames] differs from what it was when EDSChanges was called last, in no order.
func (c *Compiler) EDSChanges() (added, gone []string) {
	for name, before := range c.edsBefore {
		switch is := c.byAssignment[name] != nil; {
		case is && !before:
			added = append(added, name)
		case before && !is:
			gone = append(gone, name)
		}
	}
	c.edsBefore = map[string]bool{}
	return added, gone
}

// SecretNames returns, sorted, the secrets that the TLS contexts of the last Compile name.
func (c *Compiler) SecretNames() []Secret {
	set := maps.Clone(c.secrets)
	for _, ls := range c.listeners {
		if ls.socket == nil {
			continue // inside of a tunnel there is no TLS
		}
		for _, ch := range ls.chains {
			for _, s := range ch.secrets {
				set[s]++
			}
		}
	}
	return slices.SortedFunc(maps.Keys(set), func(a, b Secret) int { return cmp.Compare(a.Name, b.Name) })
}

// ECDSNames returns, sorted, the extension configs that the chains of the last Compile take from ECDS.
func (c *Compiler) ECDSNames() []string { return c.namesOf(TypeExtension) }

// RDSNames returns, sorted, the route configurations that are asked for by name. istiod's are inline: mostly there are none.
func (c *Compiler) RDSNames() []string { return c.namesOf(TypeRoute) }

func (c *Compiler) namesOf(typeURL string) []string {
	set := map[string]bool{}
	for _, ls := range c.listeners {
		for _, ch := range ls.chains {
			for _, in := range ch.inputs.resources {
				if in.typeURL == typeURL {
					set[in.name] = true
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(set))
}
