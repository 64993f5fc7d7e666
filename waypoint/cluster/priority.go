package cluster

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// level is one priority.
type priorityLevel struct {
	hostSet         // usable hosts, or all of them when the level panics
	healthy     int // of total
	total       int
	draining    int // not counted in total, because they have not failed
	inPanicMode bool
	// capacity is the fraction of all traffic that the level can accept.
	capacity float64
	// localities is set when a locality is picked first (LB.LocalityWeighted); sum is that of their weights.
	localities          []localityHosts
	totalLocalityWeight float64
	// table is set for policies that hash. It is built when it is first asked for.
	hashTable func() hashTable
}

// locality is a part of a level. Its weight is LocalityWeight, less when many of its hosts are down.
type localityHosts struct {
	hostSet
	total            int
	configuredWeight uint32
	effectiveWeight  float64
}

// overprovisioning is Envoy's default factor: a priority, or a locality, keeps all of its load until fewer than 1/1.4 of it is
// healthy.
const overprovisioningFactor = 1.4

// levelsLocked sorts hosts by priority and leaves out those that must not be picked.
func (c *Cluster) buildLevelsLocked(hosts []*Host, cfg *compiled.Cluster) []priorityLevel {
	c.pendingEjections.Store(0)
	markAvoidedHosts(hosts, c.ejectedCount, cfg.Outlier)
	lb := &cfg.LB
	var ls []priorityLevel
	for _, h := range hosts {
		p := int(h.Endpoint().Priority)
		for len(ls) <= p {
			ls = append(ls, priorityLevel{})
		}
		if h.Endpoint().Health == compiled.Draining {
			ls[p].draining++
		} else {
			ls[p].total++
		}
		if h.isUsable() {
			ls[p].healthy++
			ls[p].add(h)
		}
	}
	assessHealth(ls, lb.PanicThreshold)
	for i := range ls {
		l := &ls[i]
		if l.inPanicMode {
			l.hostSet = hostSet{}
			for _, h := range hosts {
				if int(h.Endpoint().Priority) == i {
					h.liveness.avoided.Store(false)
					l.add(h)
				}
			}
		}
		if lb.LocalityWeighted && !l.inPanicMode {
			l.splitByLocality(hosts, uint32(i))
		}
		if lb.Policy == compiled.ClientSideWRR {
			l.loadWeights = &loadWeights{}
			for k := range l.localities {
				l.localities[k].loadWeights = &loadWeights{}
			}
		}
		switch shares := l.hashShares; lb.Policy {
		case compiled.RingHash:
			all, size := shares(), lb.MinRingSize
			l.hashTable = sync.OnceValue(func() hashTable { return newHashRing(all, size) })
		case compiled.Maglev:
			all, size := shares(), lb.MaglevTableSize
			l.hashTable = sync.OnceValue(func() hashTable { return newMaglevTable(all, size) })
		}
	}
	return ls
}

// assessHealth sets the capacity of each level and decides which levels are in
// panic mode. panicThreshold is a percentage; istiod's default of 0 disables
// panic mode.
//
// As in Envoy, no level panics while the levels together can accept all
// traffic. If all levels panic, each gets traffic in proportion to its size.
func assessHealth(levels []priorityLevel, panicThreshold float64) {
	capacity, hosts := 0.0, 0
	for i := range levels {
		l := &levels[i]
		l.capacity = min(1, overprovisioningFactor*float64(l.healthy)/float64(max(l.total, 1)))
		capacity += l.capacity
		hosts += l.total + l.draining
	}
	if capacity >= 1 || hosts == 0 {
		return
	}
	all := true
	for i := range levels {
		l := &levels[i]
		l.inPanicMode = float64(l.healthy)*100/float64(max(l.total, 1)) < panicThreshold
		all = all && l.inPanicMode
	}
	if all {
		for i := range levels {
			levels[i].capacity = float64(levels[i].total+levels[i].draining) / float64(hosts)
		}
	}
}

// byLocality divides the level. Localities without weight or without a usable host get nothing; if none is left, as when no
// locality has a weight, the level is not divided.
func (l *priorityLevel) splitByLocality(hosts []*Host, priority uint32) {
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
			all[i].total++
		}
		if h.isUsable() {
			all[i].add(h)
		}
	}
	for _, loc := range all {
		if loc.configuredWeight == 0 || len(loc.hosts) == 0 {
			continue
		}
		loc.effectiveWeight = float64(loc.configuredWeight) * min(1,
			overprovisioningFactor*float64(len(loc.hosts))/float64(loc.total))
		l.localities = append(l.localities, loc)
		l.totalLocalityWeight += loc.effectiveWeight
	}
}

// shares is the part of each host in a table. With localities it is the host's part of its locality's, and a locality's part does
// not shrink with its health: its hosts take over from each other, as in Envoy.
func (l *priorityLevel) hashShares() []hostShare {
	if len(l.localities) == 0 {
		return l.appendShares(nil, 1)
	}
	var out []hostShare
	var sum float64
	for i := range l.localities {
		sum += float64(l.localities[i].configuredWeight)
	}
	for i := range l.localities {
		loc := &l.localities[i]
		out = loc.appendShares(out, float64(loc.configuredWeight)/sum)
	}
	return out
}

// appendShares divides a part of a table among the hosts, by weight.
func (g *hostSet) appendShares(out []hostShare, size float64) []hostShare {
	for _, h := range g.hosts {
		out = append(out, hostShare{h, size * float64(max(h.Endpoint().Weight, 1)) / float64(g.totalWeight)})
	}
	return out
}

// within picks the locality.
func (l *priorityLevel) pickLocality() *hostSet {
	if len(l.localities) == 0 {
		return &l.hostSet
	}
	x := rand.Float64() * l.totalLocalityWeight
	for i := range l.localities {
		if x < l.localities[i].effectiveWeight {
			return &l.localities[i].hostSet
		}
		x -= l.localities[i].effectiveWeight
	}
	return &l.localities[len(l.localities)-1].hostSet // rounding
}

// Making the levels of a large cluster takes a millisecond, and when a zone fails, its endpoints are ejected one after the other. So ejections
// are gathered there for a tenth of a second. Until then a pick that meets an ejected host draws again, and makes the levels anew when that is in vain.
const (
	largeClusterSize  = 500 // hosts
	levelRebuildDelay = 100 * time.Millisecond
)

// ejectedLocked is due when a host has been ejected.
func (c *Cluster) onEjectedLocked(v *clusterSnapshot) {
	if n := c.pendingEjections.Add(1); len(v.hosts) < largeClusterSize {
		c.rebuildLevelsLocked()
	} else if n == 1 {
		time.AfterFunc(levelRebuildDelay, c.rebuildLevelsIfStale)
	}
}

// pickOnce picks a host that is not ejected, unless the level panics.
func (c *Cluster) pickNotEjected(v *clusterSnapshot, p *PickContext, attempt int) *Host {
	const draws = 8 // of which one in four or fewer meets an ejected host
	h := c.pickByPolicy(v, p, attempt)
	for i := 1; h != nil && h.Ejected() && c.pendingEjections.Load() > 0; i++ {
		if i == draws {
			c.rebuildLevelsIfStale()
			v = c.snapshot.Load()
		}
		h = c.pickByPolicy(v, p, attempt+i)
	}
	return h
}

// relevel makes the levels anew if they are out of date.
func (c *Cluster) rebuildLevelsIfStale() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pendingEjections.Load() > 0 {
		c.rebuildLevelsLocked()
	}
}

// relevelLocked makes a view in which the hosts' health is what it is now.
func (c *Cluster) rebuildLevelsLocked() {
	v := *c.snapshot.Load()
	v.levels = c.buildLevelsLocked(v.hosts, v.cfg)
	c.snapshot.Store(&v)
}
