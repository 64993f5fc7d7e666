package cluster

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// An lbPriorityLevel holds the hosts of a cluster that have the same load
// balancing priority, together with their health totals.
type lbPriorityLevel struct {
	balancer              // usable hosts; all hosts in panic mode
	healthyHostCount  int // usable hosts, out of hostCount
	hostCount         int
	drainingHostCount int // not counted in hostCount, because they have not failed
	inPanicMode       bool
	// maxTrafficFraction is the fraction of all traffic that the level can
	// accept.
	maxTrafficFraction float64
	// localities is set if a locality is picked before a host
	// (LB.LocalityWeighted). totalLocalityWeight is the sum of their effective
	// weights.
	localities          []localityHosts
	totalLocalityWeight float64
	// hashTable is set for the hashing policies. It builds the table on its
	// first call.
	hashTable func() consistentHashTable
}

// localityHosts holds the usable hosts of one locality within a priority level.
// Its effective weight is the configured LocalityWeight, reduced if many of its
// hosts are down.
type localityHosts struct {
	balancer
	hostCount        int
	configuredWeight uint32
	effectiveWeight  float64
}

// overprovisioningFactor is Envoy's default. A priority or locality keeps all
// of its traffic until less than 1/1.4 of its hosts are healthy.
const overprovisioningFactor = 1.4

// buildPriorityLevelsLocked groups hosts by priority and omits those that must
// not be picked. The caller must hold c.mu.
func (c *Cluster) buildPriorityLevelsLocked(hosts []*Host, cfg *compiled.Cluster) []lbPriorityLevel {
	c.pendingEjections.Store(0)
	markDownHostsAsExcluded(hosts, c.ejectedHostCount, cfg.Outlier)
	lb := &cfg.LB
	var ls []lbPriorityLevel
	for _, h := range hosts {
		p := int(h.Endpoint().Priority)
		for len(ls) <= p {
			ls = append(ls, lbPriorityLevel{})
		}
		if h.Endpoint().Health == compiled.Draining {
			ls[p].drainingHostCount++
		} else {
			ls[p].hostCount++
		}
		if h.isEligibleForLB() {
			ls[p].healthyHostCount++
			ls[p].add(h)
		}
	}
	computePriorityLevelHealth(ls, lb.PanicThreshold)
	for i := range ls {
		l := &ls[i]
		if l.inPanicMode {
			l.balancer = balancer{}
			for _, h := range hosts {
				if int(h.Endpoint().Priority) == i {
					h.liveness.excluded.Store(false)
					l.add(h)
				}
			}
		}
		if lb.LocalityWeighted && !l.inPanicMode {
			l.splitByLocality(hosts, uint32(i))
		}
		if lb.Policy == compiled.ClientSideWRR {
			l.orcaWeights = &loadReportWeightCache{}
			for k := range l.localities {
				l.localities[k].orcaWeights = &loadReportWeightCache{}
			}
		}
		switch shares := l.normalizedHostWeights; lb.Policy {
		case compiled.RingHash:
			all, size := shares(), lb.MinRingSize
			l.hashTable = sync.OnceValue(func() consistentHashTable { return newHashRing(all, size) })
		case compiled.Maglev:
			all, size := shares(), lb.MaglevTableSize
			l.hashTable = sync.OnceValue(func() consistentHashTable { return newMaglevTable(all, size) })
		}
	}
	return ls
}

// computePriorityLevelHealth computes the fraction of traffic that each
// priority level can accept, and decides which levels are in panic mode, where
// unhealthy hosts get traffic too. panicThreshold is a percentage; istiod's
// default of 0 disables panic mode.
//
// As in Envoy, no level panics while the levels together can accept all
// traffic. If all levels panic, each gets traffic in proportion to its size.
func computePriorityLevelHealth(levels []lbPriorityLevel, panicThreshold float64) {
	capacity, hosts := 0.0, 0
	for i := range levels {
		l := &levels[i]
		l.maxTrafficFraction = min(1, overprovisioningFactor*float64(l.healthyHostCount)/float64(max(l.hostCount, 1)))
		capacity += l.maxTrafficFraction
		hosts += l.hostCount + l.drainingHostCount
	}
	if capacity >= 1 || hosts == 0 {
		return
	}
	all := true
	for i := range levels {
		l := &levels[i]
		l.inPanicMode = float64(l.healthyHostCount)*100/float64(max(l.hostCount, 1)) < panicThreshold
		all = all && l.inPanicMode
	}
	if all {
		for i := range levels {
			levels[i].maxTrafficFraction = float64(levels[i].hostCount+levels[i].drainingHostCount) / float64(hosts)
		}
	}
}

// splitByLocality groups the usable hosts with the given priority by locality,
// for locality-weighted load balancing. A locality gets no traffic if it has no
// weight or no usable host. If no locality remains, for example because none
// has a weight, the hosts stay in a single group.
func (l *lbPriorityLevel) splitByLocality(hosts []*Host, priority uint32) {
	index := map[compiled.Locality]int{}
	var all []localityHosts
	for _, h := range hosts {
		ep := h.Endpoint()
		if ep.Priority != priority {
			continue
		}
		i, ok := index[ep.Locality]
		if !ok {
			i = len(all)
			index[ep.Locality] = i
			all = append(all, localityHosts{configuredWeight: ep.LocalityWeight})
		}
		if ep.Health != compiled.Draining {
			all[i].hostCount++
		}
		if h.isEligibleForLB() {
			all[i].add(h)
		}
	}
	for _, loc := range all {
		if loc.configuredWeight == 0 || len(loc.hosts) == 0 {
			continue
		}
		loc.effectiveWeight = float64(loc.configuredWeight) * min(1,
			overprovisioningFactor*float64(len(loc.hosts))/float64(loc.hostCount))
		l.localities = append(l.localities, loc)
		l.totalLocalityWeight += loc.effectiveWeight
	}
}

// normalizedHostWeights returns the fraction of the consistent hash table that
// each host of the priority level gets. With locality weighting, the table is
// first divided among the localities and then among their hosts. As in Envoy, a
// locality's fraction does not shrink when its hosts fail; its remaining hosts
// take over their part.
func (l *lbPriorityLevel) normalizedHostWeights() []normalizedHostWeight {
	if len(l.localities) == 0 {
		return l.appendNormalizedWeights(nil, 1)
	}
	var out []normalizedHostWeight
	var sum float64
	for i := range l.localities {
		sum += float64(l.localities[i].configuredWeight)
	}
	for i := range l.localities {
		loc := &l.localities[i]
		out = loc.appendNormalizedWeights(out, float64(loc.configuredWeight)/sum)
	}
	return out
}

// appendNormalizedWeights appends to out the fraction of a consistent hash
// table that each host in the set should get. size is the fraction for the
// whole set, and it is divided among the hosts by weight.
func (b *balancer) appendNormalizedWeights(out []normalizedHostWeight, size float64) []normalizedHostWeight {
	for _, h := range b.hosts {
		out = append(out, normalizedHostWeight{h, size * float64(max(h.Endpoint().Weight, 1)) / float64(b.totalWeight)})
	}
	return out
}

// pickLocality returns the hosts of a locality chosen at random by weight, or
// all of the level's hosts if the level is not split by locality.
func (l *lbPriorityLevel) pickLocality() *balancer {
	if len(l.localities) == 0 {
		return &l.balancer
	}
	x := rand.Float64() * l.totalLocalityWeight
	for i := range l.localities {
		if x < l.localities[i].effectiveWeight {
			return &l.localities[i].balancer
		}
		x -= l.localities[i].effectiveWeight
	}
	// Reached only through rounding errors.
	return &l.localities[len(l.localities)-1].balancer
}

// In a cluster of at least largeClusterSize hosts, the load balancer's priority
// levels are rebuilt priorityLevelRebuildDelay after an ejection instead of
// immediately. This batches the ejections that follow a zone failure, because
// each rebuild takes about a millisecond. Until the rebuild, the load balancer
// picks again if it gets an ejected host, and it rebuilds early if that keeps
// happening.
const (
	largeClusterSize          = 500 // in hosts
	priorityLevelRebuildDelay = 100 * time.Millisecond
)

// onEjectedLocked rebuilds the load balancer's per-priority host lists after
// outlier detection has ejected a host. A small cluster is rebuilt immediately,
// and a large cluster after priorityLevelRebuildDelay. The caller must hold
// c.mu.
func (c *Cluster) onEjectedLocked(s *snapshot) {
	if n := c.pendingEjections.Add(1); len(s.hosts) < largeClusterSize {
		c.rebuildLevelsLocked()
	} else if n == 1 {
		time.AfterFunc(priorityLevelRebuildDelay, c.refreshLevels)
	}
}

// pickNonEjectedHost picks a host that is not ejected, unless its priority
// level is in panic mode.
func (c *Cluster) pickNonEjectedHost(s *snapshot, p *PickContext, attempt int) *Host {
	// At most one draw in four hits an ejected host, so this many draws rarely
	// force a rebuild.
	const draws = 8
	h := c.pickByPolicy(s, p, attempt)
	for i := 1; h != nil && h.Ejected() && c.pendingEjections.Load() > 0; i++ {
		if i == draws {
			c.refreshLevels()
			s = c.snapshot.Load()
		}
		h = c.pickByPolicy(s, p, attempt+i)
	}
	return h
}

// refreshLevels rebuilds the load balancer's priority levels if outlier
// detection has ejected hosts since they were last built.
func (c *Cluster) refreshLevels() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pendingEjections.Load() > 0 {
		c.rebuildLevelsLocked()
	}
}

// rebuildLevelsLocked installs a snapshot whose priority levels reflect the
// hosts' current health. The caller must hold c.mu.
func (c *Cluster) rebuildLevelsLocked() {
	s := *c.snapshot.Load()
	s.priorityLevels = c.buildPriorityLevelsLocked(s.hosts, s.cfg)
	c.snapshot.Store(&s)
}
