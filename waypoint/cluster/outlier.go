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
	Answered Outcome = iota
	// ServerError: 500 or above, save the next.
	ServerError
	// GatewayError: 502, 503 or 504.
	GatewayError
	// Connected: there is a connection, and an answer is waited for (HTTP).
	Connected
	// ConnectedFinal: there is a connection, and no more will be known (TCP).
	ConnectedFinal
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
	return Answered
}

// ReportAnswer is [Host.Report] of an answer. Where the configuration lists the statuses that are errors, no others are.
func (h *Host) ReportAnswer(status int) {
	h.Heard()
	cfg := h.cluster.Config().Outlier
	switch {
	case cfg == nil:
	case cfg.Errors == nil:
		h.Report(OutcomeOf(status))
	case slices.Contains(cfg.Errors, status):
		h.Report(ServerError)
	default:
		h.Report(Answered)
	}
}

// outlier is what outlier detection knows of a host. It lives as long as the host, across pushes.
type outlier struct {
	// Consecutive failures by kind.
	serverErrors, gatewayErrors, localFailures atomic.Uint32
	ejected                                    atomic.Bool
	answers, attempts                          tally // of this interval; see program.FailurePercentage

	// Under Cluster.mu:
	times int // by which the base ejection time is multiplied
	until time.Time
}

// Report tells outlier detection what became of a request. It is cheap where all goes well, and may be called from any goroutine.
//
// As in Envoy: consecutive failures of a kind eject the host, with the probability that is configured for the kind, for
// base_ejection_time × the number of times that it has happened, max_ejection_time at most; an interval without an ejection takes
// one off that number. Without split_external_local_origin_errors a failure to connect counts as an answer 503, and a timeout
// as 504. At most max_ejection_percent of the cluster are ejected at the same time. ORIGINAL_DST clusters eject nobody: a client that
// asks for an address can be sent to no other. With a failure percentage, failures are also counted by interval, whatever comes between them.
func (h *Host) Report(o Outcome) {
	cfg := h.cluster.Config().Outlier
	if cfg == nil {
		return
	}
	if !cfg.SplitLocalOrigin {
		switch o {
		case Connected:
			return // the answer will count
		case ConnectedFinal:
			o = Answered
		case ConnectFailed, TimedOut:
			o = GatewayError
		}
	}
	s := &h.outlier
	if cfg.FailurePercentage != nil {
		h.count(o)
	}
	switch o {
	case Answered:
		reset(&s.serverErrors)
		reset(&s.gatewayErrors)
	case ServerError:
		reset(&s.gatewayErrors)
		h.strike(&s.serverErrors, cfg.Consecutive5xx, cfg.EnforceConsecutive5xx)
	case GatewayError:
		h.strike(&s.gatewayErrors, cfg.ConsecutiveGatewayFailure, cfg.EnforceGatewayFailure)
		h.strike(&s.serverErrors, cfg.Consecutive5xx, cfg.EnforceConsecutive5xx)
	case Connected, ConnectedFinal:
		reset(&s.localFailures)
	case ConnectFailed, TimedOut:
		h.strike(&s.localFailures, cfg.ConsecutiveLocalOriginFailure, cfg.EnforceLocalOrigin)
	}
}

// reset does not write where nothing is to be written: all requests to a host come by here.
func reset(n *atomic.Uint32) {
	if n.Load() != 0 {
		n.Store(0)
	}
}

// strike counts a failure, and ejects the host when there have been enough in a row.
func (h *Host) strike(n *atomic.Uint32, limit, enforce uint32) {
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
	v := c.view.Load()
	if c.isMemberLocked(v, h) && c.ejectLocked(v, h, len(c.membersLocked(v))) {
		c.ejectedLocked(v)
		c.reviewLocked(v.cfg.Outlier)
	}
}

// isMemberLocked reports whether h still belongs to the cluster.
func (c *Cluster) isMemberLocked(v *view, h *Host) bool {
	if v.names != nil {
		return v.names.contains(h)
	}
	return c.hosts[h.Key] == h
}

// membersLocked returns the hosts that outlier detection applies to. The names
// of a DYNAMIC_DNS cluster come and go without a new view, so for such a cluster
// it also recounts the ejected hosts.
func (c *Cluster) membersLocked(v *view) []*Host {
	if v.names == nil {
		return v.hosts
	}
	hosts := v.names.hosts()
	c.ejected = 0
	for _, h := range hosts {
		if h.Ejected() {
			c.ejected++
		}
	}
	return hosts
}

// ejectLocked ejects h unless that would exceed max_ejection_percent of the
// given number of members. The caller must update the levels.
func (c *Cluster) ejectLocked(v *view, h *Host, members int) bool {
	cfg := v.cfg.Outlier
	if cfg == nil || v.original != nil || h.Ejected() {
		return false
	}
	if (c.ejected+1)*100 > int(min(cfg.MaxEjectionPercent, 100))*members {
		c.Stats.EjectionsOverflow.Add(1)
		return false
	}
	s := &h.outlier
	longest := max(cfg.MaxEjectionTime, cfg.BaseEjectionTime)
	if cfg.BaseEjectionTime*time.Duration(s.times) < longest {
		s.times++
	}
	s.until = time.Now().Add(min(cfg.BaseEjectionTime*time.Duration(s.times), longest))
	s.ejected.Store(true)
	c.ejected++
	c.Stats.Ejections.Add(1)
	return true
}

// reviewLocked sees to it that a review comes.
func (c *Cluster) reviewLocked(cfg *compiled.OutlierDetection) {
	if !c.reviewing.Swap(true) {
		time.AfterFunc(interval(cfg), c.review)
	}
}

// interval is how often ejections are looked at; Envoy's default is 10 s, which config has filled in.
func interval(cfg *compiled.OutlierDetection) time.Duration {
	return max(cfg.Interval, time.Millisecond)
}

// pardon brings the host back, with a clean record.
func (s *outlier) pardon() {
	s.ejected.Store(false)
	reset(&s.serverErrors)
	reset(&s.gatewayErrors)
	reset(&s.localFailures)
}

// review brings hosts back whose time is over, and ejects those that have failed too often. It runs once per interval, as long as somebody is
// ejected or has been of late, or had requests whose failures are counted.
func (c *Cluster) review() {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.view.Load()
	cfg := v.cfg.Outlier
	if cfg == nil { // a push has pardoned all, or the cluster is closed
		c.reviewing.Store(false)
		return
	}
	now, changed, again := time.Now(), false, false
	hosts := c.membersLocked(v)
	for _, h := range hosts {
		switch s := &h.outlier; {
		case h.Ejected() && !now.Before(s.until):
			s.pardon()
			c.ejected--
			changed = true
		case !h.Ejected() && s.times > 0:
			s.times--
		}
	}
	if cfg.FailurePercentage != nil {
		again = c.ejectByPercentage(v, hosts, &changed)
	}
	for _, h := range hosts {
		again = again || h.Ejected() || h.outlier.times > 0
	}
	if changed {
		c.relevelLocked()
	}
	if c.reviewing.Store(again); again {
		time.AfterFunc(interval(cfg), c.review)
	}
}

// tally counts outcomes of an interval.
type tally struct{ all, failed atomic.Uint32 }

func (t *tally) add(failed bool) {
	t.all.Add(1)
	if failed {
		t.failed.Add(1)
	}
}

// count notes an outcome for the failure percentage: answers, and with split_external_local_origin_errors attempts to connect apart from them.
func (h *Host) count(o Outcome) {
	if h.cluster.view.Load().original != nil {
		return // a client that asks for one host can be sent to no other
	}
	s := &h.outlier
	switch o {
	case Answered:
		s.answers.add(false)
	case ServerError, GatewayError:
		s.answers.add(true)
	case Connected, ConnectedFinal:
		s.attempts.add(false)
	case ConnectFailed, TimedOut:
		s.attempts.add(true)
	}
	if c := h.cluster; !c.reviewing.Load() {
		c.mu.Lock()
		if cfg := c.Config().Outlier; cfg != nil && c.isMemberLocked(c.view.Load(), h) {
			c.reviewLocked(cfg)
		}
		c.mu.Unlock()
	}
}

// ejectByPercentage looks back at an interval, and tells whether there were any requests in it. changed is set when a host is ejected.
func (c *Cluster) ejectByPercentage(v *view, hosts []*Host, changed *bool) (busy bool) {
	cfg := v.cfg.Outlier.FailurePercentage
	answers, attempts := func(o *outlier) *tally { return &o.answers }, func(o *outlier) *tally { return &o.attempts }
	for _, kind := range []struct {
		of      func(*outlier) *tally
		enforce uint32
	}{{answers, cfg.Enforce}, {attempts, cfg.EnforceLocal}} {
		enough := uint32(0)
		var failing []*Host
		for _, h := range hosts {
			t := kind.of(&h.outlier)
			n, failed := t.all.Swap(0), t.failed.Swap(0) // the next interval begins
			busy = busy || n > 0
			if n == 0 || n < cfg.MinRequests {
				continue
			}
			if !h.Ejected() {
				enough++
			}
			if uint64(failed)*100 >= uint64(cfg.Threshold)*uint64(n) {
				failing = append(failing, h)
			}
		}
		if enough == 0 || enough < cfg.MinHosts {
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
