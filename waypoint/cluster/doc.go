// Package cluster turns a route's choice of cluster into a stream to an
// endpoint. It picks the endpoint, connects to it over the configured hops, and
// pools the connections.
//
// A cluster's configuration is an immutable compiled.Cluster, which is replaced
// by every push that changes it. This package holds the state that must survive
// a push, so that load balancing and connections are not disrupted: in-flight
// requests per endpoint, idle connections and tunnels. Cluster state is keyed
// by Cluster.Name, endpoint state by Endpoint.Key, and tunnel connections by
// the hops that lead to them.
//
//	exchange ── Manager.Get ──► Cluster ── PickHost ──► Host ── AcquireStream ──► Lease
//	tcpproxy ── Manager.Get ──► Cluster ── PickHost ──► Host ── Connect ──► message.TransportConn
//
// A connection may be tied to one server name that TLS has verified, or to one
// client named in a PROXY header. Its [PoolKey] records this, and only requests
// with an equal PoolKey may use the connection.
//
// Endpoints may be DNS names. resolver.go performs the lookups, dns.go
// refreshes configured names, dynamic_dns.go caches names chosen by clients,
// and dialpolicy.go restricts the addresses that those names may resolve to.
// googlegrpc.go handles servers that a filter specifies by address.
//
// An ambient pod is reached over three hops: dial ip:15008, TLS, and CONNECT
// ip:port. The HTTP/2 connections formed by the first two hops are shared by
// all traffic to that pod, regardless of the service.
//
// The package also reacts to the results of requests. [Host.ReportOutcome]
// feeds outlier detection (outlier.go), and breakers.go enforces the circuit
// breakers. [Host.RecordLoadReport] reads the load that an endpoint reports
// (orca.go) for weighted round robin (lb_wrr.go).
//
// Endpoints that stop responding are avoided even without outlier detection.
// host_liveness.go defines the states, liveness.go detects such endpoints,
// probe.go detects their recovery, and http2_pool.go closes stalled
// connections.
//
// Locks are acquired in this order: Manager.mu, googleGRPCClusterSet.mu,
// Cluster.mu, dnsCache.mu, and then Host.mu or HTTP2Pool.mu. No dial, read or
// write happens while a lock is held.
//
// # Dials and circuit breakers
//
// A dial outlives the request that started it, and its connection goes to the
// pool. If it fails, the requests that wait for it get its error.
//
// An admission counts each request against the circuit breakers (breakers.go):
// as pending while it has no connection, and as active from then on. The stream
// takes over that count, and frees it before another request can take the
// stream's place.
//
// An upstream connection gets no more requests if its cluster or hops changed,
// except in the fields that stale.go lists. TCP sessions and WebSockets are
// closed if their endpoint now requires TLS.
package cluster
