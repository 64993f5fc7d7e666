package cluster

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// Silence says how an endpoint does not answer: its node is dead, and Kubernetes has not noticed yet, or its process hangs. Requests avoid it
// until it answers, as long as the configuration allows that and somebody else can serve them.
//
// Nobody is judged by one slow request. rounds.go has what counts as evidence, and probe.go how such an endpoint is asked whether it is back.
type Liveness int32

// The kinds of silence.
const (
	// Answering: it is not silent, as far as is known.
	Responsive Liveness = iota
	// Unreachable: it takes no connections, or nothing comes on those that there are.
	Unreachable
	// Mute: it takes connections and requests, and answers none.
	Unresponsive
)

func (s Liveness) String() string {
	switch s {
	case Unreachable:
		return "does not accept connections"
	case Unresponsive:
		return "does not respond to requests"
	}
	return "responds"
}

// ErrSilent says that the endpoint was found silent while a connection to it was being made, and that there are others. Nothing has been sent: pick
// again. It is no failure of the endpoint's to report, and no retry.
var ErrHostUnreachable = errors.New("endpoint is unresponsive and other endpoints are available")

// MaxMoves is how many times a request should pick again after [ErrSilent]. With half of the endpoints silent, one in a thousand meets so many.
const MaxRepicks = 10

// silence is what a host's silence is made of.
type livenessState struct {
	state   atomic.Int32
	avoided atomic.Bool // no requests go there; Cluster.mu guards its changes

	dials            dialTracker
	connectSucceeded atomic.Bool     // a connection has been made since the last round
	observation      hostObservation // by the rounds
	probe            hostProbe       // of the rounds, save for its atomic parts
}

// Silence tells whether the host answers.
func (h *Host) Liveness() Liveness { return Liveness(h.liveness.state.Load()) }

// Avoided tells whether the host gets no requests because it is silent.
func (h *Host) Avoided() bool { return h.liveness.avoided.Load() }

// Heard notes that an answer, or a reset, has come from the host.
func (h *Host) MarkAlive() { h.requestsAtLastResponse.Store(h.Stats.RequestsTotal.Load()) }

// moved tells whether a connection to the host is not worth waiting for.
func (h *Host) shouldSkipDial() bool { return h.Avoided() && h.Liveness() == Unreachable }

// change is what a round has found out about a host.
type livenessChange struct {
	*Host
	newState Liveness
}

// settle makes changes, all at once: a zone that fails may take a thousand hosts with it.
func (c *Cluster) applyLivenessChanges(changes []livenessChange) {
	if len(changes) == 0 {
		return
	}
	recovered := false
	c.mu.Lock()
	for _, h := range changes {
		was := h.Liveness()
		h.liveness.state.Store(int32(h.newState))
		if h.newState == Responsive {
			h.MarkAlive() // what was sent before is no evidence any more
			recovered = true
		} else {
			h.liveness.probe.start(h.Host, was)
		}
	}
	c.rebuildLevelsLocked()
	hosts := c.snapshot.Load().hosts
	c.mu.Unlock()
	for _, h := range changes {
		if h.newState == Unreachable {
			h.closeIdleConns() // what is sent on connections to a dead node gets no answer even when there is a new one in its place
		}
		c.manager.livenessLog.logChange(h.Host, h.newState)
	}
	if !recovered {
		return
	}
	for _, h := range hosts {
		if h.Liveness() == Unreachable {
			h.liveness.probe.resetBackoff()
		}
	}
}

// avoid decides which of the silent hosts get no requests. All of them, but the configuration has the last word: of max_ejection_percent, if it is
// set, they take what ejected ones leave. When nobody else is left they are used like any others, because a guess refuses no one.
func markAvoidedHosts(hosts []*Host, ejected int, o *compiled.OutlierDetection) {
	allowed, hasResponsiveHost := len(hosts), false
	if o != nil && o.LimitsUnresponsive {
		allowed = int(min(o.MaxEjectionPercent, 100))*len(hosts)/100 - ejected
	}
	for _, h := range hosts {
		hasResponsiveHost = hasResponsiveHost || h.isAvailable() && h.Liveness() == Responsive
	}
	for _, h := range hosts {
		avoid := h.Liveness() != Responsive && hasResponsiveHost && allowed > 0 && h.isAvailable()
		if avoid {
			allowed--
		}
		if h.Avoided() != avoid {
			h.liveness.avoided.Store(avoid)
		}
	}
}

// connecting is the connections to a host that are being made. Its lock is a leaf.
type dialTracker struct {
	mu       sync.Mutex
	attempts []*dialAttempt
	timedOut bool // one has come to nothing since the last round, because nobody answered
}

// connect is one of them.
type dialAttempt struct {
	cancel      func()
	ticks       int // that it has seen
	redialed    bool
	cancelCause error // why we have given it up: ErrSilent or errStuck; nil: we have not
}

// errStuck: it was to be a tunnel on a connection on which nothing comes any more; another one may do.
var errTunnelStalled = errors.New("tunnel connection is stalled")

func (l *dialTracker) begin(cancel func(), redialed bool) *dialAttempt {
	c := &dialAttempt{cancel: cancel, redialed: redialed}
	l.mu.Lock()
	l.attempts = append(l.attempts, c)
	l.mu.Unlock()
	return c
}

// end takes it out. lost: nobody has answered.
func (l *dialTracker) end(c *dialAttempt, timedOut bool) (canceled error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.attempts = slices.DeleteFunc(l.attempts, func(e *dialAttempt) bool { return e == c })
	l.timedOut = l.timedOut || timedOut && c.cancelCause == nil
	return c.cancelCause
}

// round tells whether somebody has waited for a connection for as many rounds as patience, or in vain.
func (l *dialTracker) tick(graceTicks int) (unreachable bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	unreachable, l.timedOut = l.timedOut, false
	for _, c := range l.attempts {
		c.ticks++
		unreachable = unreachable || c.ticks > graceTicks
	}
	return unreachable
}

// giveUp ends the attempts of those who wait. Each of them is made anew once at most.
func (l *dialTracker) cancelAll(cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.attempts {
		if c.cancelCause == nil && (!errors.Is(cause, errTunnelStalled) || !c.redialed) {
			c.cancelCause = cause
			c.cancel()
		}
	}
}

// remarks are the log's lines about silent hosts: the first of each minute, and how many more there were.
type livenessLog struct {
	manager *Manager

	mu          sync.Mutex
	windowStart time.Time
	lineCount   int // those that were left out, too
}

const maxLivenessLogLines = 20

func (r *livenessLog) logChange(h *Host, s Liveness) {
	r.mu.Lock()
	now := time.Now()
	suppressed := 0
	if now.Sub(r.windowStart) > time.Minute {
		suppressed, r.windowStart, r.lineCount = max(r.lineCount-maxLivenessLogLines, 0), now, 0
	}
	r.lineCount++
	shouldLog := r.lineCount <= maxLivenessLogLines
	r.mu.Unlock()
	if !shouldLog {
		return
	}
	args := []any{"endpoint", h.DisplayName(), "cluster", h.cluster.Name}
	if suppressed > 0 {
		args = append(args, "further_lines_left_out", suppressed)
	}
	switch {
	case s == Responsive:
		r.manager.opts.Logger.Info("endpoint is responding again", args...)
	case h.Avoided():
		r.manager.opts.Logger.Warn("endpoint is unresponsive; sending requests to other endpoints until it recovers",
			append(args, "because_it", s.String())...)
	default:
		r.manager.opts.Logger.Warn("endpoint is unresponsive but still receives requests: no other endpoint is "+
			"available, or the configuration requires it", append(args, "because_it", s.String())...)
	}
}
