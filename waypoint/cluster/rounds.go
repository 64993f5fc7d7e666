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
	roundEvery = 250 * time.Millisecond
	second     = int(time.Second / roundEvery)
	minute     = 60 * second

	// chance is that of a host that answers to be taken for a silent one, in each round, as its natural logarithm.
	chance = -14
	// longestEnough is how long a host may say nothing at most before it is taken for mute, when it has been wrongly before.
	longestEnough = 5 * second
	// fewest is how many requests have to be without an answer in any case.
	fewest = 3
)

// rounds are those of all clusters that have something to do.
type rounds struct {
	mu       sync.Mutex
	clusters []*Cluster
	running  bool // a round is due, or under way
}

// watch makes the rounds come by the cluster, as long as it is busy.
func (c *Cluster) watch() {
	if c.watched.Load() { // as for nearly all requests
		return
	}
	r := &c.m.rounds
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.watched.Swap(true) {
		return
	}
	r.clusters = append(r.clusters, c)
	if !r.running {
		r.running = true
		time.AfterFunc(roundEvery, c.m.round)
	}
}

func (m *Manager) round() {
	if m.ctx.Err() != nil { // closed: no other round follows
		return
	}
	r := &m.rounds
	r.mu.Lock()
	all := r.clusters
	r.clusters = nil
	r.mu.Unlock()

	m.tunnels.listen()
	busy := all[:0]
	for _, c := range all {
		if c.round() {
			busy = append(busy, c)
			continue
		}
		c.watched.Store(false)
		if c.busy() { // since it was looked at; who began later has seen that nobody watches
			c.watch()
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.clusters = append(busy, r.clusters...)
	if r.running = len(r.clusters) > 0; r.running {
		time.AfterFunc(roundEvery, m.round)
	}
}

// busy tells whether somebody waits for a host of the cluster.
func (c *Cluster) busy() bool { return c.Stats.RequestsActive.Load() > 0 || c.connects.Load() > 0 }

// flow is how many requests have begun, and how many have been answered.
type flow struct{ begun, answered uint64 }

func (f flow) since(g flow) flow { return flow{f.begun - g.begun, f.answered - g.answered} }

// observed is what the rounds so far have seen of a host: the next one compares the host's counters with it.
type observed struct {
	flow                      // at the last round
	active int64              // requests in flight at the last round
	before [second + 1]uint64 // how many requests had begun at each of the last rounds, the latest first
	known  bool               // there was a round before
	heard  uint64             // Host.heard at the last round
	news   bool               // the host has answered since the round before that
	since  int                // rounds since it answered last
	enough int                // how many such rounds it takes until the host counts as mute; 0: as many as a second has
	from   struct {           // the counters one round before the host answered last
		own, all  flow
		elsewhere int64 // requests in flight at other hosts
	}
	dead  bool // the connections that its tunnels use do not answer PINGs
	quiet int  // rounds in which requests waited and none was answered
	ask   int  // when quiet has grown to this, a PING is sent, or its answer is looked for
	asked bool // the PING has been sent
}

// round looks at all hosts, and tells whether to come again.
func (c *Cluster) round() (again bool) {
	v := c.view.Load()
	again = c.busy()
	if v.original != nil || v.names != nil { // clients choose, and can be sent to nobody else
		return again
	}
	was, active := c.heard, int64(0)
	for _, h := range v.hosts {
		e := &h.silence.seen
		heard := h.heard.Load()
		now := flow{answered: h.Stats.RequestsSuccess.Load() + h.Stats.RequestsError.Load()}
		now.begun = h.Stats.RequestsTotal.Load() // after the answers, so that there are no more of these
		e.since++
		if e.news = heard != e.heard || !e.known; e.news {
			e.known, e.heard, e.since, e.from.own, e.from.all, e.from.elsewhere = true, heard, 0, e.flow, was.flow, was.active-e.active
		}
		more := now.since(e.flow)
		c.heard.begun += more.begun
		c.heard.answered += more.answered
		e.flow, e.active = now, h.Active()
		active += e.active
		copy(e.before[1:], e.before[:])
		e.before[0] = now.begun
	}
	c.heard.active = active
	if c.heard.rounds++; c.heard.rounds%minute == 0 {
		c.forget(v)
	}
	var changes []change
	for _, h := range v.hosts {
		if to := c.judge(h, v); to != h.Silence() {
			changes = append(changes, change{h, to})
		}
	}
	c.settle(changes)
	for _, h := range v.hosts {
		switch s := &h.silence; {
		case h.moved():
			s.connecting.giveUp(ErrSilent)
		case s.seen.dead:
			s.connecting.giveUp(errStuck)
		}
		again = again || h.Silence() != Answering
	}
	return again
}

// forget takes back some of the patience that slow answers and connections have taught, once a minute.
func (c *Cluster) forget(v *view) {
	if n := c.patience.Load(); n > 0 {
		c.patience.Store(n / 2)
	}
	for _, h := range v.hosts {
		h.silence.seen.enough /= 2
	}
}

// judge says what a host is now.
func (c *Cluster) judge(h *Host, v *view) Silence {
	s := &h.silence
	patience := max(int(c.patience.Load()), second)
	s.seen.dead = c.ask(h)
	unreachable := s.connecting.round(patience) || s.seen.dead
	connects := s.connects.Swap(false)
	switch was := h.Silence(); {
	case was == Unreachable && connects:
		return s.probe.back
	case was == Unreachable && s.seen.news && s.probe.full.Load(): // there is no room for a connection that would tell
		return Answering
	case was == Unreachable:
		s.probe.round(h)
		return was
	case unreachable:
		return Unreachable
	case was == Mute && s.seen.news:
		s.seen.enough = min(max(2*s.seen.enough, 2*second), longestEnough) // it may be one that is always so slow
		return Answering
	case was == Mute:
		s.probe.round(h)
		return was
	case len(v.hosts) > 1 && v.cfg.LB.Policy != compiled.RingHash && v.cfg.LB.Policy != compiled.Maglev && c.mute(h):
		return Mute
	}
	return Answering
}

// mute tells whether it is no chance that none of the requests since the host was last heard has been answered.
func (c *Cluster) mute(h *Host) bool {
	e := &h.silence.seen
	old := e.before[second] // who came later has not waited for a second
	if old < e.heard+fewest || e.since < e.enough {
		return false
	}
	all, own := c.heard.since(e.from.all), e.flow.since(e.from.own)
	others := float64(all.begun - own.begun + uint64(max(e.from.elsewhere, 0)))
	waiting := max(others-float64(all.answered-own.answered), 0)
	return float64(old-e.heard)*math.Log((waiting+1)/(others+1)) < chance
}

// ask sends a PING on the connections that the host's tunnels are on when a request waits, and tells whether none of them answers. The pauses grow to
// a minute: sessions and streams may well say nothing for hours.
func (c *Cluster) ask(h *Host) (silent bool) {
	e := &h.silence.seen
	if e.before[1] <= e.heard { // who has left meanwhile has waited, too: a rate limit service may have 20 ms
		e.quiet, e.ask, e.asked = 0, 0, false
		return false
	}
	hops := h.Endpoint().Hops
	if e.quiet++; e.quiet <= e.ask || len(hops) == 0 || hops[len(hops)-1].Connect == nil {
		return false
	}
	if e.asked = !e.asked; e.asked {
		e.ask = e.quiet + second
		return c.m.tunnels.ask(hopsKey(hops[:len(hops)-1]))
	}
	e.ask = e.quiet + min(max(2*e.quiet, 5*second), minute)
	return c.m.tunnels.silent(hopsKey(hops[:len(hops)-1]))
}
