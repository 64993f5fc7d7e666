package cluster

import (
	"errors"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// A PickContext holds the properties of a request or connection that load
// balancing uses.
type PickContext struct {
	// OriginalDst is the tunnel's destination. It is used by ORIGINAL_DST
	// clusters.
	OriginalDst netip.AddrPort
	// DynamicDNSHost is the host that the client requested, taken from the
	// filter state, the request's authority or the session's SNI. It is used by
	// clusters whose endpoints are DNS names chosen by clients. DynamicDNSPort
	// applies if DynamicDNSHost has no port; zero means the cluster's configured
	// port.
	DynamicDNSHost string
	DynamicDNSPort uint16
	// TriedHosts lists the hosts used by earlier attempts of the same request
	// (the previous_hosts retry predicate). PickHost chooses again up to MaxRepicks
	// times to avoid them, and then accepts any host.
	TriedHosts []*Host
	MaxRepicks int
	// ExcludedPriorities is a bit mask of priorities to exclude, as long as
	// another priority has a usable host (the previous_priorities retry
	// priority).
	ExcludedPriorities uint16
	// Hash is the request's hash (route.Forward.Hash) for RING_HASH and MAGLEV.
	// If HasHash is false, these policies pick at random.
	Hash    uint64
	HasHash bool
}

// ErrNoHealthyHost means that the cluster has no usable host, which results in
// a 503 with the response flag UH.
var ErrNoHealthyHost = errors.New("no healthy upstream")

// PickHost chooses a host. It selects a priority, then a locality if
// LB.LocalityWeighted is set, and then a host by the cluster's policy:
//   - LEAST_REQUEST is described in lb_leastrequest.go.
//   - ROUND_ROBIN takes the hosts in turn, in proportion to their weights.
//   - RANDOM ignores endpoint weights, as it does in Envoy.
//   - RING_HASH and MAGLEV look up the request's hash in a table of the hosts.
//   - Balancing by load reports is described in lb_wrr.go.
//
// Ejected hosts count as unhealthy, and new hosts get less traffic during slow
// start.
//
// PickHost may wait for a DNS lookup, or for the first endpoints of a new cluster.
// An error is either [ErrNoHealthyHost] or a *DNSNameError.
func (c *Cluster) PickHost(p *PickContext) (*Host, error) {
	s := c.snapshot.Load()
	if s.warmingState != nil {
		s.warmingState.waitUntilWarmOrDeadline()
		s = c.snapshot.Load()
	}
	if s.originalDstHosts != nil {
		return c.pickOriginalDst(s, p)
	}
	if s.dnsCache != nil {
		return s.dnsCache.pickHost(p.DynamicDNSHost, p.DynamicDNSPort)
	}
	if c.trialHost.Load() != nil {
		if h := c.trialHost.Swap(nil); h != nil && h.IsExcluded() && h.Liveness() == Unresponsive {
			return h, nil
		}
	}
	for attempt := 0; ; attempt++ {
		h := c.pickNonEjectedHost(s, p, attempt)
		if h == nil && c.waitForFirstDNSLookup() {
			s = c.snapshot.Load()
			h = c.pickNonEjectedHost(s, p, attempt)
		}
		if h == nil {
			c.Stats.NoHealthyHostErrors.Add(1)
			return nil, ErrNoHealthyHost
		}
		if attempt >= p.MaxRepicks || !slices.Contains(p.TriedHosts, h) {
			return h, nil
		}
	}
}

func (c *Cluster) pickOriginalDst(s *snapshot, p *PickContext) (*Host, error) {
	dst := p.OriginalDst
	if !dst.IsValid() {
		c.Stats.NoHealthyHostErrors.Add(1)
		return nil, ErrNoHealthyHost
	}
	if h, ok := s.originalDstHosts.Load(dst); ok {
		return h.(*Host), nil
	}
	o := s.cfg.OriginalDst
	display := dst.String()
	if o.DisplayName != nil {
		display = o.DisplayName(dst)
	}
	h := &Host{cluster: c, EndpointKey: dst.String()}
	h.setEndpoint(&compiled.Endpoint{
		Key:         h.EndpointKey,
		DisplayName: display,
		Address:     dst,
		Weight:      1,
		Hops:        o.Hops(dst),
	}, false)
	got, _ := s.originalDstHosts.LoadOrStore(dst, h)
	return got.(*Host), nil
}

// choosePriority selects the priority level for a request, using randomValue, a
// number in [0, 1). Levels are considered in order, and each receives as much
// of the remaining traffic as its health allows. Levels whose bits are set in
// skipMask are excluded, unless no other level has capacity. It may return nil
// if no level has capacity.
func (s *snapshot) choosePriority(randomValue float64, skipMask uint16) *lbPriorityLevel {
	if len(s.priorityLevels) == 1 {
		return &s.priorityLevels[0]
	}
	var health [16]float64
	total := 0.0
	n := min(len(s.priorityLevels), len(health))
	for i := range n {
		if skipMask&(1<<i) == 0 {
			health[i] = s.priorityLevels[i].maxTrafficFraction
			total += health[i]
		}
	}
	if total == 0 && skipMask != 0 {
		return s.choosePriority(randomValue, 0)
	}
	if total == 0 {
		return nil
	}
	// If the total capacity is below 1, scale the shares up so that every
	// request is assigned a level.
	x := randomValue * min(1, total)
	for i := range n {
		if x < health[i] {
			return &s.priorityLevels[i]
		}
		x -= health[i]
	}
	for i := n - 1; i >= 0; i-- { // reached only through rounding errors
		if health[i] > 0 {
			return &s.priorityLevels[i]
		}
	}
	return nil
}

// pickByPolicy picks a host from the priority levels of v with the cluster's
// load balancing policy. The host may have been ejected since the levels were
// built. It returns nil if there is no host.
func (c *Cluster) pickByPolicy(v *snapshot, p *PickContext, attempt int) *Host {
	switch v.cfg.LB.Policy {
	case compiled.RingHash, compiled.Maglev:
		return v.pickHostByHash(p, attempt)
	}
	chosen := v.choosePriority(rand.Float64(), p.ExcludedPriorities)
	if chosen == nil || len(chosen.hosts) == 0 {
		return nil
	}
	l := chosen.pickLocality()
	if len(l.hosts) == 1 {
		return l.hosts[0]
	}
	lb := &v.cfg.LB
	if lb.Policy != compiled.RoundRobin && lb.Policy != compiled.Random && lb.Policy != compiled.ClientSideWRR {
		return l.pickLeastRequest(lb, &c.roundRobinCounter)
	}
	h := c.pickFromHostSet(v, l)
	if s := v.cfg.LB.SlowStart; s != nil {
		for range maxSlowStartRepicks {
			if rand.Float64() < h.slowStartFactor(s) {
				break
			}
			h = c.pickFromHostSet(v, l)
		}
	}
	return h
}

// maxSlowStartRepicks limits how often slow start makes the load balancer
// choose again for one request. To reduce a new host's traffic, the load
// balancer randomly skips that host and chooses again. At the limit, the
// request uses the last host chosen. If all hosts are in slow start, this
// happens to one request in five.
const maxSlowStartRepicks = 16

// slowStartFactor returns the fraction of its normal traffic that the host h
// should receive now, under the slow start settings s. When the load balancer
// selects h, it uses h with this probability and otherwise selects again. The
// effect is the same as multiplying the host's weight by the fraction.
func (h *Host) slowStartFactor(s *compiled.SlowStart) float64 {
	age := time.Since(h.createdAt)
	if age >= s.Window {
		return 1
	}
	return max(s.MinWeight, math.Pow(float64(max(age, 0))/float64(s.Window), 1/s.Aggression))
}

// pickFromHostSet picks one of the hosts in l for a load balancing policy that
// does not depend on the number of active requests, such as ROUND_ROBIN or
// RANDOM. It does not apply slow start.
func (c *Cluster) pickFromHostSet(s *snapshot, l *balancer) *Host {
	switch s.cfg.LB.Policy {
	case compiled.RoundRobin:
		if l.hasEqualWeights() {
			return l.hosts[c.roundRobinCounter.Add(1)%uint64(len(l.hosts))]
		}
		return l.pickWeightedRoundRobin(c.roundRobinCounter.Add(1))
	case compiled.ClientSideWRR:
		return l.pickByLoadReportWeight(&c.roundRobinCounter, s.cfg.LB.LoadReports)
	default:
		return l.hosts[rand.IntN(len(l.hosts))]
	}
}

// pickHostByHash picks a host for RING_HASH or MAGLEV. As in Envoy, the hash
// also selects the priority, so equal hashes use the same level.
func (s *snapshot) pickHostByHash(p *PickContext, attempt int) *Host {
	hash := p.Hash
	if !p.HasHash {
		hash = rand.Uint64()
	}
	l := s.choosePriority(float64(hash%100)/100, p.ExcludedPriorities)
	if l == nil || len(l.hosts) == 0 {
		return nil
	}
	return l.hashTable().hostFor(hash, attempt)
}
