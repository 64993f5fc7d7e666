// Package filter defines the interfaces between filters and the code that runs
// them (package exchange).
//
// # HTTP filters
//
// A request passes the filters of its chain in the configured order, and the
// response passes them in reverse order. All calls for one request run
// sequentially on the request's goroutine, except the calls that process the
// request body. A filter may therefore block, for example on an external
// service, without delaying other requests.
//
//	Request   request headers, before routing      [HTTPFilter] (required)
//	Response  response headers                     [ResponseFilter] (optional)
//	Finish    request done, Record complete        [RequestEndObserver] (optional)
//
// In Request and Response, a filter may change the headers and access the body
// of the current message:
//
//	ReadBody       buffers the body, up to a limit, before anything is forwarded
//	AddBodyFilter  streams the body and trailers through a [BodyFilter]
//	SetBody        replaces the body, or adds one
//	TakeBody       detaches the body, so that the filter can read it at any pace
//	SetBodySource  supplies the body that replaces a detached one
//
// A filter that calls none of these adds no cost beyond inspecting the headers.
// Only one chunk of a body is in flight at a time. It has at most 32 KiB, and
// the next chunk is read after the peer has accepted it. A filter that retains
// memory beyond its call must reserve it with [Callbacks.TryReserveMemory],
// which charges a budget that all requests share. A filter that changes the
// length of a body must remove content-length.
//
// A filter ends a request with [Exchange.SendLocalReply]. Like an upstream
// response, the local reply passes the filters that have seen the request.
// Before that, it passes the later filters that implement [LocalReplyObserver].
// If SendLocalReply is called in Response, the local reply replaces the current
// response and no other filter sees it, as in Envoy.
//
// # Network filters
//
// A [NetworkFilter] sees a connection (a tunnel) before the upstream is dialed,
// so a denied connection never reaches a backend. Envoy runs its network RBAC
// filter on the client's first byte. By then, a server-first backend has been
// dialed and has sent data.
//
// # Instances
//
// A filter is compiled once for its position in a chain. The chains of one
// listener share the instance if their connection managers differ only in their
// routes. Requests use the instance concurrently, so it must be immutable or do
// its own locking. Per-request state belongs in a [BodyFilter] or in
// [Exchange.SetPrivateData]. Several filters of a chain may have the same name,
// as the three RBAC filters do. As in Envoy, the name is used only to look up
// per-route configuration.
//
// Each filter is implemented in a separate package under waypoint/filters. Its
// package comment describes the filter's purpose, its type URL and supported
// fields, the fields that make the chain fail closed, and the metadata,
// headers, response flags and details that it writes.
package filter

import (
	"iter"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// HTTPFilter is an HTTP filter instance at one position in a filter chain.
type HTTPFilter interface {
	// Name returns HttpFilter.name, the key of the filter's per-route
	// configuration.
	Name() string
	// Request processes the request headers.
	Request(x *Exchange) Action
}

// A ResponseFilter is an HTTP filter that also processes response headers, both of
// upstream responses and of local replies.
type ResponseFilter interface {
	Response(x *Exchange)
}

// A LocalReplyObserver is a [ResponseFilter] that must see every local reply, even
// if the request ended before it reached this filter. An example is a script
// that adds response headers, which must also be added when an earlier filter
// denies the request. In Envoy, every filter behaves this way.
type LocalReplyObserver interface {
	OnLocalReply(x *Exchange)
}

// A RequestEndObserver is an HTTP filter that is called when a request has
// ended, just before the request's telemetry record is logged.
type RequestEndObserver interface {
	Finish(x *Exchange)
}

// An Action is the result of an HTTP filter's Request method. It determines
// whether the request continues.
type Action uint8

const (
	// Continue passes the request to the next filter.
	Continue Action = iota
	// Stop ends the request with the local reply that was passed to
	// [Exchange.SendLocalReply].
	Stop
	// Abandon ends the request without a reply from the filter. A filter
	// returns it if the client disconnected while the filter was waiting, a
	// request timeout expired, or the body could not be read. The exchange
	// sends a reply if one is needed.
	Abandon
)

// A BodyFilter inspects the body of one message and may change it. Each
// instance serves one direction, because the request body and the response body
// may be processed concurrently on two goroutines.
type BodyFilter interface {
	// Data receives the next chunk of the body and returns the bytes to forward
	// instead. The result may be p, a part of p, or the filter's own buffer,
	// which the filter may reuse in the next call. Data may modify p but must
	// not retain it.
	//
	// trailers is nil except in the last call. In that call it holds the
	// message's trailers, which may be empty and may be modified, and p may be
	// empty.
	//
	// An error aborts the message. For a request body, the error may be a
	// [*Reply], which is sent to the client unless a response has already
	// started.
	Data(p []byte, trailers *header.Fields) ([]byte, error)
}

// A BodySource is a reader for an HTTP request or response body. A filter
// receives one when it takes over a body, and supplies one when it replaces a
// body. Only one goroutine may read from it.
type BodySource interface {
	// Read implements [io.Reader]. It returns io.EOF at the end of the body,
	// and any other error aborts the message. For a request body, the error may
	// be a [*Reply], which is sent to the client unless a response has already
	// started.
	Read(p []byte) (int, error)
	// Buffered returns the number of bytes that Read can return without
	// blocking, and reports whether they are the rest of the body.
	Buffered() (n int, complete bool)
	// Trailer returns the trailers, or nil if there are none. It is valid after
	// Read has returned io.EOF.
	Trailer() *header.Fields
	// Close interrupts a blocked Read and makes later calls to Read fail. It
	// may be called from any goroutine.
	Close()
}

// Callbacks are the operations that a filter can perform on the current
// request. Package exchange implements them.
type Callbacks interface {
	// PerRouteFilterConfig returns the per-route configuration of the named
	// filter, or nil if there is none. It routes the request if it has not been
	// routed yet.
	PerRouteFilterConfig(name string) any
	// Route returns the request's route and the name of its cluster, or nil and
	// "" if no route matches. It routes the request if it has not been routed
	// yet. r is a *route.Route; it has type any because package route imports
	// this package.
	Route() (r any, cluster string)
	// ClearRoute discards the selected route, so that the request is routed
	// again. A filter calls it after changing an attribute that routes match
	// on.
	ClearRoute()
	// LaterFilters yields the filters that follow the running one. Only Request may
	// call it.
	LaterFilters() iter.Seq[HTTPFilter]

	// HasBody reports whether a body or trailers follow the headers that the
	// filter is processing.
	HasBody() bool
	// ReadBody waits until the whole body or limit bytes of it have arrived,
	// and returns them. complete reports whether body is the whole body. The
	// bytes belong to the exchange. They remain valid until the filter returns,
	// and are forwarded afterwards.
	//
	// After an error, Request must return [Abandon], and Response must return.
	ReadBody(limit int) (body []byte, complete bool, err error)
	// Trailer returns the trailers of a body that ReadBody has read to its end.
	// It returns nil if there are no trailers or the end has not been read. The
	// filter may modify them.
	Trailer() *header.Fields
	// AddBodyFilter streams the body through b, after any body filters that
	// were added earlier. It does nothing if the message has no body.
	AddBodyFilter(b BodyFilter)
	// SetBody replaces the message's body with b, or adds b as the body if
	// there is none. The exchange takes ownership of b. Trailers are kept.
	// SetBody does nothing for a response that must not have a body.
	SetBody(b []byte)
	// TakeBody detaches the body from the message and returns it, or returns
	// nil if there is no body. The returned source yields the body as earlier
	// filters have left it, and may be read on any goroutine.
	//
	// Before the filter returns, it must call SetBodySource with the body to
	// send instead. The two sources advance independently until the message
	// ends. Close then interrupts any blocked reads.
	TakeBody() BodySource
	SetBodySource(s BodySource)
	// TryReserveMemory reserves memory that the filter retains until the
	// request ends. It returns false and reserves nothing if the memory budget
	// is exhausted.
	TryReserveMemory(bytes int) bool
	// NewReservation returns a new, empty reservation for a buffer whose size
	// changes. It is released when the request ends.
	NewReservation() *MemoryReservation

	// SleepUnlessAborted sleeps for d. It returns false if the client
	// disconnects or a timeout expires first.
	SleepUnlessAborted(d time.Duration) bool
	// OnAbort registers f to be called, from another goroutine, when the client
	// disconnects or a timeout expires. A filter uses it while it blocks on
	// anything other than SleepUnlessAborted. OnAbort returns false and never calls f if the
	// request has already been aborted.
	//
	// OnAbort(nil) unregisters the callback, but a call that has already been
	// triggered may still run.
	OnAbort(f func()) bool
	// AbortRequest aborts the request as a timeout does. The client receives a
	// 504, or a reset if the response has already started. Interrupt may be
	// called from any goroutine until the filter's OnEnd callback returns.
	AbortRequest()
	// OnEnd registers f to be called when the request ends. A filter uses it to
	// release per-request resources.
	OnEnd(f func())
	// InjectTrace adds tracing headers to a request that the filter sends to an
	// external service, so that the call becomes part of the current request's
	// trace.
	InjectTrace(request *message.Head)
}
