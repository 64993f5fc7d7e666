package lua

import (
	"sync"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	lua "github.com/yuin/gopher-lua"
)

// detached is the life of a request for a script that goes on while a body passes. That may be on another goroutine than the request's, so the script has a copy of the
// exchange, which knows its route and its trace, and nothing else.
type detached struct {
	filter.Life
	route   any
	cluster string
	trace   header.Fields
}

func (d *detached) Route() (any, string) { return d.route, d.cluster }
func (*detached) ClearRoute()            {}
func (*detached) OnGone(func()) bool     { return true }

func (d *detached) Trace(question *message.Head) {
	for name, value := range d.trace.Lines {
		question.Fields.SetName(name, value)
	}
}

// detach gives the script its copy.
func (c *call) detach() {
	x, d, traced := c.x, &detached{}, &message.Head{}
	d.route, d.cluster = x.Route()
	x.Trace(traced)
	d.trace = traced.Fields

	own := &filter.Exchange{Life: d, Conn: x.Conn, Request: &message.Head{}, Record: new(*x.Record), State: x.State.Clone()}
	own.Request.CopyFrom(x.Request)
	x.Metadata.Namespaces(func(name string, s *structpb.Struct) bool {
		own.Metadata.Merge(name, s)
		return true
	})
	head := &message.Head{}
	head.CopyFrom(c.head)

	c.later, _ = x.Local(c.f).(*later)
	if c.later == nil {
		c.later = &later{}
		x.SetLocal(c.f, c.later)
	}
	c.x, c.head = own, head
}

// later is what such scripts have written for logs and for other filters. The request takes it over when its answer comes, and when it is over.
type later struct {
	mu      sync.Mutex
	changes []func(*filter.Exchange)
}

// change does something to the request, at once or later.
func (c *call) change(state *lua.LState, f func(*filter.Exchange)) {
	f(c.exchange(state))
	if l := c.later; l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.changes = append(l.changes, f)
	}
}

// catchUp is for the request's goroutine.
func (f *httpFilter) catchUp(x *filter.Exchange) {
	l, ok := x.Local(f).(*later)
	if !ok {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, change := range l.changes {
		change(x)
	}
	l.changes = nil
}
