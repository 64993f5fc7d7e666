package cluster

import (
	"math"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// While requests are under way, rounds go over the hosts that may serve them, four times a second, and compare counters that are kept anyway. A
// request does no more for it than to note that it was answered (Host.Heard). Time is counted in rounds, so that a process that was stopped for a while, or had no
// processor, does not take its own silence for that of others.
//
// What counts as silence:
//
//   - Somebody waits for a connection for more than a second (SYN, TLS, CONNECT), or has waited for it in vain.
//   - Requests wait for answers, and the HTTP/2 connection that their tunnels are on does not answer a PING for a second, nor anything else comes
//     on it.
//   - Of the requests since the host was last heard none has been answered, and that is no chance: if each of them were as likely to wait as
//     requests to the other hosts are, it would happen once in a million. So a long poll takes nobody out, nor does a report that takes a
//     minute; five requests without an answer do, when others answer a hundred meanwhile. This holds where requests are spread at random. Where a
//     hash decides who serves them, those of one client may well be the slow ones.
const (
	livenessTick   = 250 * time.Millisecond
	ticksPerSecond = int(time.Second / livenessTick)
	ticksPerMinute = 60 * ticksPerSecond

	// chance is that of a host that answers to be taken for a silent one, in each round, as its natural logarithm.
	logFalsePositiveRate = -14
	// longestEnough is how long a host may say nothing at most before it is taken for mute, when it has been wrongly before.
	maxResponseGraceTicks = 5 * ticksPerSecond
	// fewest is how many requests have to be without an answer in any case.
	minIgnoredRequests = 3
)

// rounds are those of all clusters that have something to do.
type livenessChecker struct {
	mu       sync.Mutex
	clusters []*Cluster
	running  bool // a round is due, or under way
}

// watch makes the rounds come by the cluster, as long as it is busy.
func (c *Cluster) watchLiveness() {
	if c.livenessWatched.Load() { // as for nearly all requests
		return
	}
	r := &c.manager.checker
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.livenessWatched.Swap(true) {
		return
	}
	r.clusters = append(r.clusters, c)
	if !r.running {
		r.running = true
		time.AfterFunc(livenessTick, c.manager.checkLiveness)
	}
}

func (m *Manager) checkLiveness() {
	if m.ctx.Err() != nil { // closed: no other round follows
		return
	}
	r := &m.checker
	r.mu.Lock()
	all := r.clusters
	r.clusters = nil
	r.mu.Unlock()

	m.tunnelPool.checkPings()
	busy := all[:0]
	for _, c := range all {
		if c.checkLiveness() {
			busy = append(busy, c)
			continue
		}
		c.livenessWatched.Store(false)
		if c.isBusy() { // since it was looked at; who began later has seen that nobody watches
			c.watchLiveness()
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.clusters = append(busy, r.clusters...)
	if r.running = len(r.clusters) > 0; r.running {
		time.AfterFunc(livenessTick, m.checkLiveness)
	}
}

// busy tells whether somebody waits for a host of the cluster.
func (c *Cluster) isBusy() bool { return c.Stats.RequestsActive.Load() > 0 || c.activeDials.Load() > 0 }

// flow is how many requests have begun, and how many have been answered.
type requestCounts struct{ started, responded uint64 }

func (f requestCounts) sub(g requestCounts) requestCounts {
	return requestCounts{f.started - g.started, f.responded - g.responded}
}

// observed is what the rounds so far have seen of a host: the next one compares the host's counters with it.
type hostObservation struct {
	requestCounts                                     // at the last round
	active                 int64                      // requests in flight at the last round
	startedHistory         [ticksPerSecond + 1]uint64 // how many requests had begun at each of the last rounds, the latest first
	initialized            bool                       // there was a round before
	requestsAtLastResponse uint64                     // Host.heard at the last round
	justResponded          bool                       // the host has answered since the round before that
	ticksSinceResponse     int                        // rounds since it answered last
	graceTicks             int                        // how many such rounds it takes until the host counts as mute; 0: as many as a second has
	baseline               struct {                   // the counters one round before the host answered last
		own, all        requestCounts
		activeElsewhere int64 // requests in flight at other hosts
	}
	tunnelsStalled bool // the connections that its tunnels use do not answer PINGs
	quietTicks     int  // rounds in which requests waited and none was answered
	nextPingTick   int  // when quiet has grown to this, a PING is sent, or its answer is looked for
	pingSent       bool // the PING has been sent
}

// round looks at all hosts, and tells whether to come again.
func (c *Cluster) checkLiveness() (keepWatching bool) {
	v := c.snapshot.Load()
	keepWatching = c.isBusy()
	if v.originalDstHosts != nil || v.dnsCache != nil { // clients choose, and can be sent to nobody else
		return keepWatching
	}
	was, active := c.livenessTotals, int64(0)
	for _, h := range v.hosts {
		e := &h.liveness.observation
		atLastResponse := h.requestsAtLastResponse.Load()
		now := requestCounts{responded: h.Stats.RequestsSuccess.Load() + h.Stats.RequestsError.Load()}
		now.started = h.Stats.RequestsTotal.Load() // after the answers, so that there are no more of these
		e.ticksSinceResponse++
		if e.justResponded = atLastResponse != e.requestsAtLastResponse || !e.initialized; e.justResponded {
			e.initialized, e.requestsAtLastResponse, e.ticksSinceResponse, e.baseline.own, e.baseline.all, e.baseline.activeElsewhere = true, atLastResponse, 0, e.requestCounts, was.requestCounts, was.active-e.active
		}
		more := now.sub(e.requestCounts)
		c.livenessTotals.started += more.started
		c.livenessTotals.responded += more.responded
		e.requestCounts, e.active = now, h.Active()
		active += e.active
		copy(e.startedHistory[1:], e.startedHistory[:])
		e.startedHistory[0] = now.started
	}
	c.livenessTotals.active = active
	if c.livenessTotals.ticks++; c.livenessTotals.ticks%ticksPerMinute == 0 {
		c.decayGrace(v)
	}
	var changes []livenessChange
	for _, h := range v.hosts {
		if to := c.evaluateLiveness(h, v); to != h.Liveness() {
			changes = append(changes, livenessChange{h, to})
		}
	}
	c.applyLivenessChanges(changes)
	for _, h := range v.hosts {
		switch s := &h.liveness; {
		case h.shouldSkipDial():
			s.dials.cancelAll(ErrHostUnreachable)
		case s.observation.tunnelsStalled:
			s.dials.cancelAll(errTunnelStalled)
		}
		keepWatching = keepWatching || h.Liveness() != Responsive
	}
	return keepWatching
}

// forget takes back some of the patience that slow answers and connections have taught, once a minute.
func (c *Cluster) decayGrace(v *clusterSnapshot) {
	if n := c.dialGraceTicks.Load(); n > 0 {
		c.dialGraceTicks.Store(n / 2)
	}
	for _, h := range v.hosts {
		h.liveness.observation.graceTicks /= 2
	}
}

// judge says what a host is now.
func (c *Cluster) evaluateLiveness(h *Host, v *clusterSnapshot) Liveness {
	s := &h.liveness
	dialGrace := max(int(c.dialGraceTicks.Load()), ticksPerSecond)
	s.observation.tunnelsStalled = c.checkTunnels(h)
	unreachable := s.dials.tick(dialGrace) || s.observation.tunnelsStalled
	connected := s.connectSucceeded.Swap(false)
	switch was := h.Liveness(); {
	case was == Unreachable && connected:
		return s.probe.stateAfterConnect
	case was == Unreachable && s.observation.justResponded && s.probe.blockedByLimit.Load(): // there is no room for a connection that would tell
		return Responsive
	case was == Unreachable:
		s.probe.tick(h)
		return was
	case unreachable:
		return Unreachable
	case was == Unresponsive && s.observation.justResponded:
		s.observation.graceTicks = min(max(2*s.observation.graceTicks, 2*ticksPerSecond), maxResponseGraceTicks) // it may be one that is always so slow
		return Responsive
	case was == Unresponsive:
		s.probe.tick(h)
		return was
	case len(v.hosts) > 1 && v.cfg.LB.Policy != compiled.RingHash && v.cfg.LB.Policy != compiled.Maglev &&
		c.isUnresponsive(h):
		return Unresponsive
	}
	return Responsive
}

// mute tells whether it is no chance that none of the requests since the host was last heard has been answered.
func (c *Cluster) isUnresponsive(h *Host) bool {
	e := &h.liveness.observation
	old := e.startedHistory[ticksPerSecond] // who came later has not waited for a second
	if old < e.requestsAtLastResponse+minIgnoredRequests || e.ticksSinceResponse < e.graceTicks {
		return false
	}
	all, own := c.livenessTotals.sub(e.baseline.all), e.requestCounts.sub(e.baseline.own)
	others := float64(all.started - own.started + uint64(max(e.baseline.activeElsewhere, 0)))
	waiting := max(others-float64(all.responded-own.responded), 0)
	return float64(old-e.requestsAtLastResponse)*math.Log((waiting+1)/(others+1)) < logFalsePositiveRate
}

// ask sends a PING on the connections that the host's tunnels are on when a request waits, and tells whether none of them answers. The pauses grow to
// a minute: sessions and streams may well say nothing for hours.
func (c *Cluster) checkTunnels(h *Host) (stalled bool) {
	e := &h.liveness.observation
	if e.startedHistory[1] <= e.requestsAtLastResponse { // who has left meanwhile has waited, too: a rate limit service may have 20 ms
		e.quietTicks, e.nextPingTick, e.pingSent = 0, 0, false
		return false
	}
	hops := h.Endpoint().Hops
	if e.quietTicks++; e.quietTicks <= e.nextPingTick || len(hops) == 0 || hops[len(hops)-1].Connect == nil {
		return false
	}
	if e.pingSent = !e.pingSent; e.pingSent {
		e.nextPingTick = e.quietTicks + ticksPerSecond
		return c.manager.tunnelPool.pingGroup(hopsKey(hops[:len(hops)-1]))
	}
	e.nextPingTick = e.quietTicks + min(max(2*e.quietTicks, 5*ticksPerSecond), ticksPerMinute)
	return c.manager.tunnelPool.isGroupStalled(hopsKey(hops[:len(hops)-1]))
}
