package cluster

import (
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// An OutlierDetectionResult is the result of a request, or of connecting a TCP
// session, as seen by outlier detection.
type OutlierDetectionResult uint8

// These are the values of [OutlierDetectionResult]. OutcomeSucceeded,
// OutcomeServerError and OutcomeGatewayError describe a response from the
// endpoint. The others describe connection events that the proxy observed,
// which Envoy calls local origin events.
const (
	// OutcomeSucceeded is a response with a status other than 5xx.
	OutcomeSucceeded OutlierDetectionResult = iota
	// OutcomeServerError is a response with a 5xx status that is not an
	// OutcomeGatewayError.
	OutcomeServerError
	// OutcomeGatewayError is a response with the status 502, 503 or 504.
	OutcomeGatewayError
	// OutcomeConnected means that a connection for an HTTP request was
	// established and the response is pending.
	OutcomeConnected
	// OutcomeTCPSessionConnected means that a connection for a TCP session was
	// established. No further outcome follows.
	OutcomeTCPSessionConnected
	// OutcomeConnectFailed means that no connection was established, or that it
	// was reset before the response.
	OutcomeConnectFailed
	// OutcomeTimedOut means that no response arrived in time.
	OutcomeTimedOut
)

// OutcomeForStatus returns the outcome of a response with the given HTTP
// status.
func OutcomeForStatus(status int) OutlierDetectionResult {
	switch {
	case status == 502, status == 503, status == 504:
		return OutcomeGatewayError
	case status >= 500 && status < 600:
		return OutcomeServerError
	}
	return OutcomeSucceeded
}

// ReportResponse reports a response with the given status to the liveness check
// and to outlier detection. If the configuration lists error statuses, only
// those count as errors.
func (h *Host) ReportResponse(status int) {
	h.MarkResponsive()
	cfg := h.cluster.Config().Outlier
	if cfg == nil {
		return
	}
	switch {
	case cfg.ErrorStatuses == nil:
		h.ReportOutcome(OutcomeForStatus(status))
	case slices.Contains(cfg.ErrorStatuses, status):
		h.ReportOutcome(OutcomeServerError)
	default:
		h.ReportOutcome(OutcomeSucceeded)
	}
}

// outlierState holds a host's outlier detection state. It lasts as long as the
// host and survives pushes.
type outlierState struct {
	// Consecutive failures by kind.
	consecutiveServerErrors, consecutiveGatewayErrors, consecutiveLocalFailures atomic.Uint32
	ejected                                                                     atomic.Bool
	// Per interval, for the failure percentage.
	responseCounts, connectAttempts outlierDetectionCounters

	// The remaining fields are guarded by Cluster.mu.
	ejectionMultiplier int
	ejectedUntil       time.Time
}

// ReportOutcome reports the outcome of a request to outlier detection. It is
// cheap for successful requests and may be called from any goroutine.
//
// The rules match Envoy's:
//   - Consecutive failures of one kind eject the host, with the enforcement
//     probability configured for that kind.
//   - An ejection lasts base_ejection_time multiplied by the number of
//     ejections so far, up to max_ejection_time. Each interval without an
//     ejection reduces that number by one.
//   - Without split_external_local_origin_errors, a connection failure counts
//     as a 503 and a timeout as a 504.
//   - At most max_ejection_percent of the cluster's hosts are ejected at the
//     same time.
//   - If a failure percentage is configured, failures are also counted per
//     interval, whether or not they are consecutive.
//
// ORIGINAL_DST clusters never eject hosts, because a request for one address
// cannot be sent to another.
func (h *Host) ReportOutcome(o OutlierDetectionResult) {
	cfg := h.cluster.Config().Outlier
	if cfg == nil {
		return
	}
	if !cfg.SplitLocalOrigin {
		switch o {
		case OutcomeConnected:
			return // the response will be reported later
		case OutcomeTCPSessionConnected:
			o = OutcomeSucceeded
		case OutcomeConnectFailed, OutcomeTimedOut:
			o = OutcomeGatewayError
		}
	}
	s := &h.outlierState
	if cfg.FailurePercentage != nil {
		h.recordFailurePercentageSample(o)
	}
	switch o {
	case OutcomeSucceeded:
		resetCounter(&s.consecutiveServerErrors)
		resetCounter(&s.consecutiveGatewayErrors)
	case OutcomeServerError:
		resetCounter(&s.consecutiveGatewayErrors)
		h.countFailure(&s.consecutiveServerErrors, cfg.Consecutive5xx, cfg.EnforceConsecutive5xx)
	case OutcomeGatewayError:
		h.countFailure(&s.consecutiveGatewayErrors, cfg.ConsecutiveGatewayFailure, cfg.EnforceGatewayFailure)
		h.countFailure(&s.consecutiveServerErrors, cfg.Consecutive5xx, cfg.EnforceConsecutive5xx)
	case OutcomeConnected, OutcomeTCPSessionConnected:
		resetCounter(&s.consecutiveLocalFailures)
	case OutcomeConnectFailed, OutcomeTimedOut:
		h.countFailure(&s.consecutiveLocalFailures, cfg.ConsecutiveLocalOriginFailure, cfg.EnforceLocalOrigin)
	}
}

// resetCounter sets n to zero. It skips the write if n is already zero, because
// every request to a host calls it.
func resetCounter(n *atomic.Uint32) {
	if n.Load() != 0 {
		n.Store(0)
	}
}

// countFailure increments the consecutive failure counter n. When n reaches
// limit, it ejects the host with the probability enforcePercent. A limit of 0
// disables the check.
func (h *Host) countFailure(n *atomic.Uint32, limit, enforcePercent uint32) {
	if limit == 0 || n.Add(1) != limit {
		return
	}
	n.Store(0)
	if rand.Uint32N(100) < enforcePercent {
		h.cluster.eject(h)
	}
}

// Ejected reports whether outlier detection has ejected the host.
func (h *Host) Ejected() bool { return h.outlierState.ejected.Load() }

func (c *Cluster) eject(h *Host) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.snapshot.Load()
	if c.containsHostLocked(s, h) && c.ejectLocked(s, h, len(c.outlierDetectionHostsLocked(s))) {
		c.onEjectedLocked(s)
		c.scheduleOutlierCheckLocked(s.cfg.Outlier)
	}
}

// containsHostLocked reports whether h still belongs to the cluster.
func (c *Cluster) containsHostLocked(s *snapshot, h *Host) bool {
	if s.dnsCache != nil {
		return s.dnsCache.containsHost(h)
	}
	return c.hosts[h.EndpointKey] == h
}

// outlierDetectionHostsLocked returns the hosts that outlier detection applies
// to. For a DYNAMIC_DNS cluster, it also updates the count of ejected hosts,
// because such a cluster gains and loses hosts without a configuration update.
func (c *Cluster) outlierDetectionHostsLocked(s *snapshot) []*Host {
	if s.dnsCache == nil {
		return s.hosts
	}
	hosts := s.dnsCache.hosts()
	c.ejectedHostCount = 0
	for _, h := range hosts {
		if h.Ejected() {
			c.ejectedHostCount++
		}
	}
	return hosts
}

// ejectLocked ejects the host h from load balancing, and reports whether it
// did. It does not eject h if that would exceed max_ejection_percent of
// hostCount, the number of hosts in the cluster. The caller must update the
// priority levels.
func (c *Cluster) ejectLocked(v *snapshot, h *Host, hostCount int) bool {
	cfg := v.cfg.Outlier
	if cfg == nil || v.originalDstHosts != nil || h.Ejected() {
		return false
	}
	if (c.ejectedHostCount+1)*100 > int(min(cfg.MaxEjectionPercent, 100))*hostCount {
		c.Stats.EjectionsOverflow.Add(1)
		return false
	}
	s := &h.outlierState
	longest := max(cfg.MaxEjectionTime, cfg.BaseEjectionTime)
	if cfg.BaseEjectionTime*time.Duration(s.ejectionMultiplier) < longest {
		s.ejectionMultiplier++
	}
	s.ejectedUntil = time.Now().Add(min(cfg.BaseEjectionTime*time.Duration(s.ejectionMultiplier), longest))
	s.ejected.Store(true)
	c.ejectedHostCount++
	c.Stats.Ejections.Add(1)
	return true
}

// scheduleOutlierCheckLocked schedules checkOutliers unless it is already
// scheduled. The caller must hold c.mu.
func (c *Cluster) scheduleOutlierCheckLocked(cfg *compiled.OutlierDetection) {
	if !c.outlierCheckPending.Swap(true) {
		time.AfterFunc(outlierInterval(cfg), c.checkOutliers)
	}
}

// outlierInterval returns the time between outlier checks. Package config has
// already filled in Envoy's default of 10 s.
func outlierInterval(cfg *compiled.OutlierDetection) time.Duration {
	return max(cfg.Interval, time.Millisecond)
}

// uneject returns the host to service and clears its consecutive failure
// counters.
func (s *outlierState) uneject() {
	s.ejected.Store(false)
	resetCounter(&s.consecutiveServerErrors)
	resetCounter(&s.consecutiveGatewayErrors)
	resetCounter(&s.consecutiveLocalFailures)
}

// checkOutliers performs the periodic part of outlier detection. It ends the
// ejections that have expired, and ejects hosts whose failure percentage is too
// high. It schedules itself again for the next interval if any host is ejected,
// was ejected recently, or had requests counted for the failure percentage.
func (c *Cluster) checkOutliers() {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.snapshot.Load()
	cfg := v.cfg.Outlier
	if cfg == nil { // detection was removed, or c is closed
		c.outlierCheckPending.Store(false)
		return
	}
	now := time.Now()
	changed := false
	reschedule := false
	hosts := c.outlierDetectionHostsLocked(v)
	for _, h := range hosts {
		s := &h.outlierState
		switch {
		case h.Ejected() && !now.Before(s.ejectedUntil):
			s.uneject()
			c.ejectedHostCount--
			changed = true
		case !h.Ejected() && s.ejectionMultiplier > 0:
			s.ejectionMultiplier--
		}
	}
	if cfg.FailurePercentage != nil {
		reschedule = c.ejectByFailurePercentage(v, hosts, &changed)
	}
	for _, h := range hosts {
		reschedule = reschedule || h.Ejected() || h.outlierState.ejectionMultiplier > 0
	}
	if changed {
		c.rebuildLevelsLocked()
	}
	c.outlierCheckPending.Store(reschedule)
	if reschedule {
		time.AfterFunc(outlierInterval(cfg), c.checkOutliers)
	}
}

// outlierDetectionCounters counts a host's outcomes during one outlier
// detection interval.
type outlierDetectionCounters struct{ total, failed atomic.Uint32 }

func (c *outlierDetectionCounters) add(failed bool) {
	c.total.Add(1)
	if failed {
		c.failed.Add(1)
	}
}

// recordFailurePercentageSample adds the outcome o to the host's counters from
// which outlier detection computes its failure percentage. With
// split_external_local_origin_errors, connection attempts are counted
// separately from responses.
func (h *Host) recordFailurePercentageSample(o OutlierDetectionResult) {
	if h.cluster.snapshot.Load().originalDstHosts != nil {
		return // ORIGINAL_DST hosts are never ejected
	}
	s := &h.outlierState
	switch o {
	case OutcomeSucceeded:
		s.responseCounts.add(false)
	case OutcomeServerError, OutcomeGatewayError:
		s.responseCounts.add(true)
	case OutcomeConnected, OutcomeTCPSessionConnected:
		s.connectAttempts.add(false)
	case OutcomeConnectFailed, OutcomeTimedOut:
		s.connectAttempts.add(true)
	}
	if c := h.cluster; !c.outlierCheckPending.Load() {
		c.mu.Lock()
		if cfg := c.Config().Outlier; cfg != nil && c.containsHostLocked(c.snapshot.Load(), h) {
			c.scheduleOutlierCheckLocked(cfg)
		}
		c.mu.Unlock()
	}
}

// ejectByFailurePercentage ejects each host whose percentage of failed requests
// reached the threshold in the past outlier detection interval. It sets
// *changed to true if it ejects a host. The result busy is true if any host had
// requests in the interval.
func (c *Cluster) ejectByFailurePercentage(s *snapshot, hosts []*Host, changed *bool) (busy bool) {
	cfg := s.cfg.Outlier.FailurePercentage
	responses := func(o *outlierState) *outlierDetectionCounters { return &o.responseCounts }
	attempts := func(o *outlierState) *outlierDetectionCounters { return &o.connectAttempts }
	for _, kind := range []struct {
		of             func(*outlierState) *outlierDetectionCounters
		enforcePercent uint32
	}{{responses, cfg.Enforce}, {attempts, cfg.EnforceLocal}} {
		eligibleHosts := uint32(0)
		var failing []*Host
		for _, h := range hosts {
			t := kind.of(&h.outlierState)
			n, failed := t.total.Swap(0), t.failed.Swap(0) // start the next interval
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
			if rand.Uint32N(100) < kind.enforcePercent && c.ejectLocked(s, h, len(hosts)) {
				*changed = true
			}
		}
	}
	return busy
}
