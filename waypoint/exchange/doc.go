// Package exchange processes one HTTP request from its headers to its log
// record. Each step is a function that either ends the request or passes it to
// the next step:
//
//	run                exchange.go   runs all steps
//	prepareRequest     prepare.go    normalizes the path, sanitizes headers, and sets
//	                                 the client address, request ID and trace span
//	runRequestFilters  exchange.go   runs the chain's filters in the configured order
//	forwardRequest     forward.go    selects the route and cluster, and retries
//	runAttempt         forward.go    makes the forwarder (attempt.go) pick an endpoint,
//	                                 send the request and wait for the response headers
//	forwardResponse    response.go   runs the filters in reverse order, and copies
//	                                 the response body and trailers
//	emitTelemetry      telemetry.go  sends the record to metrics, logs and the span
//
// clientaddress.go determines the client's address. reasons.go decides how a
// request without an upstream response ends, retry.go whether it is retried,
// and reply.go sends the local reply. deadlines.go handles timeouts and client
// disconnects. body.go forwards the request body, body_filters.go passes bodies
// through filters, and callbacks.go implements the operations that filters call.
//
// HTTP/1.1 and HTTP/2 differ only in their implementation of [message.Stream].
// This package checks the version mainly for telemetry and to select the
// upstream protocol.
//
// Each request runs on one goroutine. If the request body has not fully
// arrived, a second goroutine forwards it, so that bodies can stream in both
// directions. When the client resets the stream, the connection's reader
// goroutine calls deadlines.onDownstreamReset, which only marks the request and
// resets the upstream stream.
//
// A request selects its configuration once, when its headers arrive, and uses
// it until it ends. A push applies to the next request, even on a keep-alive
// connection.
//
// # Disconnects and bodies
//
// ztunnel forwards an application's close and half-close as END_STREAM, and
// before Istio 1.32 a TCP reset too, which is now CONNECT_ERROR. The HTTP/1.1
// server therefore forbids a half-close of its tunnel until a protocol switch
// (message.HalfCloser). The connection's reader then reports END_STREAM like a
// reset, so no goroutine has to watch the client. A request that arrived just
// before it is forwarded first (disconnect.go).
//
// Unless a filter reads it, a body stays in the message.Block that it was
// received into until the other connection writes it (wire/h2/data.go). For
// retries, relay.go keeps a reference to each block of a request body. After a
// failed attempt it pauses the pump, replays the blocks to the next attempt,
// and lets the pump continue.
//
// The exchange caches the clock reading, so call markClockStale after anything
// that can block. HTTP/1.1 header strings share blocks of 4 KiB, so copy a
// value that outlives the request.
package exchange
