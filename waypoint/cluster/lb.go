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

// PickContext is what load balancing knows of a request or connection.
type PickContext struct {
	// OriginalDst is the tunnel's destination, for clusters that go there.
	OriginalDst netip.AddrPort
	// Name is the host that the client asks for, by the request's authority or by the SNI of a session, for clusters whose endpoints are
	// chosen so. NamePort is that of names without one; 0: the cluster's.
	DynamicHost string
	DynamicPort uint16
	// Skip are hosts that earlier attempts of the same request went to (retry predicate previous_hosts); a pick avoids them
	// for SkipAttempts tries and then takes what comes.
	SkipHosts    []*Host
	SkipAttempts int
	// SkipPriorities has the bits of priorities to leave out, as long as others have anybody (retry_priority previous_priorities).
	SkipPriorities uint16
	// Hash is the request's (route.Forward.Hash), for RING_HASH and MAGLEV; without HasHash these pick at random.
	Hash    uint64
	HasHash bool
}

// ErrNoHealthyHost means that there is nobody to send to: 503, flag UH.
var ErrNoHealthyHost = errors.New("no healthy upstream")

// Pick chooses a host. It selects a priority, then a locality if
// LB.LocalityWeighted is set, and then a host by the cluster's policy:
//
//   - LEAST_REQUEST is described in leastrequest.go.
//   - ROUND_ROBIN takes the hosts in turn, in proportion to their weights.
//   - RANDOM ignores endpoint weights, as it does in Envoy.
//   - RING_HASH and MAGLEV look up the request's hash in a table of the hosts.
//   - Balancing by load reports is described in turns.go.
//
// Ejected hosts count as unhealthy, and new hosts get less traffic during slow
// start.
//
// It may wait for a DNS lookup, or for the first endpoints of a new cluster. Errors are ErrNoHealthyHost and *NameError.
func (c *Cluster) Pick(p *PickContext) (*Host, error) {
	v := c.snapshot.Load()
	if v.warming != nil {
		v.warming.wait()
		v = c.snapshot.Load()
	}
	if v.originalDstHosts != nil {
		return c.pickOriginalDst(v, p)
	}
	if v.dnsCache != nil {
		return v.dnsCache.pick(p.DynamicHost, p.DynamicPort)
	}
	if c.trialHost.Load() != nil {
		if h := c.trialHost.Swap(nil); h != nil && h.Avoided() && h.Liveness() == Unresponsive {
			return h, nil
		}
	}
	for attempt := 0; ; attempt++ {
		h := c.pickNotEjected(v, p, attempt)
		if h == nil && c.waitForFirstLookup() {
			v = c.snapshot.Load()
			h = c.pickNotEjected(v, p, attempt)
		}
		if h == nil {
			c.Stats.NoneHealthy.Add(1)
			return nil, ErrNoHealthyHost
		}
		if attempt >= p.SkipAttempts || !slices.Contains(p.SkipHosts, h) {
			return h, nil
		}
	}
}

func (c *Cluster) pickOriginalDst(v *clusterSnapshot, p *PickContext) (*Host, error) {
	dst := p.OriginalDst
	if !dst.IsValid() {
		c.Stats.NoneHealthy.Add(1)
		return nil, ErrNoHealthyHost
	}
	if h, ok := v.originalDstHosts.Load(dst); ok {
		return h.(*Host), nil
	}
	o := v.cfg.OriginalDst
	display := dst.String()
	if o.DisplayName != nil {
		display = o.DisplayName(dst)
	}
	h := &Host{cluster: c, Key: dst.String()}
	h.setEndpoint(&compiled.Endpoint{
		Key: h.Key, DisplayName: display, Address: dst, Weight: 1, Hops: o.Hops(dst),
	}, false)
	got, _ := v.originalDstHosts.LoadOrStore(dst, h)
	return got.(*Host), nil
}

// choose picks the priority: each takes what its health allows of what the ones before it left. draw is from [0, 1). skip has the bits of
// those that are left out, unless nobody else is there.
func (v *clusterSnapshot) choosePriority(draw float64, skip uint16) *priorityLevel {
	if len(v.levels) == 1 {
		return &v.levels[0]
	}
	var health [16]float64
	total := 0.0
	n := min(len(v.levels), len(health))
	for i := range n {
		if skip&(1<<i) == 0 {
			health[i] = v.levels[i].capacity
			total += health[i]
		}
	}
	if total == 0 && skip != 0 {
		return v.choosePriority(draw, 0)
	}
	if total == 0 {
		return nil
	}
	// With less than 1 in total the shares are scaled up, so that no request goes nowhere.
	x := draw * min(1, total)
	for i := range n {
		if x < health[i] {
			return &v.levels[i]
		}
		x -= health[i]
	}
	for i := n - 1; i >= 0; i-- { // rounding
		if health[i] > 0 {
			return &v.levels[i]
		}
	}
	return nil
}

// draw picks by what the levels know.
func (c *Cluster) pickByPolicy(v *clusterSnapshot, p *PickContext, attempt int) *Host {
	switch v.cfg.LB.Policy {
	case compiled.RingHash, compiled.Maglev:
		return v.pickHashed(p, attempt)
	}
	chosen := v.choosePriority(rand.Float64(), p.SkipPriorities)
	if chosen == nil || len(chosen.hosts) == 0 {
		return nil
	}
	l := chosen.pickLocality()
	if len(l.hosts) == 1 {
		return l.hosts[0]
	}
	if lb := &v.cfg.LB; lb.Policy != compiled.RoundRobin && lb.Policy != compiled.Random &&
		lb.Policy != compiled.ClientSideWRR {
		return l.pickLeastRequest(lb, &c.pickCounter)
	}
	h := c.pickFrom(v, l)
	if s := v.cfg.LB.SlowStart; s != nil {
		for range maxSlowStartDraws {
			if rand.Float64() < h.slowStartFactor(s) {
				break
			}
			h = c.pickFrom(v, l)
		}
	}
	return h
}

// slowStartDraws bounds how often a new host is passed over for another draw: where all hosts are new, four of five picks end before
// the bound, and the fifth takes what it drew last.
const maxSlowStartDraws = 16

// warmth is the part of its share that a host gets as yet: drawing again with the rest gives each host weight × warmth.
func (h *Host) slowStartFactor(s *compiled.SlowStart) float64 {
	age := time.Since(h.createdAt)
	if age >= s.Window {
		return 1
	}
	return max(s.MinWeight, math.Pow(float64(max(age, 0))/float64(s.Window), 1/s.Aggression))
}

// pickFrom picks a host for the policies that do not depend on the number of
// active requests. It does not apply slow start.
func (c *Cluster) pickFrom(v *clusterSnapshot, l *hostSet) *Host {
	switch v.cfg.LB.Policy {
	case compiled.RoundRobin:
		if l.hasEqualWeights() {
			return l.hosts[c.pickCounter.Add(1)%uint64(len(l.hosts))]
		}
		return l.pickWeightedRoundRobin(c.pickCounter.Add(1))
	case compiled.ClientSideWRR:
		return l.pickByLoad(&c.pickCounter, v.cfg.LB.LoadReports)
	default:
		return l.hosts[rand.IntN(len(l.hosts))]
	}
}

// pickHashed sends equal hashes to the same priority, too, as in Envoy.
func (v *clusterSnapshot) pickHashed(p *PickContext, attempt int) *Host {
	hash := p.Hash
	if !p.HasHash {
		hash = rand.Uint64()
	}
	l := v.choosePriority(float64(hash%100)/100, p.SkipPriorities)
	if l == nil || len(l.hosts) == 0 {
		return nil
	}
	return l.hashTable().hostFor(hash, attempt)
}
