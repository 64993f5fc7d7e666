package lua

import (
	"sync"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// detached is the filter.Life of a script that runs while a body streams. That
// may happen on another goroutine than the request's, so the script gets a copy
// of the exchange, which has only the route and the trace headers.
type detached struct {
	filter.Life
	route   any
	cluster string
	trace   header.Fields
}

func (d *detached) Route() (any, string) { return d.route, d.cluster }
func (*detached) ClearRoute()            {}
func (*detached) OnGone(func()) bool     { return true }

func (d *detached) Trace(request *message.Head) {
	for name, value := range d.trace.Lines {
		request.Fields.SetName(name, value)
	}
}

// detach replaces the call's exchange and headers with copies.
func (c *call) detach() {
	x, d, traced := c.x, &detached{}, &message.Head{}
	d.route, d.cluster = x.Route()
	x.Trace(traced)
	d.trace = traced.Fields

	own := &filter.Exchange{
		Life: d, Conn: x.Conn, Request: &message.Head{}, Record: new(*x.Record), State: x.State.Clone(),
	}
	own.Request.CopyFrom(x.Request)
	x.Metadata.Namespaces(func(name string, s *structpb.Struct) bool {
		own.Metadata.Merge(name, s)
		return true
	})
	head := &message.Head{}
	head.CopyFrom(c.head)

	c.pending, _ = x.Local(c.f).(*pendingChanges)
	if c.pending == nil {
		c.pending = &pendingChanges{changes: map[changeKey]func(*filter.Exchange){}}
		x.SetLocal(c.f, c.pending)
	}
	c.x, c.head = own, head
}

// changeKey identifies an entry of the dynamic metadata or of the filter state.
type changeKey struct {
	filterState    bool
	namespace, key string
}

// pendingChanges holds what a detached script has written. The request applies
// it when the response arrives and when the request is over.
type pendingChanges struct {
	mu      sync.Mutex
	changes map[changeKey]func(*filter.Exchange)
}

// change sets an entry whose value uses size bytes, by calling apply.
func (c *call) change(t *vm.Thread, key changeKey, size int, apply func(*filter.Exchange)) {
	const overhead = 256
	size += len(key.namespace) + len(key.key) + overhead
	t.Spend(50 + len(c.sizes) + size/32)
	c.keep(t, size-c.sizes[key])
	if c.sizes == nil {
		c.sizes = map[changeKey]int{}
	}
	c.sizes[key] = size
	apply(c.x)
	if p := c.pending; p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.changes[key] = apply
	}
}

// applyPending must be called on the request's goroutine.
func (f *httpFilter) applyPending(x *filter.Exchange) {
	p, ok := x.Local(f).(*pendingChanges)
	if !ok {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, apply := range p.changes {
		apply(x)
	}
	clear(p.changes)
}
