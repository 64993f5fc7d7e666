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
type compileCache struct {
	listeners        map[string]*compiledListener
	clusters         map[string]*compiledCluster
	prevTargets      map[string]listenerTarget    // where the names of internal listeners led
	internalClusters map[string]*compiled.Cluster // those that lead to an internal listener which picks a chain
	awaitingSecrets  map[string]bool              // clusters that stay as they were until a secret comes
	faultyClusters   map[string]bool              // clusters that have something wrong
	secretRefCounts  map[SecretRef]int            // how many clusters name each

	clustersByEDSName map[string][]string // clusters by the name that istiod has for their endpoints
	// edsBefore has the assignments that have come into use or gone out of it since EDSChanges, and whether they were in use then.
	edsWasUsed map[string]bool
}

func newCompileCache() compileCache {
	return compileCache{
		listeners: map[string]*compiledListener{}, clusters: map[string]*compiledCluster{},
		internalClusters: map[string]*compiled.Cluster{}, awaitingSecrets: map[string]bool{},
		faultyClusters: map[string]bool{}, secretRefCounts: map[SecretRef]int{},
		clustersByEDSName: map[string][]string{}, edsWasUsed: map[string]bool{},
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
type compileInputs struct {
	resources []resourceInput
	targets   []targetInput
	pending   []*filter.Pending
}

// resourceInput is a resource as a part found it, or that there was none.
type resourceInput struct {
	typeURL, name string
	exists        bool
	raw           []byte
}

// targetInput is the name of an internal listener, and where it led.
type targetInput struct {
	listener string
	listenerTarget
}

// target is what an internal listener does with a connection: it picks a chain, or sends it along a path. Neither: there is no such listener.
type listenerTarget struct {
	internal  *compiled.InternalListener
	forwarder *tunnelForwarder
}

// reader gives a part what it asks for, and notes that as the part's inputs.
type inputReader struct {
	*resourceGraph
	inputs compileInputs
}

func (r *inputReader) lookupResource(typeURL, name string) (Resource, bool) {
	x, ok := r.res.ByType(typeURL, false)[name]
	r.inputs.resources = append(r.inputs.resources, resourceInput{typeURL, name, ok, x.Raw})
	return x, ok
}

// internal returns what an internal listener does with a connection.
func (r *inputReader) lookupListener(listener string) listenerTarget {
	in := targetInput{listener, r.listenerTargets[listener]}
	if !slices.Contains(r.inputs.targets, in) { // the endpoints of a cluster mostly lead to the same one
		r.inputs.targets = append(r.inputs.targets, in)
	}
	return in.listenerTarget
}

// current tells whether a part would find its inputs as they were. It then has the bytes of the newest resources, so that older ones can go.
func (g *resourceGraph) inputsUnchanged(in *compileInputs) bool {
	for i := range in.resources {
		prev := &in.resources[i]
		r, exists := g.res.ByType(prev.typeURL, false)[prev.name]
		if exists != prev.exists || !equalBytes(r.Raw, prev.raw) {
			return false
		}
		prev.raw = r.Raw
	}
	return !slices.ContainsFunc(in.pending, func(p *filter.Pending) bool { return p.IsDone() }) &&
		g.targetsUnchanged(in)
}

// leadAsBefore tells whether the internal listeners that a part has asked for do what they did.
func (g *resourceGraph) targetsUnchanged(in *compileInputs) bool {
	return !slices.ContainsFunc(in.targets, func(prev targetInput) bool {
		return g.listenerTargets[prev.listener] != prev.listenerTarget
	})
}

// touchedBy returns the clusters that may come out otherwise than last time: they have changed, or their endpoints have, or what an internal
// listener does to which these lead, or their secret has come.
func (g *resourceGraph) affectedClusters(changed Changes) map[string]bool {
	touched := map[string]bool{}
	add := func(names []string) {
		for _, name := range names {
			touched[name] = true
		}
	}
	add(changed[TypeCluster])
	for _, name := range changed[TypeEndpoint] {
		add(g.clustersByEDSName[name])
	}
	if !maps.Equal(g.listenerTargets, g.prevTargets) {
		for name, c := range g.clusters {
			if !g.targetsUnchanged(&c.inputs) {
				touched[name] = true
			}
		}
	}
	for name := range g.awaitingSecrets {
		if g.isSecretWaitOver(g.clusters[name].base) {
			touched[name] = true
		}
	}
	for _, t := range g.listenerTargets { // the clusters behind paths have been looked at already, and may be new
		if t.forwarder != nil {
			if c := g.clusters[t.forwarder.cluster.name]; c != nil && c.result == nil {
				touched[t.forwarder.cluster.name] = true
			}
		}
	}
	return touched
}

// keepBase remembers a cluster, still without its endpoints, in the place of the one that had its name.
func (m *compileCache) storeCluster(name string, raw []byte, b *clusterBase) *compiledCluster {
	m.removeCluster(name)
	now := &compiledCluster{raw: raw, base: b}
	m.clusters[name] = now
	for _, s := range b.secrets {
		m.secretRefCounts[s]++
	}
	if b.edsName != "" {
		m.recordEDSChange(b.edsName)
		m.clustersByEDSName[b.edsName] = append(m.clustersByEDSName[b.edsName], name)
	}
	if b.lastGood != nil && len(b.lastGood.awaitedSecrets) > 0 {
		m.awaitingSecrets[name] = true
	}
	return now
}

// forget is for a cluster that has gone.
func (m *compileCache) removeCluster(name string) {
	old := m.clusters[name]
	if old == nil {
		return
	}
	delete(m.clusters, name)
	delete(m.awaitingSecrets, name)
	delete(m.internalClusters, name)
	delete(m.faultyClusters, name)
	for _, s := range old.base.secrets {
		if m.secretRefCounts[s]--; m.secretRefCounts[s] == 0 {
			delete(m.secretRefCounts, s)
		}
	}
	if eds := old.base.edsName; eds != "" {
		m.recordEDSChange(eds)
		if m.clustersByEDSName[eds] = slices.DeleteFunc(m.clustersByEDSName[eds],
			func(other string) bool { return other == name }); len(m.clustersByEDSName[eds]) == 0 {
			delete(m.clustersByEDSName, eds)
		}
	}
}

func (m *compileCache) recordEDSChange(name string) {
	if _, noted := m.edsWasUsed[name]; !noted {
		m.edsWasUsed[name] = m.clustersByEDSName[name] != nil
	}
}

// EDSNames returns, sorted, the assignments that the clusters of the last Compile wait for or use.
func (c *Compiler) EDSNames() []string { return slices.Sorted(maps.Keys(c.clustersByEDSName)) }

// EDSChanges returns how [Compiler.EDSNames] differs from what it was when EDSChanges was called last, in no order.
func (c *Compiler) EDSChanges() (added, removed []string) {
	for name, before := range c.edsWasUsed {
		switch inUse := c.clustersByEDSName[name] != nil; {
		case inUse && !before:
			added = append(added, name)
		case before && !inUse:
			removed = append(removed, name)
		}
	}
	c.edsWasUsed = map[string]bool{}
	return added, removed
}

// SecretNames returns, sorted, the secrets that the TLS contexts of the last Compile name.
func (c *Compiler) SecretNames() []SecretRef {
	set := maps.Clone(c.secretRefCounts)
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
	return slices.SortedFunc(maps.Keys(set), func(a, b SecretRef) int { return cmp.Compare(a.Name, b.Name) })
}

// ECDSNames returns, sorted, the extension configs that the chains of the last Compile take from ECDS.
func (c *Compiler) ECDSNames() []string { return c.referencedNames(TypeExtension) }

// RDSNames returns, sorted, the route configurations that are asked for by name. istiod's are inline: mostly there are none.
func (c *Compiler) RDSNames() []string { return c.referencedNames(TypeRoute) }

func (c *Compiler) referencedNames(typeURL string) []string {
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
