package exchange

import (
	"io"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/program"
)

// # May this go on under the new configuration?
//
// What a chain has let in is put to the new one again, as it came: the same steps, up to the point where a request would be sent on. Whatever a new
// request would get in place of an endpoint's answer ends it. That is asked
//
//   - of each request that has an endpoint, after each push: [Env.Recheck]. WebSockets and streams of gRPC are among them;
//   - of a request that gets one only now, having waited in a filter, or for another attempt: exchange.admitted. If nothing has changed that is two
//     loads and a comparison;
//   - of the CONNECT that has opened a tunnel, before the next request in it: [Env.Refuses].
//
// A request that is asked about again has no body any more, and a filter may remember it: one that checks a signature, or takes a token once, then refuses whatever
// has changed. So a refusal counts only if the chain that has let the request in does not give the same. If it does, nobody knows, and the request has the time to
// finish that Envoy gives it.

// Admission is a request that a chain has let in: what it takes to ask about it again.
type Admission struct {
	// By is the chain that has let it in last, and Chains finds that by the configuration in force.
	By     *program.Chain
	Chains Chains
	// Conn is the connection that it came on.
	Conn *filter.Conn

	tunnels bool         // it is a CONNECT, of which many share a Conn
	head    message.Head // as it came
	version message.Version
	start   time.Time
}

// standing is what it takes to ask about a request again while it is under way. A plain request only writes to it, so it is no part of the exchange,
// which is short.
type standing struct {
	chains Chains       // finds the chain by the configuration in force; nil: nobody asks again
	came   message.Head // the request's head before anything was done to it
	shared *filter.Conn // what exchange.own is a copy of

	judged  atomic.Pointer[program.Chain] // has let the request go on since exchange.chain did; nil: none
	refusal *filter.Reply                 // why it is withdrawn; guarded by deadlines.mu

	asked *filter.Reply // of an exchange that only asks: takes the answer; see Refuses
}

// admission is that of e. It lives on when e is another request's.
func (e *exchange) admission() *Admission {
	a := &Admission{By: e.chain, Chains: e.chains, Conn: e.x.Conn, head: e.came, version: e.down.Version(), start: e.start}
	a.head.Fields = e.came.Fields.Clone()
	if a.Conn == &e.own {
		a.Conn, a.tunnels = e.shared, true
	}
	return a
}

// Refuses puts a request to a chain, and returns what it would get in place of an endpoint's answer; nil: it would be sent on. It may wait for a
// service that a filter asks.
func (env *Env) Refuses(a *Admission, chain *program.Chain) *filter.Reply {
	if chain == nil || chain.HTTP == nil {
		return new(withdrawn.reply())
	}
	e := newExchange()
	e.env, e.down, e.chain, e.http, e.x.Conn = env, again{version: a.version}, chain, chain.HTTP, a.Conn
	if a.tunnels {
		e.own = *a.Conn
		e.x.Conn = &e.own
	}
	e.asked = new(withdrawn.reply()) // of a filter that has given up
	e.req.CopyFrom(&a.head)
	e.begin(true)
	e.start, e.rec.Start = a.start, a.start     // the token that has expired meanwhile was good
	limit := e.after(finishing, streamDuration) // a script may wait without a timeout, and the next push waits for this answer
	defer func() {
		limit.Stop()
		e.body.release()
		e.endFilters()
	}()
	if e.prepare() && e.filters() && !e.settled(e.match()) {
		return nil
	}
	return e.asked
}

// refusesNow is Refuses for a request that is under way. sure is false if the chain that has let it in refuses it in the same way by now.
func (env *Env) refusesNow(a *Admission, chain *program.Chain) (r *filter.Reply, sure bool) {
	if r = env.Refuses(a, chain); r == nil || r.Details == withdrawn.details {
		return r, true
	}
	if before := env.Refuses(a, a.By); before != nil && before.Status == r.Status && before.Details == r.Details {
		return new(withdrawn.reply()), false
	}
	return r, true
}

// again is the client's stream of a request that is asked about again: nobody hears what is said to it.
type again struct {
	message.Stream
	version message.Version
}

func (s again) Version() message.Version          { return s.version }
func (again) Read([]byte) (int, error)            { return 0, io.EOF }
func (again) Buffered() (n int, complete bool)    { return 0, true }
func (again) Trailer() *header.Fields             { return nil }
func (again) WriteHead(*message.Head, bool) error { return nil }
func (again) Flush() error                        { return nil }
func (again) Reset(message.ResetCode)             {}
func (again) OnReset(func(*message.ResetError))   {}

// admitted tells whether the configuration in force, which is another one than that which has let the request in, lets it go on.
func (e *exchange) admitted(now *program.Chain) bool {
	if now == e.judged.Load() {
		return true
	}
	r, _ := e.env.refusesNow(e.admission(), now) // nothing has been sent yet, so the client may try again
	if r == nil {
		e.judged.Store(now)
		return true
	}
	e.deadlines.mu.Lock()
	defer e.deadlines.mu.Unlock()
	e.refusal = r
	return false
}

// rechecks is how many requests are asked about at the same time: a filter may wait for a service.
const rechecks = 16

// finishing is how long a request may take to finish if it is not known to be allowed any more, or its connection would not be made now: Istio's drain duration. On
// such a connection, what has no end of its own, such as a WebSocket, ends at once.
const finishing = 45 * time.Second

// Recheck asks about all requests that have an endpoint, and ends those that may not go on. It returns when that is done.
func (env *Env) Recheck() {
	slots := make(chan struct{}, rechecks)
	for _, e := range env.exchanges.all() {
		generation, chains, by := e.underWay()
		if chains == nil {
			continue
		}
		slots <- struct{}{}
		go func() {
			defer func() { <-slots }()
			now := chains.Now()
			if now == by {
				return
			}
			a := e.admissionOf(generation)
			if a == nil {
				return
			}
			r, sure := env.refusesNow(a, now)
			if !sure {
				time.AfterFunc(finishing, func() { e.judge(generation, now, r) })
				return
			}
			e.judge(generation, now, r)
		}()
	}
	for range rechecks {
		slots <- struct{}{}
	}
}

// underWay tells which request uses e, and which chain was asked about it last; nil: there is none that has an endpoint. It ends one whose connection
// may not go on.
func (e *exchange) underWay() (generation uint64, chains Chains, by *program.Chain) {
	d := &e.deadlines
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.up == nil || e.chains == nil {
		return 0, nil, nil
	}
	d.timed = true // so that the memory's next request has another generation
	generation = d.generation
	if !e.lease.Way().Holds() {
		grace := finishing
		if e.came.Upgrade != "" {
			grace = 0
		}
		r := withdrawn.reply()
		time.AfterFunc(grace, func() { e.judge(generation, nil, &r) })
	}
	if by = e.judged.Load(); by == nil {
		by = e.chain
	}
	return generation, e.chains, by
}

// admissionOf is the admission of the request with that generation; nil: it is over.
func (e *exchange) admissionOf(generation uint64) *Admission {
	d := &e.deadlines
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.up == nil || d.generation != generation {
		return nil
	}
	return e.admission()
}

// judge notes what a chain has said of the request with that generation. A refusal ends it, and the client gets that if no answer has begun.
func (e *exchange) judge(generation uint64, by *program.Chain, refusal *filter.Reply) {
	d := &e.deadlines
	d.mu.Lock()
	switch {
	case d.up == nil || d.generation != generation:
	case refusal == nil:
		e.judged.Store(by)
	default:
		e.refusal, d.passed = refusal, withdrawn
		d.endWait()
		return
	}
	d.mu.Unlock()
}

// whyWithdrawn is the refusal that has ended the request.
func (e *exchange) whyWithdrawn() *filter.Reply {
	e.deadlines.mu.Lock()
	defer e.deadlines.mu.Unlock()
	return e.refusal
}
