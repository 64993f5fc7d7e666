// Package message defines the types that HTTP/1.1 and HTTP/2 have in common:
// headers, a streamed body, optional trailers and stream resets. Package
// exchange uses only [Stream], both downstream and upstream. A request that
// arrives as HTTP/2 and leaves as HTTP/1.1, or the reverse, therefore needs no
// special handling.
//
// A Stream is one request and its response on one connection:
//
//	               downstream (server) side    upstream (client) side
//	ReadHead       request headers             response headers, 1xx first
//	Read, Trailer  request body and trailers   response body and trailers
//	WriteHead      response headers            request headers
//	Write, ...     response body and trailers  request body and trailers
//
// One goroutine may read while another writes, so that bodies can stream in
// both directions, as gRPC requires. Reset and OnReset may be called from any
// goroutine. All other methods allow one reader and one writer.
//
// Every codec provides the following guarantees:
//
//   - The codec handles framing. Connection, Keep-Alive, Proxy-Connection,
//     Transfer-Encoding and the headers that Connection lists are removed from
//     a [Head] that is read, and ignored in a Head that is written.
//     In HTTP/2, receiving one is an error. Content-Length is validated and kept.
//   - An ambiguous message results in a [MalformedError]. The codec never
//     guesses.
//   - A request with Head.Upgrade set requests another protocol. After a 101
//     response, or a 2xx response to CONNECT, Read and Write carry raw bytes
//     and CloseWrite closes one direction.
//   - A body is never buffered beyond the codec's window.
package message
