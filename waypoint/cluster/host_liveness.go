package cluster

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// HostLiveness is the proxy's view of whether an endpoint is up. An endpoint is
// down if, for example, its process hangs, or its node has died and Kubernetes
// has not noticed yet. The load balancer avoids an endpoint that is down, if
// the configuration allows this and another endpoint is available.
//
// A single slow request never marks an endpoint as down. See liveness.go for
// the rules that do, and probe.go for how recovery is detected.
type HostLiveness int32

// The liveness states of an endpoint.
const (
	// Responsive means that the endpoint is not known to be down.
	Responsive HostLiveness = iota
	// Unreachable means that the endpoint does not accept connections, or that
	// its existing connections are stalled.
	Unreachable
	// Unresponsive means that the endpoint accepts connections and requests,
	// but sends no responses.
	Unresponsive
)

func (l HostLiveness) String() string {
	switch l {
	case Unreachable:
		return "does not accept connections"
	case Unresponsive:
		return "does not respond to requests"
	}
	return "responds"
}

// ErrHostUnreachable means that a connection attempt was abandoned because the
// endpoint is unreachable and other endpoints are available. Nothing was sent,
// and the caller should pick another host. The caller must not report it to
// outlier detection or count it as a retry.
var ErrHostUnreachable = errors.New("endpoint is unresponsive and other endpoints are available")

// MaxHostReselections is the number of times that a request should pick another
// host after [ErrHostUnreachable]. If half of the endpoints are unreachable,
// one request in a thousand reaches this limit.
const MaxHostReselections = 10

// hostLivenessTracker holds the data with which the proxy detects that one host
// has stopped responding, and later that it has recovered.
type hostLivenessTracker struct {
	currentState atomic.Int32
	excluded     atomic.Bool // changed while holding Cluster.mu

	pendingDials            dialTracker
	hadRecentSuccessfulDial atomic.Bool         // a dial succeeded since the last tick
	responseHistory         hostLivenessHistory // used only by the liveness check
	// recoveryProbe is used only by the liveness check, except for its atomic
	// fields.
	recoveryProbe hostRecoveryProbe
}

// Liveness returns the host's current liveness state.
func (h *Host) Liveness() HostLiveness { return HostLiveness(h.liveness.currentState.Load()) }

// IsExcluded reports whether the load balancer skips the host because it is
// unreachable or unresponsive.
func (h *Host) IsExcluded() bool { return h.liveness.excluded.Load() }

// MarkResponsive records that the host sent a response or a reset, which shows
// the liveness check that it is alive.
func (h *Host) MarkResponsive() {
	h.requestsAtResponse.Store(h.Stats.RequestsTotal.Load())
}

// shouldSkipDial reports whether a request should pick another host instead of
// dialing this one. That is the case if the host does not accept connections
// and the load balancer is skipping it.
func (h *Host) shouldSkipDial() bool {
	return h.IsExcluded() && h.Liveness() == Unreachable
}

// A livenessChange records that the periodic check of endpoints has found a
// host to be in a new state: responsive, unresponsive or unreachable.
type livenessChange struct {
	*Host
	newState HostLiveness
}

// updateHostLivenessStates sets the new liveness state of each host in changes.
// It rebuilds the load balancer's priority levels only once, because a zone
// failure can affect a thousand hosts.
func (c *Cluster) updateHostLivenessStates(changes []livenessChange) {
	if len(changes) == 0 {
		return
	}
	recovered := false
	c.mu.Lock()
	for _, h := range changes {
		was := h.Liveness()
		h.liveness.currentState.Store(int32(h.newState))
		if h.newState == Responsive {
			h.MarkResponsive() // earlier requests are no longer evidence
			recovered = true
		} else {
			h.liveness.recoveryProbe.start(h.Host, was)
		}
	}
	c.rebuildLevelsLocked()
	hosts := c.snapshot.Load().hosts
	c.mu.Unlock()
	for _, h := range changes {
		if h.newState == Unreachable {
			// Connections to a dead node stay broken even after a new node has
			// replaced it.
			h.closeIdleConns()
		}
		c.manager.livenessLog.logChange(h.Host, h.newState)
	}
	if !recovered {
		return
	}
	for _, h := range hosts {
		if h.Liveness() == Unreachable {
			h.liveness.recoveryProbe.resetBackoff()
		}
	}
}

// markDownHostsAsExcluded decides which of the unreachable or unresponsive
// hosts the load balancer skips. By default, it skips all of them.
//
// ejected is the number of hosts that outlier detection has ejected. If
// max_ejection_percent is set explicitly, it limits the sum of the skipped and
// the ejected hosts. If no responsive host remains, no host is skipped, because
// a heuristic must not cause requests to be rejected.
func markDownHostsAsExcluded(hosts []*Host, ejected int, o *compiled.OutlierDetection) {
	allowed, hasResponsiveHost := len(hosts), false
	if o != nil && o.LimitsUnresponsive {
		allowed = int(min(o.MaxEjectionPercent, 100))*len(hosts)/100 - ejected
	}
	for _, h := range hosts {
		hasResponsiveHost = hasResponsiveHost || (h.isAvailable() && h.Liveness() == Responsive)
	}
	for _, h := range hosts {
		avoid := h.Liveness() != Responsive && hasResponsiveHost && allowed > 0 && h.isAvailable()
		if avoid {
			allowed--
		}
		if h.IsExcluded() != avoid {
			h.liveness.excluded.Store(avoid)
		}
	}
}

// A dialTracker tracks the connection attempts to a host that are in progress.
// No other lock is acquired while its lock is held.
type dialTracker struct {
	mu           sync.Mutex
	attempts     []*dialAttempt
	dialTimedOut bool // a dial got no response since last tick
}

// A dialAttempt is one connection attempt in a dialTracker.
type dialAttempt struct {
	cancel          func()
	ageInTimerTicks int // liveness ticks since it started
	isRedial        bool
	// cancelCause is ErrHostUnreachable or errTunnelStalled if the liveness
	// check canceled the attempt, and nil otherwise.
	cancelCause error
}

// errTunnelStalled means that a tunnel was being opened on an HBONE connection
// that has stopped responding to PINGs. Another connection may work.
var errTunnelStalled = errors.New("tunnel connection is stalled")

func (t *dialTracker) beginAttempt(cancel func(), redialed bool) *dialAttempt {
	c := &dialAttempt{cancel: cancel, isRedial: redialed}
	t.mu.Lock()
	t.attempts = append(t.attempts, c)
	t.mu.Unlock()
	return c
}

// endAttempt stops tracking the finished connection attempt c. It returns the
// reason why c was canceled, or nil if c was not canceled. The caller sets
// dialTimedOut if the attempt failed without any response from the host.
func (t *dialTracker) endAttempt(c *dialAttempt, timedOut bool) (canceled error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.attempts = slices.DeleteFunc(t.attempts, func(e *dialAttempt) bool { return e == c })
	t.dialTimedOut = t.dialTimedOut || (timedOut && c.cancelCause == nil)
	return c.cancelCause
}

// checkStuck adds one 250 ms tick to the age of each dial in progress, and
// reports whether the host looks unreachable. The host looks unreachable if a
// dial is more than graceTicks old, or if a dial has timed out since the
// previous call.
func (t *dialTracker) checkStuck(graceTicks int) (unreachable bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	unreachable = t.dialTimedOut
	t.dialTimedOut = false
	for _, c := range t.attempts {
		c.ageInTimerTicks++
		unreachable = unreachable || c.ageInTimerTicks > graceTicks
	}
	return unreachable
}

// cancelAll cancels all dials in progress to the host, with the given cause.
// The cause errTunnelStalled makes the caller of a dial try again. With that
// cause, a dial that is itself such a retry is not canceled, so each caller
// retries at most once.
func (t *dialTracker) cancelAll(cause error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.attempts {
		if c.cancelCause == nil && (!errors.Is(cause, errTunnelStalled) || !c.isRedial) {
			c.cancelCause = cause
			c.cancel()
		}
	}
}

// A livenessLog logs changes in the liveness of hosts. It writes at most
// maxLivenessLogLines per minute, and then reports how many lines it
// suppressed.
type livenessLog struct {
	manager *Manager

	mu                   sync.Mutex
	rateLimitWindowStart time.Time
	lineCount            int // includes suppressed lines
}

const maxLivenessLogLines = 20

func (l *livenessLog) logChange(h *Host, s HostLiveness) {
	l.mu.Lock()
	now := time.Now()
	suppressed := 0
	if now.Sub(l.rateLimitWindowStart) > time.Minute {
		suppressed = max(l.lineCount-maxLivenessLogLines, 0)
		l.rateLimitWindowStart = now
		l.lineCount = 0
	}
	l.lineCount++
	shouldLog := l.lineCount <= maxLivenessLogLines
	l.mu.Unlock()
	if !shouldLog {
		return
	}
	args := []any{"endpoint", h.DisplayName(), "cluster", h.cluster.Name}
	if suppressed > 0 {
		args = append(args, "further_lines_left_out", suppressed)
	}
	switch {
	case s == Responsive:
		l.manager.opts.Logger.Info("endpoint is responding again", args...)
	case h.IsExcluded():
		l.manager.opts.Logger.Warn("endpoint is unresponsive; sending requests to other endpoints until it recovers",
			append(args, "because_it", s.String())...)
	default:
		l.manager.opts.Logger.Warn("endpoint is unresponsive but still receives requests: no other endpoint is available, or the configuration requires it",
			append(args, "because_it", s.String())...)
	}
}
