// Package h2lite implements the minimum of HTTP/2 that the load generator and
// the backend need inside a tunnel. It uses as little CPU as possible, because
// the two share a CPU, and the remaining capacity limits the load that can be
// offered to the proxy.
//
// A single goroutine drives a connection and all of its streams.
// [Conn.ReadAndHandleFrames] reads once, passes every complete frame to a
// [Handler], and sends the frames that the handler queued in one write. Headers
// are encoded once for all connections ([EncodeHeaders]), with the same result
// as an ordinary HPACK encoder: the first block on a connection fills the
// dynamic table, and later blocks refer to it.
//
// This is not a general-purpose implementation. A header block must fit in one
// frame, and only [Conn.QueueBody] observes a stream's window. A reset, an
// invalid frame or an unexpected GOAWAY terminates the connection with an error,
// because none of them may occur during a measurement.
package h2lite
