package exchange

import (
	"slices"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/program"
)

// Filters see a request that is asked about again with its head and its time, whatever has become of its memory, and without a body. A CONNECT has its
// own copy of the connection, which others share.
func TestRequestIsAskedAboutAsItCame(t *testing.T) {
	for _, shared := range []bool{false, true} {
		w, conn, start, asked := newWorld(t), &filter.Conn{ID: 7}, time.Unix(1e9, 0), false
		w.compile()
		w.http.Filters = []program.Filter{program.NewFilter(does(func(x *filter.Exchange) filter.Action {
			asked = true
			if user, _ := x.Request.Get("user"); user != "ann" || !x.Record.Start.Equal(start) || x.HasBody() {
				t.Errorf("user %q since %v, with a body: %t", user, x.Record.Start, x.HasBody())
			}
			if x.Conn.ID != conn.ID || (x.Conn != conn) != shared {
				t.Errorf("shared %t: connection %d, a copy: %t", shared, x.Conn.ID, x.Conn != conn)
			}
			return filter.Continue
		}))}
		e := newExchange()
		e.down, e.x.Conn, e.start = again{version: message.HTTP2}, conn, start
		if shared {
			e.x.Conn, e.shared = &e.own, conn
		}
		e.came = message.Head{Method: "POST", Scheme: "http", Authority: "a", Path: "/", Fields: fieldsOf([]string{"user:ann"})}
		a := e.admission()
		e.came.Reset()
		e.came.Fields.Append("user", "bob")
		if r := (&Env{}).Refuses(a, w.Now()); r != nil || !asked {
			t.Errorf("shared %t: refused with %+v, asked: %t", shared, r, asked)
		}
	}
}

// resets is a stream that notes how it is reset.
type resets struct {
	again
	codes []message.ResetCode
}

func (s *resets) Reset(code message.ResetCode) { s.codes = append(s.codes, code) }

// What a chain says concerns the request that was asked about, while that has an endpoint. Its memory may be another one's by then.
func TestVerdictsThatComeLate(t *testing.T) {
	for _, c := range []struct {
		what       string
		generation uint64
		endpoint   bool
		counts     bool
	}{
		{"the same request", 1, true, true},
		{"between two attempts", 1, false, false},
		{"the next request", 2, true, false},
	} {
		for _, refusal := range []*filter.Reply{nil, {Status: 403}} {
			e, up, chain := newExchange(), &resets{}, &program.Chain{}
			if e.down, e.generation = (again{}), c.generation; c.endpoint {
				e.up = up
			}
			if got := e.admissionOf(1) != nil; got != c.counts {
				t.Errorf("%s: it is asked about: %t", c.what, got)
			}
			e.judge(1, chain, refusal)
			if got := e.judged.Load() == chain; got != (c.counts && refusal == nil) {
				t.Errorf("%s, refusal %v: it is let in: %t", c.what, refusal, got)
			}
			ends := c.counts && refusal != nil
			if (e.timedOut() == withdrawn) != ends || (e.whyWithdrawn() != nil) != ends || slices.Contains(up.codes, message.Cancel) != ends {
				t.Errorf("%s, refusal %v: ended by %v, with %v, resets %v", c.what, refusal, e.timedOut(), e.whyWithdrawn(), up.codes)
			}
		}
	}
}

// A request is not under way for a push before it has an endpoint, nor if nobody knows its chains.
func TestNotUnderWay(t *testing.T) {
	waiting, unknown := newExchange(), newExchange()
	waiting.chains, unknown.up = newWorld(t), again{}
	for what, e := range map[string]*exchange{"without an endpoint": waiting, "without chains": unknown} {
		if _, chains, _ := e.underWay(); chains != nil || e.timed {
			t.Errorf("a request %s is asked about", what)
		}
	}
}

// One that is under way is known by its generation, which the next request in its memory does not have.
func TestUnderWayHasItsGeneration(t *testing.T) {
	e := newExchange()
	e.chains, e.chain, e.up, e.generation = newWorld(t), &program.Chain{}, again{}, 5
	generation, chains, by := e.underWay()
	if generation != 5 || chains == nil || by != e.chain {
		t.Errorf("generation %d, chains %v, let in by %v", generation, chains, by)
	}
	if e.deadlines.release(); e.generation == generation {
		t.Error("the next request has the same generation")
	}
}
