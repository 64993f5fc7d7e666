package config

import (
	"cmp"
	"crypto/sha256"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A compileCache holds the compiled listeners and clusters of the previous
// configuration, so that a push recompiles only the ones that changed. An entry
// is reused if its own xDS resource and all resources that it depends on are
// unchanged.
//
// Listeners are few, so all of them are checked after any change that affects a
// listener. Clusters are many, so only those returned by
// [compilation.clustersToRecompile] are checked.
type compileCache struct {
	listeners map[string]*compiledListener
	clusters  map[string]*compiledCluster
	// loadedExtensions holds, by ECDS name, the newest version of each
	// extension that has loaded. See [chainCompiler.findFallback].
	loadedExtensions map[string]*filterVersion
	// internalListeners of the last compilation.
	prevListeners map[string]resolvedInternalListener
	// Clusters that lead to an internal listener.
	internalClusters map[string]*compiled.Cluster
	// Clusters held back until a secret arrives.
	awaitingSecrets    map[string]bool
	clustersWithIssues map[string]bool
	// Number of clusters using each secret.
	secretRefCounts map[SecretRef]int

	clustersByEDSName map[string][]string
	// prevEDSNames holds the assignments whose use may have changed since the
	// last call to [Compiler.EDSChanges], and whether each was in use at that
	// time.
	prevEDSNames map[string]bool
}

func newCompileCache() compileCache {
	return compileCache{
		listeners:          map[string]*compiledListener{},
		clusters:           map[string]*compiledCluster{},
		internalClusters:   map[string]*compiled.Cluster{},
		awaitingSecrets:    map[string]bool{},
		clustersWithIssues: map[string]bool{},
		secretRefCounts:    map[SecretRef]int{},
		clustersByEDSName:  map[string][]string{},
		prevEDSNames:       map[string]bool{},
		loadedExtensions:   map[string]*filterVersion{},
	}
}

// A serializedConfigHash identifies the serialized bytes of a piece of
// configuration, such as one of thousands of endpoints. It is the first half of
// their SHA-256 hash.
type serializedConfigHash [16]byte

func computeDigest(b []byte) (d serializedConfigHash) {
	sum := sha256.Sum256(b)
	copy(d[:], sum[:])
	return d
}

// resourceDependencies lists the xDS resources and internal listeners that the
// compiler looked up while it compiled one filter chain or cluster. The
// compiled chain or cluster can be reused until one of these dependencies
// changes.
type resourceDependencies struct {
	resourceLookups []xdsResourceDependency
	listeners       []internalListenerLookup
	awaited         []*filter.AwaitedResource
}

// An xdsResourceDependency records the result of looking up a resource, which
// may not have existed.
type xdsResourceDependency struct {
	typeURL, name      string
	resourceExisted    bool
	serializedResource []byte
}

// An internalListenerLookup records that the compiler looked up an internal
// listener by name, and which listener it found. A later push repeats the
// lookup to detect whether the listener has changed.
type internalListenerLookup struct {
	listenerName string
	resolvedInternalListener
}

// A resolvedInternalListener is the result of looking up an Envoy internal
// listener by name. The field listenerWithFilterChains is set if the listener
// serves connections with its own filter chains. The field tunnelingListener is
// set if the listener sends them into a CONNECT tunnel, as connect_originate
// does. Both are nil if the listener does not exist.
type resolvedInternalListener struct {
	listenerWithFilterChains *compiled.InternalListener
	tunnelingListener        *tunnelingListener
}

// A depRecorder looks up xDS resources and internal listeners for the filter
// chain or cluster that is being compiled. It records each lookup, so that a
// later push can tell whether the chain or cluster must be recompiled.
type depRecorder struct {
	*compilation
	dependenciesSoFar resourceDependencies
}

func (r *depRecorder) lookupResource(typeURL, name string) (Resource, bool) {
	x, ok := r.resources.ByType(typeURL, false)[name]
	r.dependenciesSoFar.resourceLookups = append(r.dependenciesSoFar.resourceLookups,
		xdsResourceDependency{typeURL, name, ok, x.Serialized})
	return x, ok
}

// lookupListener returns the compiled form of the named internal listener. It
// records the result as a dependency of the filter chain or cluster that is
// being compiled.
func (r *depRecorder) lookupListener(listener string) resolvedInternalListener {
	inputs := internalListenerLookup{listener, r.internalListeners[listener]}
	// A cluster's endpoints usually refer to the same listener.
	if !slices.Contains(r.dependenciesSoFar.listeners, inputs) {
		r.dependenciesSoFar.listeners = append(r.dependenciesSoFar.listeners, inputs)
	}
	return inputs.resolvedInternalListener
}

// depsUnchanged reports whether a compiled filter chain or cluster can be
// reused. That is the case if all xDS resources and internal listeners listed
// in inputs are unchanged.
//
// As a side effect, it makes inputs refer to the latest copy of each unchanged
// resource, so that older copies can be garbage collected.
func (co *compilation) depsUnchanged(inputs *resourceDependencies) bool {
	for i := range inputs.resourceLookups {
		prev := &inputs.resourceLookups[i]
		r, exists := co.resources.ByType(prev.typeURL, false)[prev.name]
		if exists != prev.resourceExisted || !equalBytes(r.Serialized, prev.serializedResource) {
			return false
		}
		prev.serializedResource = r.Serialized
	}
	return !slices.ContainsFunc(inputs.awaited,
		func(p *filter.AwaitedResource) bool { return p.IsDoneLoading() }) &&
		co.listenersUnchanged(inputs)
}

// listenersUnchanged reports whether the internal listeners that a compiled
// filter chain or cluster depends on still resolve to the same compiled
// listener or tunnel forwarder.
func (co *compilation) listenersUnchanged(inputs *resourceDependencies) bool {
	return !slices.ContainsFunc(inputs.listeners, func(prev internalListenerLookup) bool {
		return co.internalListeners[prev.listenerName] != prev.resolvedInternalListener
	})
}

// clustersToRecompile returns the names of the clusters that may need to be
// recompiled. A cluster is affected if it changed, if its endpoints changed, if
// an internal listener that it refers to changed, or if its wait for secrets is
// over.
func (co *compilation) clustersToRecompile(changed Changes) map[string]bool {
	touched := map[string]bool{}
	add := func(names []string) {
		for _, name := range names {
			touched[name] = true
		}
	}
	add(changed[TypeCluster])
	for _, name := range changed[TypeEndpoint] {
		add(co.clustersByEDSName[name])
	}
	if !maps.Equal(co.internalListeners, co.prevListeners) {
		for name, c := range co.clusters {
			if !co.listenersUnchanged(&c.dependencies) {
				touched[name] = true
			}
		}
	}
	for name := range co.awaitingSecrets {
		if co.secretWaitOver(co.clusters[name].settings) {
			touched[name] = true
		}
	}
	// Resolving a forwarder may already have replaced the base of its cluster.
	for _, t := range co.internalListeners {
		if t.tunnelingListener != nil {
			if c := co.clusters[t.tunnelingListener.upstreamCluster.name]; c != nil && c.cluster == nil {
				touched[t.tunnelingListener.upstreamCluster.name] = true
			}
		}
	}
	return touched
}

// storeCluster adds the named cluster to the cache, replacing any entry with
// that name, and returns the new entry. raw is the serialized Cluster resource,
// and cs holds its compiled settings without endpoints.
func (c *compileCache) storeCluster(name string, raw []byte, cs *clusterSettings) *compiledCluster {
	c.removeCluster(name)
	now := &compiledCluster{serializedCluster: raw, settings: cs}
	c.clusters[name] = now
	for _, s := range cs.secrets {
		c.secretRefCounts[s]++
	}
	if cs.edsName != "" {
		c.markEDSSubscriptionChanged(cs.edsName)
		c.clustersByEDSName[cs.edsName] = append(c.clustersByEDSName[cs.edsName], name)
	}
	if cs.fallback != nil && len(cs.fallback.awaitedSecrets) > 0 {
		c.awaitingSecrets[name] = true
	}
	return now
}

// removeCluster removes the named cluster from the cache and its indexes.
func (c *compileCache) removeCluster(name string) {
	old := c.clusters[name]
	if old == nil {
		return
	}
	delete(c.clusters, name)
	delete(c.awaitingSecrets, name)
	delete(c.internalClusters, name)
	delete(c.clustersWithIssues, name)
	for _, s := range old.settings.secrets {
		c.secretRefCounts[s]--
		if c.secretRefCounts[s] == 0 {
			delete(c.secretRefCounts, s)
		}
	}
	if eds := old.settings.edsName; eds != "" {
		c.markEDSSubscriptionChanged(eds)
		c.clustersByEDSName[eds] = slices.DeleteFunc(c.clustersByEDSName[eds],
			func(other string) bool { return other == name })
		if len(c.clustersByEDSName[eds]) == 0 {
			delete(c.clustersByEDSName, eds)
		}
	}
}

func (c *compileCache) markEDSSubscriptionChanged(name string) {
	if _, noted := c.prevEDSNames[name]; !noted {
		c.prevEDSNames[name] = c.clustersByEDSName[name] != nil
	}
}

// EDSNames returns the sorted names of the EDS resources
// (ClusterLoadAssignments) that the clusters of the last compilation use or
// wait for.
func (c *Compiler) EDSNames() []string { return slices.Sorted(maps.Keys(c.clustersByEDSName)) }

// EDSChanges returns the names added to and removed from [Compiler.EDSNames]
// since the previous call to EDSChanges, in unspecified order.
func (c *Compiler) EDSChanges() (added, removed []string) {
	for name, before := range c.prevEDSNames {
		inUse := c.clustersByEDSName[name] != nil
		switch {
		case inUse && !before:
			added = append(added, name)
		case before && !inUse:
			removed = append(removed, name)
		}
	}
	c.prevEDSNames = map[string]bool{}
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
