// Package waypoint is the proxy: it puts the parts together and runs them. [New] makes a [Server] of a [Config]; Run serves until its context ends
// and the drain is over. server.go is the page that shows all parts.
//
// # How a request comes in, and where it goes
//
// A client's ztunnel opens an HBONE connection, and in it a CONNECT for each connection that the client makes. Package tunnel has the ports, these connections, and
// what is inside of each CONNECT: requests, which package exchange serves, or a TCP session, which package tcpproxy serves. The route of a request, or the chain of a
// session, names a cluster. Package cluster has its endpoints and the connections to them.
//
// # How configuration takes force
//
// Package push checks what istiod sends and compiles it, with package config and what compiler.go gives that of this server. The result is a program.Program, and the one in
// force is an atomic pointer. A tunnel looks it up when it opens and whenever it may have changed: for each request (HTTP), and when a new one takes force (TCP). What has to
// outlive a Program is in package cluster, by name.
//
// # What all of it needs
//
//	workloads.go  who is at the other end, by istiod's list of workloads; package identity has the certificates
//	telemetry.go  metrics, access logs, spans and the log of failures; metrics.go has those of the process itself
//	ready.go      when the pod may be sent traffic
//	drain.go      from SIGTERM to the exit
//	adminview.go  what the admin port shows; package problems has what is wrong with the waypoint itself
//	dryrun.go     compiles a configuration without serving anybody
//
// Packages memory and descriptors decide who has to give way when there is too little of them.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package waypoint
