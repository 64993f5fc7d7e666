// Package compiled defines [Config], the immutable configuration that package
// config compiles from istiod's xDS resources and that the data path reads.
//
// Envoy's waypoint configuration is a graph of listeners that refer to one
// another by name. The listener connect_terminate (the HBONE port) routes to
// the cluster main_internal, whose endpoint is the internal listener
// main_internal. That listener's filter chains route to clusters whose
// endpoints are the internal listener connect_originate, whose tcp_proxy
// forwards to the cluster connect_originate. A Config is the same graph with
// the names resolved:
//
//	Listener (TLS, HTTP/2) -> HTTPManager (CONNECT) -> route -> Cluster -> InternalListener
//	InternalListener (address, port, protocol) -> Chain -> HTTPManager or TCPProxy -> Cluster -> []Hop
//
// A Config is never modified after the compiler returns it. Readers load the
// active Config from an atomic pointer, and consecutive Configs share their
// unchanged parts. State that changes while requests flow (load balancer state,
// connection pools, health) is kept in package cluster under the cluster's
// name, so it outlives a push.
//
// A part that could not be compiled, or that sets a field that is unsafe to
// ignore, is present with its ConfigErr field set. The proxy fails closed for
// such a part: it responds with 500 (HTTP) or closes the connection (TCP), and
// logs the reason.
package compiled
