// Package sniff looks at the first bytes that a client says in a tunnel, before anything is done with them: which protocol it speaks, as Envoy's
// http_inspector does, and the server name in its TLS hello, as tls_inspector does. The bytes stay, and go on to whoever serves the connection.
//
//	o := sniff.Open(conn, dispatch.InspectTimeout) // one limit for all that is asked
//	protocol, err := o.Protocol()                  // ErrLate: the client said too little in time
//	hello, err := o.Hello()
//	serve(conn, o.Bytes())
//
// Where Envoy takes bytes for something that a lenient server would not, we are on the safe side: what nearly is an HTTP request counts as one, and a
// hello that begins as TLS and makes no sense is [Unreadable] rather than no TLS, because a policy about its name can't be asked.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package sniff
