// Package waypoint assembles the proxy from its subpackages and runs it. [New]
// creates a [Server] from a [Config]. [Server.Run] serves traffic until its
// context is canceled and the drain has finished. Start reading at server.go,
// which shows all components.
//
// # Request path
//
// A client's ztunnel opens an HBONE connection to the waypoint and sends one
// CONNECT request for each connection that the client makes. Package tunnel
// manages the ports, the HBONE connections and the tunnels. A tunnel carries
// either HTTP requests, which package exchange serves, or a TCP session, which
// package tcpproxy serves. The route of a request, or the filter chain of a
// session, selects a cluster. Package cluster manages the endpoints of each
// cluster and the connections to them.
//
// # Configuration updates
//
// Package push validates the resources that istiod sends and compiles them with
// package config, using the options in compiler.go. The result is a
// [compiled.Config]. The active configuration is stored in an atomic pointer. A
// tunnel loads the pointer when it opens and whenever the configuration may
// have changed: for each request (HTTP), or when a new configuration becomes
// active (TCP). State that must outlive a configuration is kept in package
// cluster, keyed by name.
//
// # Supporting files
//
//	peers.go      peer metadata from istiod's workload discovery
//	telemetry.go  metrics, access logs, spans and the failure log
//	metrics.go    the proxy's own waypoint_* metrics
//	readiness.go  the readiness check
//	drain.go      graceful shutdown, from SIGTERM to exit
//	accessors.go  accessors for the admin server
//	dryrun.go     compiling a configuration without serving traffic
//
// Package identity manages certificates, and package problems tracks the
// problems of the waypoint itself. Packages memory and fdreserve shed load
// when memory or file descriptors run short.
//
// This package and its subpackages may change with any release; see
// docs/reference/compatibility.md.
package waypoint
