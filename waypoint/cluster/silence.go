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
type Silence int32

// The kinds of silence.
const (
	// Answering: it is not silent, as far as is known.
	Answering Silence = iota
	// Unreachable: it takes no connections, or nothing comes on those that there are.
	Unreachable
	// Mute: it takes connections and requests, and answers none.
	Mute
)

func (s Silence) String() string {
	switch s {
	case Unreachable:
		return "does not accept connections"
	case Mute:
		return "does not respond to requests"
	}
	return "responds"
}

// ErrSilent says that the endpoint was found silent while a connection to it was being made, and that there are others. Nothing has been sent: pick
// again. It is no failure of the endpoint's to report, and no retry.
var ErrSilent = errors.New("endpoint is unresponsive and other endpoints are available")

// MaxMoves is how many times a request should pick again after [ErrSilent]. With half of the endpoints silent, one in a thousand meets so many.
const MaxMoves = 10

// silence is what a host's silence is made of.
type silence struct {
	kind    atomic.Int32
	avoided atomic.Bool // no requests go there; Cluster.mu guards its changes

	connecting connecting
	connects   atomic.Bool // a connection has been made since the last round
	seen       observed    // by the rounds
	probe      probe       // of the rounds, save for its atomic parts
}

// Silence tells whether the host answers.
func (h *Host) Silence() Silence { return Silence(h.silence.kind.Load()) }

// Avoided tells whether the host gets no requests because it is silent.
func (h *Host) Avoided() bool { return h.silence.avoided.Load() }

// Heard notes that an answer, or a reset, has come from the host.
func (h *Host) Heard() { h.heard.Store(h.Stats.RequestsTotal.Load()) }

// moved tells whether a connection to the host is not worth waiting for.
func (h *Host) moved() bool { return h.Avoided() && h.Silence() == Unreachable }

// change is what a round has found out about a host.
type change struct {
	*Host
	to Silence
}

// settle makes changes, all at once: a zone that fails may take a thousand hosts with it.
func (c *Cluster) settle(changes []change) {
	if len(changes) == 0 {
		return
	}
	back := false
	c.mu.Lock()
	for _, h := range changes {
		was := h.Silence()
		h.silence.kind.Store(int32(h.to))
		if h.to == Answering {
			h.Heard() // what was sent before is no evidence any more
			back = true
		} else {
			h.silence.probe.begin(h.Host, was)
		}
	}
	c.relevelLocked()
	hosts := c.view.Load().hosts
	c.mu.Unlock()
	for _, h := range changes {
		if h.to == Unreachable {
			h.dropIdle() // what is sent on connections to a dead node gets no answer even when there is a new one in its place
		}
		c.m.remarks.silence(h.Host, h.to)
	}
	if !back {
		return
	}
	for _, h := range hosts {
		if h.Silence() == Unreachable {
			h.silence.probe.hurry()
		}
	}
}

// avoid decides which of the silent hosts get no requests. All of them, but the configuration has the last word: of max_ejection_percent, if it is
// set, they take what ejected ones leave. When nobody else is left they are used like any others, because a guess refuses no one.
func avoid(hosts []*Host, ejected int, o *compiled.OutlierDetection) {
	allowed, others := len(hosts), false
	if o != nil && o.BoundsSilence {
		allowed = int(min(o.MaxEjectionPercent, 100))*len(hosts)/100 - ejected
	}
	for _, h := range hosts {
		others = others || h.available() && h.Silence() == Answering
	}
	for _, h := range hosts {
		yes := h.Silence() != Answering && others && allowed > 0 && h.available()
		if yes {
			allowed--
		}
		if h.Avoided() != yes {
			h.silence.avoided.Store(yes)
		}
	}
}

// connecting is the connections to a host that are being made. Its lock is a leaf.
type connecting struct {
	mu   sync.Mutex
	list []*connect
	lost bool // one has come to nothing since the last round, because nobody answered
}

// connect is one of them.
type connect struct {
	cancel   func()
	rounds   int // that it has seen
	anew     bool
	canceled error // why we have given it up: ErrSilent or errStuck; nil: we have not
}

// errStuck: it was to be a tunnel on a connection on which nothing comes any more; another one may do.
var errStuck = errors.New("tunnel connection is stalled")

func (l *connecting) begin(cancel func(), anew bool) *connect {
	c := &connect{cancel: cancel, anew: anew}
	l.mu.Lock()
	l.list = append(l.list, c)
	l.mu.Unlock()
	return c
}

// end takes it out. lost: nobody has answered.
func (l *connecting) end(c *connect, lost bool) (canceled error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list = slices.DeleteFunc(l.list, func(e *connect) bool { return e == c })
	l.lost = l.lost || lost && c.canceled == nil
	return c.canceled
}

// round tells whether somebody has waited for a connection for as many rounds as patience, or in vain.
func (l *connecting) round(patience int) (silent bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	silent, l.lost = l.lost, false
	for _, c := range l.list {
		c.rounds++
		silent = silent || c.rounds > patience
	}
	return silent
}

// giveUp ends the attempts of those who wait. Each of them is made anew once at most.
func (l *connecting) giveUp(why error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.list {
		if c.canceled == nil && (!errors.Is(why, errStuck) || !c.anew) {
			c.canceled = why
			c.cancel()
		}
	}
}

// remarks are the log's lines about silent hosts: the first of each minute, and how many more there were.
type remarks struct {
	m *Manager

	mu     sync.Mutex
	minute time.Time
	lines  int // those that were left out, too
}

const maxRemarks = 20

func (r *remarks) silence(h *Host, s Silence) {
	r.mu.Lock()
	now := time.Now()
	left := 0
	if now.Sub(r.minute) > time.Minute {
		left, r.minute, r.lines = max(r.lines-maxRemarks, 0), now, 0
	}
	r.lines++
	tell := r.lines <= maxRemarks
	r.mu.Unlock()
	if !tell {
		return
	}
	args := []any{"endpoint", h.Display(), "cluster", h.cluster.Name}
	if left > 0 {
		args = append(args, "further_lines_left_out", left)
	}
	switch {
	case s == Answering:
		r.m.opts.Logger.Info("endpoint is responding again", args...)
	case h.Avoided():
		r.m.opts.Logger.Warn("endpoint is unresponsive; sending requests to other endpoints until it recovers", append(args, "because_it", s.String())...)
	default:
		r.m.opts.Logger.Warn("endpoint is unresponsive but still receives requests: no other endpoint is available, or the configuration requires it", append(args, "because_it", s.String())...)
	}
}
