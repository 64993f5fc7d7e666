package cluster

import (
	"math"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// The liveness check detects hosts that are down. While a cluster has requests
// in flight, it examines the cluster's hosts on every tick, four times a
// second, using counters that are maintained anyway. The only extra work per
// request is a call to Host.MarkResponsive. Time is measured in ticks, so that
// a process that was paused or starved of CPU does not mistake its own delay
// for a failure of the hosts.
//
// A host is considered down in any of these cases:
//   - A connection attempt (SYN, TLS or CONNECT) has been pending for more than
//     a second, or has failed without a response.
//   - Requests are waiting for responses, and the HTTP/2 connection that
//     carries their tunnels has received nothing for a second after a PING.
//   - No request sent since the host's last response has received a response,
//     and this is too unlikely to be a coincidence. If each of these requests
//     were as likely to be pending as a request to the other hosts, the
//     probability would be below one in a million. A long poll or a slow report
//     therefore does not mark a host as down, but five ignored requests do if
//     the other hosts respond to a hundred in the meantime. This rule assumes
//     that requests are distributed at random. It is not used with hashing
//     policies, where one client's requests may all be slow.
const (
	livenessTickInterval   = 250 * time.Millisecond
	livenessTicksPerSecond = int(time.Second / livenessTickInterval)
	livenessTicksPerMinute = 60 * livenessTicksPerSecond

	// lnFalseUnresponsiveProbability is the natural logarithm of the accepted
	// probability, per tick, that a healthy host is marked as unresponsive.
	lnFalseUnresponsiveProbability = -14
	// maxResponseGraceTicks caps the extra time that a host gets before it is
	// marked as unresponsive again after it turned out to be merely slow.
	maxResponseGraceTicks = 5 * livenessTicksPerSecond
	// minRequestsWithoutResponse is the minimum number of requests without a
	// response before a host can be marked as unresponsive.
	minRequestsWithoutResponse = 3
	// remotePatienceTicks replaces the one second for a host in another
	// network. Its nested tunnel and first response take six round trips, so
	// this suits a round-trip time of up to half a second.
	remotePatienceTicks = 3 * livenessTicksPerSecond
)

// patienceTicks returns how long a dial or a request to h may take before it
// counts as evidence that h is down.
func (h *Host) patienceTicks() int {
	if h.Endpoint().ViaNetworkGateway {
		return remotePatienceTicks
	}
	return livenessTicksPerSecond
}

// A livenessChecker holds the clusters that are checked periodically for hosts
// that have stopped responding or have recovered.
type livenessChecker struct {
	mu       sync.Mutex
	clusters []*Cluster
	running  bool // a tick is scheduled or running
}

// startLivenessCheck starts the periodic check for unresponsive hosts in the
// cluster. The check continues until the cluster is idle and all its hosts are
// responsive.
func (c *Cluster) startLivenessCheck() {
	if c.monitored.Load() { // fast path for nearly all requests
		return
	}
	r := &c.manager.livenessChecker
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.monitored.Swap(true) {
		return
	}
	r.clusters = append(r.clusters, c)
	if !r.running {
		r.running = true
		time.AfterFunc(livenessTickInterval, c.manager.checkLiveness)
	}
}

func (m *Manager) checkLiveness() {
	if m.ctx.Err() != nil { // closed; do not schedule another tick
		return
	}
	r := &m.livenessChecker
	r.mu.Lock()
	all := r.clusters
	r.clusters = nil
	r.mu.Unlock()

	m.hboneConnPool.closeConnsOnPingTimeout()
	busy := all[:0]
	for _, c := range all {
		if c.checkLiveness() {
			busy = append(busy, c)
			continue
		}
		c.monitored.Store(false)
		// A request may have started since the check above. Any later request
		// sees that monitored is false.
		if c.isBusy() {
			c.startLivenessCheck()
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.clusters = append(busy, r.clusters...)
	r.running = len(r.clusters) > 0
	if r.running {
		time.AfterFunc(livenessTickInterval, m.checkLiveness)
	}
}

// isBusy reports whether the cluster has requests or connection attempts in
// flight.
func (c *Cluster) isBusy() bool {
	return c.Stats.RequestsActive.Load() > 0 || c.activeDials.Load() > 0
}

// trafficCounts holds the number of requests that were started and the number
// that received a response.
type trafficCounts struct{ startedRequests, respondedRequests uint64 }

func (c trafficCounts) sub(prev trafficCounts) trafficCounts {
	return trafficCounts{c.startedRequests - prev.startedRequests, c.respondedRequests - prev.respondedRequests}
}

// A hostLivenessHistory holds a host's request counters and PING state from
// earlier runs of the periodic liveness check. Each run compares the host's
// current counters with them to detect that the host has stopped responding.
type hostLivenessHistory struct {
	trafficCounts // at the last tick
	// Requests in flight at the last tick.
	prevInFlight int64
	// Started count per tick, latest first.
	recentRequestCounts [remotePatienceTicks + 1]uint64
	hasBeenCheckedOnce  bool
	// The Host's value at the last tick.
	requestsAtResponse uint64
	// Responded between the last two ticks.
	responded          bool
	ticksSinceResponse int
	// thresholdTicks is the minimum ticksSinceResponse before the host can be
	// marked as unresponsive. Zero means the default of one second.
	thresholdTicks int
	beforeResponse struct { // counters one tick before the last response
		own, all        trafficCounts
		activeElsewhere int64 // requests in flight at other hosts
	}
	pingsStalled bool
	silentTicks  int
	// nextPingTick is the value of silentTicks after which a PING is sent or
	// its result is checked.
	nextPingTick int
	pingPending  bool // the PING's result is not checked yet
}

// checkLiveness examines the cluster's hosts once to find those that have
// stopped responding or have recovered. It is called four times a second, and
// reports whether it needs to be called again.
func (c *Cluster) checkLiveness() (keepWatching bool) {
	v := c.snapshot.Load()
	keepWatching = c.isBusy()
	if v.originalDstHosts != nil || v.dnsCache != nil { // clients choose the host; no alternative
		return keepWatching
	}
	was, active := c.prevCounts, int64(0)
	for _, h := range v.hosts {
		e := &h.liveness.responseHistory
		atLastResponse := h.requestsAtResponse.Load()
		now := trafficCounts{
			respondedRequests: h.Stats.RequestsSuccess.Load() + h.Stats.RequestsError.Load(),
		}
		// Load last, so that started >= responded.
		now.startedRequests = h.Stats.RequestsTotal.Load()
		e.ticksSinceResponse++
		e.responded = atLastResponse != e.requestsAtResponse ||
			!e.hasBeenCheckedOnce
		if e.responded {
			e.hasBeenCheckedOnce = true
			e.requestsAtResponse = atLastResponse
			e.ticksSinceResponse = 0
			e.beforeResponse.own = e.trafficCounts
			e.beforeResponse.all = was.trafficCounts
			e.beforeResponse.activeElsewhere = was.active - e.prevInFlight
		}
		more := now.sub(e.trafficCounts)
		c.prevCounts.startedRequests += more.startedRequests
		c.prevCounts.respondedRequests += more.respondedRequests
		e.trafficCounts = now
		e.prevInFlight = h.InFlightCount()
		active += e.prevInFlight
		copy(e.recentRequestCounts[1:], e.recentRequestCounts[:])
		e.recentRequestCounts[0] = now.startedRequests
	}
	c.prevCounts.active = active
	c.prevCounts.ticks++
	if c.prevCounts.ticks%livenessTicksPerMinute ==
		0 {
		c.halveGracePeriods(v)
	}
	var changes []livenessChange
	for _, h := range v.hosts {
		if to := c.evaluateLiveness(h, v); to != h.Liveness() {
			changes = append(changes, livenessChange{h, to})
		}
	}
	c.updateHostLivenessStates(changes)
	for _, h := range v.hosts {
		s := &h.liveness
		switch {
		case h.shouldSkipDial():
			s.pendingDials.cancelAll(ErrHostUnreachable)
		case s.responseHistory.pingsStalled:
			s.pendingDials.cancelAll(errTunnelStalled)
		}
		keepWatching = keepWatching || h.Liveness() != Responsive
	}
	return keepWatching
}

// halveGracePeriods halves the extra time that slow hosts get to accept a
// connection or respond before they are marked as down. The cluster grants
// extra time when a host that seemed down turns out to be only slow. The method
// is called once a minute, so the limits gradually return to their defaults.
func (c *Cluster) halveGracePeriods(s *snapshot) {
	if n := c.slowDialTicks.Load(); n > 0 {
		c.slowDialTicks.Store(n / 2)
	}
	for _, h := range s.hosts {
		h.liveness.responseHistory.thresholdTicks /= 2
	}
}

// evaluateLiveness determines whether the host h is now responsive, unreachable
// or unresponsive. It also advances the schedules for the host's PINGs and
// recovery probes.
func (c *Cluster) evaluateLiveness(h *Host, v *snapshot) HostLiveness {
	s := &h.liveness
	dialGrace := max(int(c.slowDialTicks.Load()), h.patienceTicks())
	s.responseHistory.pingsStalled = c.pingTunnelConns(h)
	unreachable := s.pendingDials.checkStuck(dialGrace) || s.responseHistory.pingsStalled
	connected := s.hadRecentSuccessfulDial.Swap(false)
	was := h.Liveness()
	switch {
	case was == Unreachable && connected:
		return s.recoveryProbe.livenessAfterSuccessfulDial
	case was == Unreachable && s.responseHistory.responded && s.recoveryProbe.blockedByLimit.Load():
		// max_connections prevents a probe, so accept a response as proof of
		// recovery.
		return Responsive
	case was == Unreachable:
		s.recoveryProbe.probeIfDue(h)
		return was
	case unreachable:
		return Unreachable
	case was == Unresponsive && s.responseHistory.responded:
		// The host may always be this slow.
		s.responseHistory.thresholdTicks = min(
			max(2*s.responseHistory.thresholdTicks,
				2*livenessTicksPerSecond),
			maxResponseGraceTicks)
		return Responsive
	case was == Unresponsive:
		s.recoveryProbe.probeIfDue(h)
		return was
	case len(v.hosts) > 1 && v.cfg.LB.Policy != compiled.RingHash && v.cfg.LB.Policy != compiled.Maglev &&
		c.isUnresponsive(h):
		return Unresponsive
	}
	return Responsive
}

// isUnresponsive reports whether the host h appears to be hung. Two conditions
// must hold. First, h has received several requests since its last response and
// has responded to none. Second, the cluster's other hosts responded to so many
// of their requests in the same period that slow requests are a very unlikely
// explanation.
func (c *Cluster) isUnresponsive(h *Host) bool {
	e := &h.liveness.responseHistory
	old := e.recentRequestCounts[h.patienceTicks()]
	if old < e.requestsAtResponse+minRequestsWithoutResponse || e.ticksSinceResponse < e.thresholdTicks {
		return false
	}
	all, own := c.prevCounts.sub(e.beforeResponse.all), e.trafficCounts.sub(e.beforeResponse.own)
	others := float64(all.startedRequests - own.startedRequests +
		uint64(max(e.beforeResponse.activeElsewhere, 0)))
	waiting := max(others-float64(all.respondedRequests-own.respondedRequests), 0)
	return float64(old-e.requestsAtResponse)*math.Log((waiting+
		1)/(others+1)) < lnFalseUnresponsiveProbability
}

// pingTunnelConns sends PINGs on the connections that carry the tunnels of h
// while requests are waiting for a response. It reports whether all of these
// connections are stalled. The interval between PINGs grows to a minute,
// because sessions and streams may legitimately be idle for hours.
func (c *Cluster) pingTunnelConns(h *Host) (stalled bool) {
	e := &h.liveness.responseHistory
	// Requests that have already timed out also count as waiting, because a
	// rate limit service may allow only 20 ms.
	if e.recentRequestCounts[1] <= e.requestsAtResponse {
		e.silentTicks = 0
		e.nextPingTick = 0
		e.pingPending = false
		return false
	}
	hops := h.Endpoint().Hops
	for len(hops) > 0 && hops[len(hops)-1].Connect == nil { // such as TLS to the application
		hops = hops[:len(hops)-1]
	}
	e.silentTicks++
	if e.silentTicks <= e.nextPingTick || len(hops) == 0 {
		return false
	}
	e.pingPending = !e.pingPending
	if e.pingPending {
		e.nextPingTick = e.silentTicks + livenessTicksPerSecond
		return c.manager.hboneConnPool.pingConnGroup(computeConnPoolKey(hops[:len(hops)-1]))
	}
	e.nextPingTick = e.silentTicks +
		min(max(2*e.silentTicks, 5*livenessTicksPerSecond), livenessTicksPerMinute)
	return c.manager.hboneConnPool.isStalled(computeConnPoolKey(hops[:len(hops)-1]))
}
