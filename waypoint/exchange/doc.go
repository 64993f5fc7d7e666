// Package exchange is the life of one HTTP request. Its steps are functions, each of which ends the request or hands it on:
//
//	run        exchange.go  the steps, from the head to the record
//	prepare    request.go   normalise the path, sanitise headers, find the client, request id, trace
//	filters    exchange.go  the chain's filters, in the order of the config; life.go has what they may ask of the request
//	forward    forward.go   the route and its cluster; one attempt after the other
//	attempt    attempt.go   the endpoint's side: choose one, connect, send, and wait for the answer's head
//	respond    response.go  the answer's head through the filters in reverse, its body and trailers
//	finish     record.go    one record goes to metrics, access log and span
//
// What becomes of a request that gets no answer of an endpoint, and whether it is tried again, is decided in outcome.go, and reply.go sends the answer.
// What ends a request from outside, timers and the client, is in deadlines.go. body.go carries the request's body, and passage.go takes bodies through the
// filters that want them.
//
// HTTP/1.1 and HTTP/2 differ only in who implements message.Stream; nothing here asks which it is, save for telemetry and for
// the choice of the upstream protocol.
//
// Concurrency: a request is one goroutine. A second one carries the request's body when it is not all there yet, so that
// bodies stream both ways at once. The connection's reader calls deadlines.leave when the client gives up; it only marks the
// request and resets the upstream stream.
//
// The configuration is taken once per request, when its head has been read, and used to its end: a push holds for the next
// request, also on a connection that is kept.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package exchange
