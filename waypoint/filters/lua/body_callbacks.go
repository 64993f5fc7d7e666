package lua

import (
	"sync"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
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

func (c *bodyStreamCallbacks) Route() (any, string) { return c.matchedRoute, c.cluster }
func (*bodyStreamCallbacks) ClearRoute()            {}
func (*bodyStreamCallbacks) OnAbort(func()) bool    { return true }

func (c *bodyStreamCallbacks) InjectTrace(request *message.Head) {
	for name, value := range c.traceHeaders.Lines {
		request.Fields.SetByName(name, value)
	}
}

// detachFromRequest replaces the script invocation's [filter.Exchange] and
// headers with copies, so that the script can keep running outside the
// request's goroutine.
func (in *invocation) detachFromRequest() {
	x := in.exchange
	d := &bodyStreamCallbacks{}
	traced := &message.Head{}
	d.matchedRoute, d.cluster = x.Route()
	x.InjectTrace(traced)
	d.traceHeaders = traced.Fields

	clone := &filter.Exchange{
		Callbacks: d,
		Conn:      x.Conn,
		Request:   &message.Head{},
		Record:    new(*x.Record),
		State:     x.State.Clone(),
		Seen:      x.Seen,
	}
	clone.Request.CopyFrom(x.Request)
	x.Metadata.Namespaces(func(name string, s *structpb.Struct) bool {
		clone.Metadata.Merge(name, s)
		return true
	})
	head := &message.Head{}
	head.CopyFrom(in.head)

	in.pendingMetadata, _ = x.PrivateData(in.luaFilter).(*pendingMetadata)
	if in.pendingMetadata == nil {
		in.pendingMetadata = &pendingMetadata{
			changes: map[requestStateKey]func(*filter.Exchange){},
		}
		x.SetPrivateData(in.luaFilter, in.pendingMetadata)
	}
	in.exchange = clone
	in.head = head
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
func (in *invocation) setEntry(t *vm.Thread, key requestStateKey, size int, apply func(*filter.Exchange)) {
	const overhead = 256
	size += len(key.namespace) + len(key.key) + overhead
	in.chargeMemory(t, size-in.metadataBytes[key])
	if in.metadataBytes == nil {
		in.metadataBytes = map[requestStateKey]int{}
	}
	in.metadataBytes[key] = size
	apply(in.exchange)
	if p := in.pendingMetadata; p != nil {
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
