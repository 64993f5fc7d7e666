// Package filter is the contract between the life of a request (package exchange) and the filters that it passes.
//
// # HTTP filters
//
// A request passes the filters of its chain in the order of the configuration, and its answer passes them in reverse. All calls for one
// request come one after the other on the request's own goroutine, save those of a request's body. So a filter may wait, for a service that
// it asks, say, and nobody else waits with it.
//
//	Request   the request's head, before it is routed    every filter: [HTTP]
//	Response  the answer's head                          a filter that has it: [Responder]
//	Finish    the request is over, its Record complete   a filter that has it: [Finisher]
//
// In Request and in Response a filter may change the head, and ask for the body of the message that it sees:
//
//	ReadBody  waits for the body, up to a limit, and shows it before anything of the message is sent on
//	PassBody  sends the body through a [Body], piece by piece, which may change it and the trailers
//	SetBody   puts another body in its place, or gives one to a message without
//	TakeBody  takes it out of the message, to be read at the filter's own pace; GiveBody says what is sent in its place
//
// A filter that asks for none of them costs no more than its look at the head. Of a body, a piece is on its way at a time: the next one is read
// when the last one has been taken by the peer, and a piece has 32 KiB at most. What a filter keeps beyond its call it asks Hold for, which
// counts it against what all requests may keep together. A filter that changes how long a body is removes content-length.
//
// A filter ends a request with [Exchange.Reply]. The answer passes the filters that have seen the request, like one of an endpoint, and before
// them those further on that want all answers: [Bystander]. In Response, Reply puts its answer in the place of the one that the filter sees, and no other filter sees it, as in Envoy.
//
// # Network filters
//
// A [Network] filter sees a connection (a tunnel) before anything is dialled: a denied connection reaches no backend. Envoy asks its network
// RBAC filter at the client's first byte; by then a backend that speaks first has been dialled, and has spoken.
//
// # Instances
//
// A filter is compiled once for its place in a chain. Chains of one listener share it if their connection managers differ only in their
// routes. Their requests use it at the same time, so it is immutable or does its own locking. What belongs to one request is in a Body, or in
// [Exchange.SetLocal]. Two filters of a chain may have one name (three RBAC filters do). Only per-route configuration goes by name, as in Envoy.
//
// Each filter has a directory of its own, filter/<name>, with a doc comment in this form:
//
//	What it does · Configured by (type URL, fields honoured) · Refuses (fields that make the chain fail closed)
//	Writes (metadata, headers, response flags and details)
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package filter

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// HTTP is an HTTP filter's place in one chain.
type HTTP interface {
	// Name is HttpFilter.name, by which per-route configuration is found.
	Name() string
	// Request sees the request's head.
	Request(x *Exchange) Action
}

// Responder is an HTTP filter that sees the answer's head, too: that of an endpoint, or the proxy's own.
type Responder interface {
	Response(x *Exchange)
}

// Bystander is a Responder whose work on answers does not depend on the request, such as a script that adds headers. It also sees the answer to a request
// that has ended before its turn, as all of Envoy's filters do: a refusal by policy, say.
type LocalReplyObserver interface {
	OnLocalReply(x *Exchange)
}

// Finisher is an HTTP filter that is told when the request is over, just before its Record is logged.
type Finisher interface {
	Finish(x *Exchange)
}

// Action is what a filter wants to happen next.
type Action uint8

const (
	// Continue makes it the next filter's turn.
	Continue Action = iota
	// Stop ends the request with what Reply was given.
	Stop
	// Abandon ends a request that has nobody to answer, or that the exchange answers itself: the client gave up while the filter waited,
	// a timeout of its has passed, or its body could not be read.
	Abandon
)

// Body sees the body of one message, and may change it. One object serves one direction: a request's body and its answer's may pass at the
// same time, on two goroutines.
type BodyFilter interface {
	// Data gets the next piece, and returns what is sent in its place: p, a part of it, or memory of the Body's own, which is the
	// Body's again at the next call. It may write to p, and keeps nothing of it.
	//
	// trailers is nil until the last call. Then it has the message's trailers, none perhaps, and may be changed; p may be empty.
	//
	// An error ends the message before its end. Of a request it may be a *Reply: the client gets that answer, unless another has begun.
	Data(p []byte, trailers *header.Fields) ([]byte, error)
}

// Source gives a body: that of a message to a filter, or a filter's to a message. One goroutine reads it.
type BodySource interface {
	// Read is that of io.Reader; io.EOF is the end in order. Another error ends the message. Of a request it may be a *Reply: the client gets that
	// answer, unless another has begun.
	Read(p []byte) (int, error)
	// Buffered tells what Read would give without waiting, and whether the end is among it.
	Buffered() (n int, complete bool)
	// Trailer are the trailers after io.EOF; nil: there are none.
	Trailer() *header.Fields
	// Close makes a Read that waits return, and later ones fail. Any goroutine may call it.
	Close()
}

// Life is what a filter can ask of the life of a request. Package exchange has the methods, under these names.
type Callbacks interface {
	// PerRoute returns the per-route configuration of the filter of that name, nil if there is none. It routes the request if that has
	// not happened.
	PerRoute(name string) any
	// Route returns the request's route, which is a *route.Route (that package knows this one), and the cluster that it leads to. It
	// routes the request if that has not happened. nil, "": there is none.
	Route() (r any, cluster string)
	// ClearRoute makes the request be routed anew after a filter changed what routes match on.
	ClearRoute()

	// HasBody tells whether a body or trailers follow the head that the filter sees.
	HasBody() bool
	// ReadBody waits for the body: all of it, or so many bytes. complete: there is no more. The bytes belong to the exchange, and stay what
	// they are until the filter returns; they are sent on afterwards. After an error, Request returns Abandon, and Response just returns.
	ReadBody(limit int) (body []byte, complete bool, err error)
	// Trailer are the trailers of a body that ReadBody has read to its end; nil: there are none, or it has not. The filter may change them.
	Trailer() *header.Fields
	// PassBody sends the body through b, behind those that were named before: the filters' order. Without a body it does nothing.
	AddBodyFilter(b BodyFilter)
	// SetBody puts b in the place of the message's body, or gives it one. b is the exchange's from then on; trailers stay. An answer that may have
	// no body gets none.
	SetBody(b []byte)
	// TakeBody takes the body out of the message: what it returns gives it to the filter, as the filters before have left it, on whatever goroutine.
	// nil: there is none. Before the filter returns, it names with GiveBody what is sent in its place. Both sides go on at their own pace while the
	// message lasts, and Close ends what waits for them.
	TakeBody() BodySource
	SetBodySource(s BodySource)
	// Hold reserves so many bytes for what a filter keeps until the request is over. false: there is no memory, and nothing is reserved.
	Hold(bytes int) bool
	// Reserve returns a new, empty reservation for a buffer whose size changes.
	// It is released when the request ends.
	Reserve() *Reservation

	// Wait waits for d, or until the client gives up: then it returns false.
	Wait(d time.Duration) bool
	// OnGone names what is called, from another goroutine, when the client gives up or its time is over, while a filter waits for something
	// else than Wait; nil takes it back, though f may still be on its way then. false: that has happened already, and f will not be called.
	OnAbort(f func()) bool
	// Interrupt ends what the request waits for, as a timeout does: the answer is 504, or is cut off if it has begun. Any goroutine may call it, until what
	// OnEnd has named returns.
	Interrupt()
	// OnEnd names what is called when the request is over: a filter gives back there what it holds for the request.
	OnEnd(f func())
	// Trace makes a question that a filter asks a service a part of the request's trace, by headers of the question.
	InjectTrace(request *message.Head)
}
