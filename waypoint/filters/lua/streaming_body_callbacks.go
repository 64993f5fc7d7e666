package lua

import (
	"sync"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// bodyStreamCallbacks is a restricted [filter.Callbacks] for a Lua script that
// processes a streaming body. Such a script may run on a goroutine other than
// the request's, so it must use a copy of the [filter.Exchange]. Only the route
// and the trace headers are available through these callbacks.
type bodyStreamCallbacks struct {
	filter.Callbacks
	matchedRoute any
	cluster      string
	traceHeaders header.Fields
}

func (d *bodyStreamCallbacks) Route() (any, string) { return d.matchedRoute, d.cluster }
func (*bodyStreamCallbacks) ClearRoute()            {}
func (*bodyStreamCallbacks) OnAbort(func()) bool    { return true }

func (d *bodyStreamCallbacks) InjectTrace(request *message.Head) {
	for name, value := range d.traceHeaders.Lines {
		request.Fields.SetByName(name, value)
	}
}

// detachFromRequest replaces the script invocation's [filter.Exchange] and
// headers with copies, so that the script can keep running outside the
// request's goroutine.
func (c *invocation) detachFromRequest() {
	x, d, traced := c.exchange, &bodyStreamCallbacks{}, &message.Head{}
	d.matchedRoute, d.cluster = x.Route()
	x.InjectTrace(traced)
	d.traceHeaders = traced.Fields

	clone := &filter.Exchange{
		Callbacks: d, Conn: x.Conn, Request: &message.Head{}, Record: new(*x.Record), State: x.State.Clone(),
	}
	clone.Request.CopyFrom(x.Request)
	x.Metadata.Namespaces(func(name string, s *structpb.Struct) bool {
		clone.Metadata.Merge(name, s)
		return true
	})
	head := &message.Head{}
	head.CopyFrom(c.head)

	c.pendingMetadata, _ = x.PrivateData(c.luaFilter).(*pendingMetadata)
	if c.pendingMetadata == nil {
		c.pendingMetadata = &pendingMetadata{
			changes: map[requestStateKey]func(*filter.Exchange){},
		}
		x.SetPrivateData(c.luaFilter, c.pendingMetadata)
	}
	c.exchange, c.head = clone, head
}

// A requestStateKey identifies an entry of the dynamic metadata or of the
// filter state.
type requestStateKey struct {
	isFilterStateKey bool
	isScriptError    bool // the change reports an error, and sets no entry
	namespace, key   string
}

// pendingMetadata queues the changes that a Lua script makes to dynamic
// metadata and filter state while a body is streaming. At that time, the script
// works on a copy of the request's state. The proxy applies the queued changes
// to the real request when the response arrives, and again when the request
// ends.
type pendingMetadata struct {
	mu      sync.Mutex
	changes map[requestStateKey]func(*filter.Exchange)
}

// setEntry sets one entry of dynamic metadata or filter state for a Lua script.
// The function apply performs the write, and size is the number of bytes to
// count against the script's memory limit.
//
// While a body is streaming, the script works on a copy of the request's state.
// In that case apply is also queued, to run later on the real request.
func (c *invocation) setEntry(t *vm.Thread, key requestStateKey, size int, apply func(*filter.Exchange)) {
	const overhead = 256
	size += len(key.namespace) + len(key.key) + overhead
	c.chargeMemory(t, size-c.metadataBytes[key])
	if c.metadataBytes == nil {
		c.metadataBytes = map[requestStateKey]int{}
	}
	c.metadataBytes[key] = size
	apply(c.exchange)
	if p := c.pendingMetadata; p != nil {
		p.add(key, apply)
	}
}

// add queues a change, replacing any earlier one for key.
func (p *pendingMetadata) add(key requestStateKey, apply func(*filter.Exchange)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.changes[key] = apply
}

// applyPendingMetadata updates x with the metadata and filter state that the
// script has written while the body was streaming. It must be called on the
// request's goroutine.
func (f *httpFilter) applyPendingMetadata(x *filter.Exchange) {
	p, ok := x.PrivateData(f).(*pendingMetadata)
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
