// Package sniff inspects the first bytes that a client sends in a tunnel. It
// detects the protocol, like Envoy's http_inspector, and the server name in a
// TLS ClientHello, like tls_inspector. The bytes are retained, so that they can
// be passed to the code that serves the connection.
//
//	in := sniff.NewInspector(conn, timeout) // one timeout for all inspection
//	protocol, err := in.DetectProtocol()          // ErrTimeout if too little arrived
//	hello, err := in.Hello()
//	serve(conn, in.Bytes())
//
// Where a lenient server could interpret the bytes differently from Envoy, this
// package chooses the safer result. Input that is almost an HTTP request counts
// as HTTP. Input that starts like TLS but cannot be parsed is [UnreadableHello]
// instead of [NotTLS], because a policy on its server name cannot be evaluated.
package sniff
