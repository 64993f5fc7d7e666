// Package h1 reads and writes HTTP/1.1 messages (RFC 9112), as a server for
// downstream connections and as a client for upstream connections. Both roles
// provide a [message.Stream] for each exchange, on top of a
// [message.TransportConn].
//
// The parser is strict. It rejects input that two HTTP implementations could
// interpret differently with a [message.MalformedError]. That includes a bare
// LF or CR, obs-fold, a space before a colon, a second Host, Transfer-Encoding
// together with Content-Length, a repeated or list-valued Content-Length, any
// transfer coding other than "chunked", and chunk data that does not match its
// declared size. Envoy repairs many of these cases, as noted at each check.
// This package repairs only responses that have obs-fold, or that use bare LFs
// from the status line on.
//
// # Server
//
//	var c h1.ServerConn
//	c.Reset(conn, h1.Options{})
//	for {
//		s, err := c.WaitForNextRequest() // waits for the first byte of a request
//		if err != nil {
//			break // io.EOF if the client closed the connection
//		}
//		serve(s) // ReadHead, Read, WriteHead, Write, CloseWrite
//		if !c.FinishRequest() {
//			break // the connection has been closed
//		}
//	}
//	c.Close()
//
// If ReadHead returns a *message.MalformedError, the caller writes a response
// with the error's Status to the same stream. The connection is then closed,
// because the start of the next request is unknown.
//
// As in Envoy, the end of the client's stream aborts an unfinished exchange,
// and the stream's OnReset callback reports it. ztunnel forwards a close and a
// half-close in the same way, so a client that still waits for its response
// cannot be told from one that is gone. A half-close is allowed again after a
// protocol switch.
//
// # Client
//
//	c := h1.NewClientConn(conn, h1.Options{})
//	for c.Reusable() {
//		s := c.NewStream() // one exchange at a time
//		roundTrip(s)    // WriteHead, Write, CloseWrite, ReadHead, Read
//	}
//
// # Upgrade and CONNECT
//
// For an upgrade or CONNECT request, ReadHead returns end == false. Until the
// protocol switch, Read returns the empty HTTP body. After WriteHead has sent a
// 101 response, or a 2xx response to CONNECT, Read and Write carry raw bytes,
// starting with any that the client sent early. Do not read before the switch,
// so that no data reaches a backend that has not accepted the upgrade
// (CVE-2025-64763).
//
// On the client side, the switch happens when ReadHead returns the 101 or 2xx
// response. If an upgrade is rejected, the connection is closed.
//
// # Memory
//
// A connection holds a pooled buffer only while the buffer contains data. It
// holds none while it waits for a request or a response, or while body bytes
// are read directly into the caller's slice. Incomplete headers of an idle
// client are stored in a slice of their exact length (partial_headers.go).
//
// The names and values of a message's headers are substrings of one string, and
// the strings of several messages share one allocation (buffer.go).
//
// # Deliberate differences from Envoy
//
// In addition to the cases above, this package rejects the following input that
// Envoy accepts:
//
//   - an authority with user information, a percent sign, a comma or an empty
//     port
//   - an absolute-form target without a Host header
//   - a body in an upgrade request
//   - whitespace after a chunk size in a request
//   - a Connection header in a request that lists Host, Content-Length or
//     Forwarded; responses are exempt, because some servers do this
//   - a Connection header in an upgrade request that lists ten entries, a
//     pseudo-header or an X-Forwarded header
//
// Small unread request bodies are drained, so that the connection can be
// reused.
package h1
