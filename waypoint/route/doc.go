// Package route selects the route for an HTTP request and applies its action.
// It finds the virtual host by authority, and then the route by path, method,
// headers, query and metadata. It compiles an
// envoy.config.route.v3.RouteConfiguration once, and matches without
// allocating.
//
// Matching follows Envoy's order. A virtual host is selected by exact domain,
// then by suffix wildcard ("*.a"), then by prefix wildcard ("a.*"), and finally
// by "*". Within the virtual host, the first matching route wins. This is true
// even if the route's cluster does not exist; the request then fails with
// response flag NC and status 503, or the status in
// cluster_not_found_response_code.
//
// A [Config] is immutable and safe for concurrent use.
//
//	cfg, notes, err := route.Compile(rc, route.Options{})
//	r := cfg.Match(&route.Request{Head: head})     // nil means 404
//	choice := r.Forward.PickCluster(rand.Uint64()) // or r.Redirect.Location(head), or r.Direct
//	r.ApplyRequest(head, choice, record)           // and later r.ApplyResponse
//
// # Unsupported configuration
//
// No field is ignored silently. [Compile] fails if Envoy would also reject the
// configuration, with an error that names the virtual host, route and field. A
// valid but unsupported field is listed in the returned notes. If ignoring the
// field could allow or misroute a request, the route fails closed: its
// ConfigErr is set, and matching requests receive a 500. The route keeps its
// position, so that its requests do not fall through to a later route.
// fields.txt classifies the fields.
//
// e2e/parity/differences.md lists the differences from Envoy.
package route
