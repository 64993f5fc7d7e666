// Package cluster is what stands between a route's decision and a stream to an endpoint: which endpoint, over which hops, on
// which pooled connection.
//
// The configuration of a cluster is a program.Cluster, immutable and replaced by every push that changes it. What this package
// keeps is the other half, the state that must outlive a push (design: a push loses neither load-balancer nor connection
// state): requests in flight per endpoint, idle connections, tunnels. State hangs on names: a cluster's by Cluster.Name, an
// endpoint's by Endpoint.Key, a tunnel's connection by the hops that lead to it.
//
//	exchange ── Manager.Get ──► Cluster ── Pick ──► Host ── Acquire ──► Lease{Stream} ── Release ──► idle pool
//	tcpproxy ── Manager.Get ──► Cluster ── Pick ──► Host ── Connect ──► message.Conn
//
// A connection may belong to one server's name, which TLS has verified, or to one client, whom a PROXY header has named. Its [Binding] says
// so, and no request with another one goes on it. Endpoints may be names: resolver.go looks them up, dns.go follows those of the
// configuration, dynamic.go those that clients choose, and reach.go bounds where the latter lead. direct.go has servers that a filter names by their address.
//
// Hops: an ambient pod is reached by [dial ip:15008, TLS, CONNECT ip:port]; the HTTP/2 connections made of the first two are
// shared by everything that goes to that pod, whichever service it belongs to.
//
// What the outcome of requests changes is here, too: Host.Report feeds outlier detection (outlier.go), Breakers counts what the
// circuit breakers bound (breakers.go), and Host.NoteLoad reads what an endpoint says of its load (orca.go), by which hosts may take turns
// (turns.go).
//
// Endpoints that say nothing any more are avoided, whatever is configured: silence.go has what that means, rounds.go who counts as silent, probe.go how
// it is found out that one is back, and pool.go what becomes of connections on which nothing comes.
//
// Lock order: Manager.mu, then direct.mu, then Cluster.mu, then names.mu, then Host.mu or Pool.mu; nothing is dialled, read or written under a lock.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package cluster
