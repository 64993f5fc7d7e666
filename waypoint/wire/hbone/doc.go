// Package hbone implements HBONE (HTTP-Based Overlay Network Environment)
// tunnels: HTTP/2 CONNECT over mutual TLS on port 15008.
//
// [Acceptor.Serve] accepts TCP connections, performs the TLS handshake with the
// caller's configuration, and runs an HTTP/2 server on each connection. It
// passes each stream, normally a CONNECT request, to a handler, and does not
// interpret the tunneled data.
//
// [Connect] opens a tunnel on an HTTP/2 stream. Package cluster chooses the
// connection that carries the stream.
//
// The proxy accommodates ztunnel clients in three ways. Every stream receives a
// response, because ztunnel has no timeout for it. A 200 response has only
// :status, because ztunnel fails on "content-length: 0". Draining sends two
// GOAWAY frames, the first one immediately.
package hbone
