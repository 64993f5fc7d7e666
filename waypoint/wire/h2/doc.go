// Package h2 implements the server and client sides of an HTTP/2 connection
// (RFC 9113). The waypoint uses it for HBONE, which carries CONNECT tunnels
// over TLS, and for HTTP/2 inside those tunnels.
//
//	bytes in ─► reader goroutine ─► streams' receive queues ─► one goroutine per stream
//	                 │ control frames                               │ frames
//	                 ▼                                              ▼
//	bytes out ◄── writer goroutine ◄──────────── the connection's output buffer
//
// The package is fast because it works in batches. The reader reads the bytes
// that the transport has available (a TLS record), parses every frame in them,
// and wakes each stream once. Streams append frames to a single output buffer.
// The writer yields the CPU once before it writes, so that all streams of a
// batch can add their frames, and then sends everything in one Write. One write
// per frame costs five times as much CPU. At light load there is nothing to
// combine, so streams send small frames from their own goroutines if the
// transport is a [NonBlockingWriter].
//
// # Guarantees
//
//   - The reader never waits for a stream or for the output. A PING is
//     acknowledged even while every stream is stalled. It waits only if new
//     requests arrive faster than memory allows; see [WorkerPool.Allow].
//   - A stream that is not being read does not block other streams. Connection
//     credit is returned as bytes arrive, and stream credit only as they are
//     read. Buffered data is therefore limited by the sum of the stream
//     windows; see [MemoryBudget].
//   - An error on one stream (malformed headers, a window overflow, or
//     exceeding the stream limit) resets only that stream. The connection
//     closes only on an RFC 9113 connection error or when the peer exceeds one
//     of the [Limits]. Envoy closes the connection for several of these stream
//     errors.
//   - The peer's END_STREAM is a half-close. The other direction stays open.
//   - An idle stream holds only its struct and no buffer. An idle connection
//     holds a 4 KiB read buffer.
//
// # Choices that RFC 9113 leaves open
//
//   - Spaces and tabs around a header value are trimmed, as an HTTP/1.1 hop
//     would do (RFC 9110, 5.5), because senders that use Go or curl do produce
//     them. Any other control character makes the message malformed.
//   - If a request's header list exceeds the limit, the handler receives the
//     headers decoded so far together with a *message.MalformedError, so that
//     it can respond with 431 and record the request.
//   - Other malformed requests are reset with PROTOCOL_ERROR, as in Envoy. The
//     handler does not see them.
//   - Cookie headers are joined with "; " (RFC 9113, 8.2.3) at the position of
//     the first one. Each one adds 32 bytes of overhead to the header list
//     size.
//   - If :authority is absent, the Host header becomes the authority. Otherwise,
//     and for CONNECT, it is dropped. A second Host header is malformed.
//   - Extended CONNECT (RFC 8441) is presented as GET with Upgrade, and its 200
//     response as 101, so that policies and the HTTP/1.1 side see a single
//     form. Envoy does the same.
//   - When the peer resets a stream, bytes that were received but not read are
//     discarded. The exception is a client's tunnel, which returns them before
//     the error, as Linux does after a TCP RST.
//
// # Locks
//
// Locks are always acquired in this order: Conn.writer.mu (output buffer, HPACK
// encoder, send windows), Conn.mu (the set of streams), and a stream's recv.mu
// (receive state). Only the OnStreamEnd callback may run while a lock,
// Conn.writer.mu, is held.
package h2
