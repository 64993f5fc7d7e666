package cluster

import (
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// Outcome is what became of a request, or of a TCP session's beginning, for outlier detection.
type Outcome uint8

// The outcomes. An answer is the endpoint's own doing; the local ones are what this proxy saw of the way to it.
const (
	// Answered: a status below 500.
	Succeeded Outcome = iota
	// ServerError: 500 or above, save the next.
	ServerError
	// GatewayError: 502, 503 or 504.
	GatewayError
	// Connected: there is a connection, and an answer is waited for (HTTP).
	Connected
	// ConnectedFinal: there is a connection, and no more will be known (TCP).
	SessionConnected
	// ConnectFailed: no connection, or it was reset before an answer.
	ConnectFailed
	// TimedOut: no answer in time.
	TimedOut
)

// OutcomeOf is the outcome of an answer.
func OutcomeOf(status int) Outcome {
	switch {
	case status == 502, status == 503, status == 504:
		return GatewayError
	case status >= 500:
		return ServerError
	}
	return Succeeded
}

// ReportAnswer is [Host.Report] of an answer. Where the configuration lists the statuses that are errors, no others are.
func (h *Host) ReportResponse(status int) {
	h.MarkAlive()
	cfg := h.cluster.Config().Outlier
	switch {
	case cfg == nil:
	case cfg.ErrorStatuses == nil:
		h.ReportOutcome(OutcomeOf(status))
	case slices.Contains(cfg.ErrorStatuses, status):
		h.ReportOutcome(ServerError)
	default:
		h.ReportOutcome(Succeeded)
	}
}

// outlier is what outlier detection knows of a host. It lives as long as the host, across pushes.
type outlierState struct {
	// Consecutive failures by kind.
	serverErrors, gatewayErrors, localFailures atomic.Uint32
	ejected                                    atomic.Bool
	responses, connectAttempts                 outcomeCounts // of this interval; see program.FailurePercentage

	// Under Cluster.mu:
	ejectionMultiplier int // by which the base ejection time is multiplied
	ejectedUntil       time.Time
}

// Report tells outlier detection what became of a request. It is cheap where all goes well, and may be called from any goroutine.
//
// As in Envoy: consecutive failures of a kind eject the host, with the probability that is configured for the kind, for
// base_ejection_time × the number of times that it has happened, max_ejection_time at most; an interval without an ejection takes
// one off that number. Without split_external_local_origin_errors a failure to connect counts as an answer 503, and a timeout
// as 504. At most max_ejection_percent of the cluster are ejected at the same time. ORIGINAL_DST clusters eject nobody: a client that
// asks for an address can be sent to no other. With a failure percentage, failures are also counted by interval, whatever comes between them.
func (h *Host) ReportOutcome(o Outcome) {
	cfg := h.cluster.Config().Outlier
	if cfg == nil {
		return
	}
	if !cfg.SplitLocalOrigin {
		switch o {
		case Connected:
			return // the answer will count
		case SessionConnected:
			o = Succeeded
		case ConnectFailed, TimedOut:
			o = GatewayError
		}
	}
	s := &h.outlier
	if cfg.FailurePercentage != nil {
		h.countOutcome(o)
	}
	switch o {
	case Succeeded:
		resetCounter(&s.serverErrors)
		resetCounter(&s.gatewayErrors)
	case ServerError:
		resetCounter(&s.gatewayErrors)
		h.recordFailure(&s.serverErrors, cfg.Consecutive5xx, cfg.EnforceConsecutive5xx)
	case GatewayError:
		h.recordFailure(&s.gatewayErrors, cfg.ConsecutiveGatewayFailure, cfg.EnforceGatewayFailure)
		h.recordFailure(&s.serverErrors, cfg.Consecutive5xx, cfg.EnforceConsecutive5xx)
	case Connected, SessionConnected:
		resetCounter(&s.localFailures)
	case ConnectFailed, TimedOut:
		h.recordFailure(&s.localFailures, cfg.ConsecutiveLocalOriginFailure, cfg.EnforceLocalOrigin)
	}
}

// reset does not write where nothing is to be written: all requests to a host come by here.
func resetCounter(n *atomic.Uint32) {
	if n.Load() != 0 {
		n.Store(0)
	}
}

// strike counts a failure, and ejects the host when there have been enough in a row.
func (h *Host) recordFailure(n *atomic.Uint32, limit, enforce uint32) {
	if limit == 0 || n.Add(1) != limit {
		return
	}
	n.Store(0)
	if rand.Uint32N(100) < enforce {
		h.cluster.eject(h)
	}
}

// Ejected tells whether outlier detection keeps the host from being picked.
func (h *Host) Ejected() bool { return h.outlier.ejected.Load() }

func (c *Cluster) eject(h *Host) {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.snapshot.Load()
	if c.isMemberLocked(v, h) && c.ejectLocked(v, h, len(c.membersLocked(v))) {
		c.onEjectedLocked(v)
		c.scheduleOutlierCheckLocked(v.cfg.Outlier)
	}
}

// isMemberLocked reports whether h still belongs to the cluster.
func (c *Cluster) isMemberLocked(v *clusterSnapshot, h *Host) bool {
	if v.dnsCache != nil {
		return v.dnsCache.contains(h)
	}
	return c.hosts[h.Key] == h
}

// membersLocked returns the hosts that outlier detection applies to. The names
// of a DYNAMIC_DNS cluster come and go without a new view, so for such a cluster
// it also recounts the ejected hosts.
func (c *Cluster) membersLocked(v *clusterSnapshot) []*Host {
	if v.dnsCache == nil {
		return v.hosts
	}
	hosts := v.dnsCache.hosts()
	c.ejectedCount = 0
	for _, h := range hosts {
		if h.Ejected() {
			c.ejectedCount++
		}
	}
	return hosts
}

// ejectLocked ejects h unless that would exceed max_ejection_percent of the
// given number of members. The caller must update the levels.
func (c *Cluster) ejectLocked(v *clusterSnapshot, h *Host, members int) bool {
	cfg := v.cfg.Outlier
	if cfg == nil || v.originalDstHosts != nil || h.Ejected() {
		return false
	}
	if (c.ejectedCount+1)*100 > int(min(cfg.MaxEjectionPercent, 100))*members {
		c.Stats.EjectionsOverflow.Add(1)
		return false
	}
	s := &h.outlier
	longest := max(cfg.MaxEjectionTime, cfg.BaseEjectionTime)
	if cfg.BaseEjectionTime*time.Duration(s.ejectionMultiplier) < longest {
		s.ejectionMultiplier++
	}
	s.ejectedUntil = time.Now().Add(min(cfg.BaseEjectionTime*time.Duration(s.ejectionMultiplier), longest))
	s.ejected.Store(true)
	c.ejectedCount++
	c.Stats.Ejections.Add(1)
	return true
}

// reviewLocked sees to it that a review comes.
func (c *Cluster) scheduleOutlierCheckLocked(cfg *compiled.OutlierDetection) {
	if !c.outlierCheckPending.Swap(true) {
		time.AfterFunc(outlierInterval(cfg), c.checkOutliers)
	}
}

// interval is how often ejections are looked at; Envoy's default is 10 s, which config has filled in.
func outlierInterval(cfg *compiled.OutlierDetection) time.Duration {
	return max(cfg.Interval, time.Millisecond)
}

// pardon brings the host back, with a clean record.
func (s *outlierState) uneject() {
	s.ejected.Store(false)
	resetCounter(&s.serverErrors)
	resetCounter(&s.gatewayErrors)
	resetCounter(&s.localFailures)
}

// review brings hosts back whose time is over, and ejects those that have failed too often. It runs once per interval, as long as somebody is
// ejected or has been of late, or had requests whose failures are counted.
func (c *Cluster) checkOutliers() {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.snapshot.Load()
	cfg := v.cfg.Outlier
	if cfg == nil { // a push has pardoned all, or the cluster is closed
		c.outlierCheckPending.Store(false)
		return
	}
	now, changed, reschedule := time.Now(), false, false
	hosts := c.membersLocked(v)
	for _, h := range hosts {
		switch s := &h.outlier; {
		case h.Ejected() && !now.Before(s.ejectedUntil):
			s.uneject()
			c.ejectedCount--
			changed = true
		case !h.Ejected() && s.ejectionMultiplier > 0:
			s.ejectionMultiplier--
		}
	}
	if cfg.FailurePercentage != nil {
		reschedule = c.ejectByPercentage(v, hosts, &changed)
	}
	for _, h := range hosts {
		reschedule = reschedule || h.Ejected() || h.outlier.ejectionMultiplier > 0
	}
	if changed {
		c.rebuildLevelsLocked()
	}
	if c.outlierCheckPending.Store(reschedule); reschedule {
		time.AfterFunc(outlierInterval(cfg), c.checkOutliers)
	}
}

// tally counts outcomes of an interval.
type outcomeCounts struct{ total, failed atomic.Uint32 }

func (t *outcomeCounts) add(failed bool) {
	t.total.Add(1)
	if failed {
		t.failed.Add(1)
	}
}

// count notes an outcome for the failure percentage: answers, and with split_external_local_origin_errors attempts to connect apart from them.
func (h *Host) countOutcome(o Outcome) {
	if h.cluster.snapshot.Load().originalDstHosts != nil {
		return // a client that asks for one host can be sent to no other
	}
	s := &h.outlier
	switch o {
	case Succeeded:
		s.responses.add(false)
	case ServerError, GatewayError:
		s.responses.add(true)
	case Connected, SessionConnected:
		s.connectAttempts.add(false)
	case ConnectFailed, TimedOut:
		s.connectAttempts.add(true)
	}
	if c := h.cluster; !c.outlierCheckPending.Load() {
		c.mu.Lock()
		if cfg := c.Config().Outlier; cfg != nil && c.isMemberLocked(c.snapshot.Load(), h) {
			c.scheduleOutlierCheckLocked(cfg)
		}
		c.mu.Unlock()
	}
}

// ejectByPercentage looks back at an interval, and tells whether there were any requests in it. changed is set when a host is ejected.
func (c *Cluster) ejectByPercentage(v *clusterSnapshot, hosts []*Host, changed *bool) (busy bool) {
	cfg := v.cfg.Outlier.FailurePercentage
	responses, attempts := func(o *outlierState) *outcomeCounts { return &o.responses },
		func(o *outlierState) *outcomeCounts { return &o.connectAttempts }
	for _, kind := range []struct {
		of      func(*outlierState) *outcomeCounts
		enforce uint32
	}{{responses, cfg.Enforce}, {attempts, cfg.EnforceLocal}} {
		eligibleHosts := uint32(0)
		var failing []*Host
		for _, h := range hosts {
			t := kind.of(&h.outlier)
			n, failed := t.total.Swap(0), t.failed.Swap(0) // the next interval begins
			busy = busy || n > 0
			if n == 0 || n < cfg.MinRequests {
				continue
			}
			if !h.Ejected() {
				eligibleHosts++
			}
			if uint64(failed)*100 >= uint64(cfg.Threshold)*uint64(n) {
				failing = append(failing, h)
			}
		}
		if eligibleHosts == 0 || eligibleHosts < cfg.MinHosts {
			continue
		}
		for _, h := range failing {
			if rand.Uint32N(100) < kind.enforce && c.ejectLocked(v, h, len(hosts)) {
				*changed = true
			}
		}
	}
	return busy
}
