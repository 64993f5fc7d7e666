// Package load is the benchmark's load generator. It opens HBONE connections,
// opens tunnels on them and sends requests inside the tunnels. It uses little
// CPU and checks every response.
//
// The main types and load patterns are:
//
//	Conn                a TLS connection to the proxy
//	Tunnel              a CONNECT stream that carries one HTTP/1.1 connection
//	RunClosedLoop       each tunnel sends its next request after each response
//	RunEchoLoop         a closed loop of TCP messages that are echoed
//	RunOpenLoop         requests are due at fixed times, regardless of responses
//	RunHTTP2ClosedLoop  each tunneled HTTP/2 connection has n streams in flight
//	RunTunnelChurn      a new tunnel for each request
//	RunConnectionChurn  a new TLS connection for each request
//	Wrk                 wrk, with a Forwarder that tunnels its connections
//
// The outer HTTP/2 connection uses the waypoint's own engine with ztunnel's
// settings. Tests use package hbonepeer, which is as strict as ztunnel but
// needs more CPU, and here that would take CPU away from the proxy under test.
// Scenarios about flow control use it nevertheless
// ([Target.GrantWindowOnRead]).
//
// A wrong status or length, a lost tunnel, or a request that takes longer than
// [RequestTimeout] fails the run with an error. A failed run has no valid
// results.
//
// In an open loop, latency is measured from the time a request was due, not
// from the time it could be sent. Otherwise, a proxy that stalls would receive
// fewer requests during the stall and appear faster than it is (coordinated
// omission).
package load
