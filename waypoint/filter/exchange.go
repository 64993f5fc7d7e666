package filter

import (
	"cmp"
	"errors"
	"net/netip"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Exchange is one request as filters see it. It belongs to the request's goroutine and is reused for the next request: keep
// nothing of it.
type Exchange struct {
	Callbacks
	Conn *Conn
	// Request is the request's head as it will be sent. Filters may change it.
	Request *message.Head
	// IgnorePathParameters: policy by path sees the path as routes do, without parameters (pathnorm.StripParameters).
	IgnorePathParameters bool
	// Response is the response's head; nil until there is one.
	Response *message.Head
	// Metadata is the request's dynamic metadata.
	Metadata Metadata
	// Record is what will be logged; filters add the fields they know. Its DownstreamRemote is the client, which may be another one than
	// the connection's.
	Record *telemetry.Record
	// Claimed is a client's address that x-forwarded-for names and that is not believed: only a policy that denies looks at it.
	Claimed netip.Addr
	// State is the request's own filter state; lookups go on in Conn.State.
	State State

	// Messages counts the gRPC messages that pass; nil when nobody does. Whoever sets it takes it back in Finish.
	GRPCMessages *MessageCounts

	locals    []localValue
	reply     Reply
	bodyLimit int // set by SetBodyLimit; 0 if it was not called
}

// ErrNoMemory is the error of ReadBody when the memory budget is exhausted.
var ErrNoMemory = errors.New("not enough memory to buffer the body")

// DefaultBodyLimit is Envoy's default for per_connection_buffer_limit_bytes.
const DefaultBodyLimit = 1 << 20

// BodyLimit returns the size in bytes of the largest request or response body
// that a filter may buffer. It is the value that an earlier filter passed to
// SetBodyLimit, or else the listener's per_connection_buffer_limit_bytes, or
// else DefaultBodyLimit.
func (x *Exchange) BodyLimit() int {
	return cmp.Or(x.bodyLimit, x.Conn.BufferLimit, DefaultBodyLimit)
}

// SetBodyLimit replaces BodyLimit for the rest of the request and for its
// response, as Envoy's buffer filter does. It must be called on the request's
// goroutine.
func (x *Exchange) SetBodyLimit(bytes int) { x.bodyLimit = bytes }

// Messages are the gRPC messages of one request so far. Requests are counted by one goroutine and responses by another.
type MessageCounts struct {
	Requests, Responses atomic.Uint64
	// Use changes before the counts begin to be those of another request. Who reads them beside the request's own goroutine looks at it
	// afterwards.
	Generation atomic.Uint64
}

// local is what one filter keeps during a request.
type localValue struct{ owner, value any }

// Local returns what owner, a filter, keeps for this request; nil if nothing.
func (x *Exchange) Local(owner any) any {
	for i := range x.locals {
		if x.locals[i].owner == owner {
			return x.locals[i].value
		}
	}
	return nil
}

// Forget takes back what filters have set for the request, which is over.
func (x *Exchange) ResetLocals() {
	clear(x.locals)
	x.locals, x.bodyLimit = x.locals[:0], 0
}

// SetLocal keeps value for owner until the request is over. Only Request, Response and Finish may call it, because a request's body
// passes on a goroutine of its own.
func (x *Exchange) SetLocal(owner, value any) {
	for i := range x.locals {
		if x.locals[i].owner != owner {
			continue
		}
		if value == nil {
			last := len(x.locals) - 1
			x.locals[i] = x.locals[last]
			x.locals[last] = localValue{}
			x.locals = x.locals[:last]
			return
		}
		x.locals[i].value = value
		return
	}
	if value != nil {
		x.locals = append(x.locals, localValue{owner, value})
	}
}

// Reply is an answer that the proxy gives itself.
type Reply struct {
	Status int
	Body   string
	// Details is the response code detail.
	Details string
	Flag    telemetry.Flag
	// Cause is why the request fails, for the log of failures, if Status is an error and policy has not denied it. Why says more of it: the words
	// of the filter, or of somebody else.
	Cause  failures.Cause
	Reason string
	// GRPC is the grpc-status to use for gRPC requests when it is not the one that the HTTP status maps to.
	GRPCStatus telemetry.GRPCStatus
	// Headers are added to the answer: name, value, name, value.
	Headers []string
}

// Error makes a Reply what [Body.Data] returns to end a request.
func (r *Reply) Error() string { return r.Details }

// Reply ends the request with r; the filter returns Stop.
func (x *Exchange) Reply(r Reply) Action {
	x.reply = r
	return Stop
}

// Replied tells whether a filter has left a reply, for the exchange.
func (x *Exchange) HasReply() bool { return x.reply.Status != 0 }

// TakeReply returns the reply that a filter left, for the exchange.
func (x *Exchange) TakeReply() Reply {
	r := x.reply
	x.reply = Reply{}
	return r
}

// FilterState looks a key up in the request's state, then in the connection's.
func (x *Exchange) FilterState(key string) (string, bool) {
	if v, ok := x.State.Get(key); ok {
		return v, true
	}
	return x.Conn.State.Get(key)
}
