package config

import (
	"cmp"
	"crypto/sha256"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A compileCache holds the compiled listeners and clusters of the last
// configuration. Each is reused if neither its serialized resource nor any
// resource that it depends on has changed, so the cost of a push is
// proportional to the change.
//
// There are few listeners, so all of them are checked whenever a change
// concerns listeners. There are many clusters, so
// [resourceGraph.clustersToRecompile] selects the ones to check.
type compileCache struct {
	listeners map[string]*compiledListener
	clusters  map[string]*compiledCluster
	// resolvedInternalListeners of the last compilation.
	prevResolvedListeners map[string]resolvedInternalListener
	// Clusters that lead to an internal listener.
	clustersToInternalListeners map[string]*compiled.Cluster
	// Clusters held back until a secret arrives.
	clustersAwaitingSecrets map[string]bool
	clustersWithProblems    map[string]bool // clusters with faults to report
	// Number of clusters using each secret.
	secretRefCounts map[SecretRef]int

	clustersByEDSName map[string][]string // cluster names by assignment name
	// wasSubscribedByEDSName holds the assignments whose use may have changed
	// since the last call to [Compiler.EDSChanges], and whether each was in use
	// at that time.
	wasSubscribedByEDSName map[string]bool
}

func newCompileCache() compileCache {
	return compileCache{
		listeners: map[string]*compiledListener{}, clusters: map[string]*compiledCluster{},
		clustersToInternalListeners: map[string]*compiled.Cluster{}, clustersAwaitingSecrets: map[string]bool{},
		clustersWithProblems: map[string]bool{}, secretRefCounts: map[SecretRef]int{},
		clustersByEDSName: map[string][]string{}, wasSubscribedByEDSName: map[string]bool{},
	}
}

// A contentDigest identifies the serialized bytes of a piece of configuration,
// such as one of thousands of endpoints. It is the first half of their SHA-256
// hash.
type contentDigest [16]byte

func computeDigest(b []byte) (d contentDigest) {
	sum := sha256.Sum256(b)
	copy(d[:], sum[:])
	return d
}

// compileDependencies records the other xDS resources and internal listeners on
// which a compiled filter chain or cluster depends. The compiled result can be
// reused as long as they are unchanged.
type compileDependencies struct {
	resourceLookups        []recordedResourceLookup
	listenerLookups        []recordedListenerLookup
	pendingFilterResources []*filter.PendingResource
}

// A recordedResourceLookup records the result of looking up a resource, which
// may not have existed.
type recordedResourceLookup struct {
	typeURL, name string
	exists        bool
	resourceBytes []byte
}

// A recordedListenerLookup records the result of looking up an internal
// listener by name.
type recordedListenerLookup struct {
	listenerName string
	resolvedInternalListener
}

// A resolvedInternalListener describes how an internal listener handles a
// connection. Its compiledInternalListener field is set if the listener selects
// a filter chain, and its forwarder field if the listener forwards the
// connection into a tunnel. Both are nil if the listener does not exist.
type resolvedInternalListener struct {
	compiledInternalListener *compiled.InternalListener
	forwarder                *tunnelForwarder
}

// A dependencyRecorder looks up xDS resources and internal listeners for the
// filter chain or cluster that is being compiled. It records each lookup, so
// that a later push can tell whether the chain or cluster must be recompiled.
type dependencyRecorder struct {
	*resourceGraph
	recordedDependencies compileDependencies
}

func (r *dependencyRecorder) lookupResource(typeURL, name string) (Resource, bool) {
	x, ok := r.resources.ByType(typeURL, false)[name]
	r.recordedDependencies.resourceLookups = append(r.recordedDependencies.resourceLookups,
		recordedResourceLookup{typeURL, name, ok, x.Serialized})
	return x, ok
}

// lookupListener returns the compiled form of the named internal listener. It
// records the result as a dependency of the filter chain or cluster that is
// being compiled.
func (r *dependencyRecorder) lookupListener(listener string) resolvedInternalListener {
	inputs := recordedListenerLookup{listener, r.resolvedInternalListeners[listener]}
	// A cluster's endpoints usually refer to the same listener.
	if !slices.Contains(r.recordedDependencies.listenerLookups, inputs) {
		r.recordedDependencies.listenerLookups = append(r.recordedDependencies.listenerLookups, inputs)
	}
	return inputs.resolvedInternalListener
}

// dependenciesUnchanged reports whether the xDS resources and internal
// listeners that a compiled filter chain or cluster depends on are all
// unchanged. It also points the recorded dependencies at the newest copy of
// each resource's bytes, so that older copies can be freed.
func (g *resourceGraph) dependenciesUnchanged(inputs *compileDependencies) bool {
	for i := range inputs.resourceLookups {
		prev := &inputs.resourceLookups[i]
		r, exists := g.resources.ByType(prev.typeURL, false)[prev.name]
		if exists != prev.exists || !equalBytes(r.Serialized, prev.resourceBytes) {
			return false
		}
		prev.resourceBytes = r.Serialized
	}
	return !slices.ContainsFunc(inputs.pendingFilterResources,
		func(p *filter.PendingResource) bool { return p.IsDone() }) &&
		g.referencedListenersUnchanged(inputs)
}

// referencedListenersUnchanged reports whether the internal listeners that a
// compiled filter chain or cluster depends on still have the same compiled
// form.
func (g *resourceGraph) referencedListenersUnchanged(inputs *compileDependencies) bool {
	return !slices.ContainsFunc(inputs.listenerLookups, func(prev recordedListenerLookup) bool {
		return g.resolvedInternalListeners[prev.listenerName] != prev.resolvedInternalListener
	})
}

// clustersToRecompile returns the names of the clusters that may need to be
// recompiled. A cluster is affected if it changed, if its endpoints changed, if
// an internal listener that it refers to changed, or if its wait for secrets is
// over.
func (g *resourceGraph) clustersToRecompile(changed ResourceChanges) map[string]bool {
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
	if !maps.Equal(g.resolvedInternalListeners, g.prevResolvedListeners) {
		for name, c := range g.clusters {
			if !g.referencedListenersUnchanged(&c.dependencies) {
				touched[name] = true
			}
		}
	}
	for name := range g.clustersAwaitingSecrets {
		if g.secretsArrivedOrTimedOut(g.clusters[name].settings) {
			touched[name] = true
		}
	}
	// Resolving a forwarder may already have replaced the base of its cluster.
	for _, t := range g.resolvedInternalListeners {
		if t.forwarder != nil {
			if c := g.clusters[t.forwarder.destinationCluster.name]; c != nil && c.clusterWithEndpoints == nil {
				touched[t.forwarder.destinationCluster.name] = true
			}
		}
	}
	return touched
}

// storeCluster adds the named cluster to the cache, replacing any entry with
// that name, and returns the new entry. raw is the serialized Cluster resource,
// and b holds its compiled settings without endpoints.
func (m *compileCache) storeCluster(name string, raw []byte, b *clusterSettings) *compiledCluster {
	m.removeCluster(name)
	now := &compiledCluster{serializedCluster: raw, settings: b}
	m.clusters[name] = now
	for _, s := range b.secrets {
		m.secretRefCounts[s]++
	}
	if b.edsName != "" {
		m.recordEDSChange(b.edsName)
		m.clustersByEDSName[b.edsName] = append(m.clustersByEDSName[b.edsName], name)
	}
	if b.lastGoodVersionState != nil && len(b.lastGoodVersionState.awaitedSecrets) > 0 {
		m.clustersAwaitingSecrets[name] = true
	}
	return now
}

// removeCluster removes the named cluster from the cache and its indexes.
func (m *compileCache) removeCluster(name string) {
	old := m.clusters[name]
	if old == nil {
		return
	}
	delete(m.clusters, name)
	delete(m.clustersAwaitingSecrets, name)
	delete(m.clustersToInternalListeners, name)
	delete(m.clustersWithProblems, name)
	for _, s := range old.settings.secrets {
		if m.secretRefCounts[s]--; m.secretRefCounts[s] == 0 {
			delete(m.secretRefCounts, s)
		}
	}
	if eds := old.settings.edsName; eds != "" {
		m.recordEDSChange(eds)
		if m.clustersByEDSName[eds] = slices.DeleteFunc(m.clustersByEDSName[eds],
			func(other string) bool { return other == name }); len(m.clustersByEDSName[eds]) == 0 {
			delete(m.clustersByEDSName, eds)
		}
	}
}

func (m *compileCache) recordEDSChange(name string) {
	if _, noted := m.wasSubscribedByEDSName[name]; !noted {
		m.wasSubscribedByEDSName[name] = m.clustersByEDSName[name] != nil
	}
}

// EDSNames returns the sorted names of the EDS resources
// (ClusterLoadAssignments) that the clusters of the last compilation use or
// wait for.
func (c *Compiler) EDSNames() []string { return slices.Sorted(maps.Keys(c.clustersByEDSName)) }

// EDSChanges returns the names added to and removed from [Compiler.EDSNames]
// since the previous call to EDSChanges, in unspecified order.
func (c *Compiler) EDSChanges() (added, removed []string) {
	for name, before := range c.wasSubscribedByEDSName {
		switch inUse := c.clustersByEDSName[name] != nil; {
		case inUse && !before:
			added = append(added, name)
		case before && !inUse:
			removed = append(removed, name)
		}
	}
	c.wasSubscribedByEDSName = map[string]bool{}
	return added, removed
}

// SecretNames returns the secrets that the TLS contexts of the last compilation
// refer to, sorted by name.
func (c *Compiler) SecretNames() []SecretRef {
	set := maps.Clone(c.secretRefCounts)
	for _, ls := range c.listeners {
		if ls.socketListener == nil {
			continue // internal listeners do not terminate TLS
		}
		for _, ch := range ls.chains {
			for _, s := range ch.secrets {
				set[s]++
			}
		}
	}
	return slices.SortedFunc(maps.Keys(set), func(a, b SecretRef) int { return cmp.Compare(a.Name, b.Name) })
}

// ECDSNames returns the sorted names of the extension configs that the chains
// of the last compilation refer to.
func (c *Compiler) ECDSNames() []string { return c.referencedResourceNames(TypeExtension) }

// RDSNames returns the sorted names of the route configurations that the chains
// of the last compilation refer to. It is usually empty, because istiod sends a
// waypoint's routes inline.
func (c *Compiler) RDSNames() []string { return c.referencedResourceNames(TypeRoute) }

func (c *Compiler) referencedResourceNames(typeURL string) []string {
	set := map[string]bool{}
	for _, ls := range c.listeners {
		for _, ch := range ls.chains {
			for _, inputs := range ch.dependencies.resourceLookups {
				if inputs.typeURL == typeURL {
					set[inputs.name] = true
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(set))
}
