// Package config makes a program.Program out of xDS resources, and takes a census of every field that was set in them.
//
// # How names are followed
//
// Envoy's waypoint config is a graph of names. [Compiler.Compile] follows it and knows no name of its own:
//
//	socket listener ─ chain ─ HTTP ─ route ─► cluster ─ internal endpoint ─► internal listener
//	                                                                          │
//	       it has a matcher, or a chain that ends in HTTP or plain TCP ───────┤──► program.Dispatch
//	       its one chain ends in a tcp_proxy with tunneling_config ───────────┘──► a path: hops to the next cluster
//
// A path becomes the hops of every endpoint that leads to it. What the chain of a path computes at run time in Envoy (the
// original destination, filter state, the CONNECT authority) depends on the endpoint alone, so it is computed here.
//
// # Where to read
//
// The code goes from top to bottom as the configuration does. Each function takes a message and returns what it means:
//
//	compiler.go   Compile: listeners, then clusters
//	listener.go   a Listener: a socket, or what picks a chain for a tunnel (inspect.go, matcher.go, ranges.go)
//	chain.go      a filter chain: network filters, then TCP or HTTP (manager.go, hcm.go, httpfilter.go; routes are package route)
//	cluster.go    a Cluster: how load is balanced (balance.go, lbpolicy.go), how connections are made (upstream.go, transport.go)
//	endpoint.go   the endpoints of a cluster, and the hops that lead to each
//	forward.go    a listener that forwards into a tunnel, followed to the tunnel's end (path.go, formula.go)
//
// Three things stand beside that:
//
//	memo.go       remembers what each part was made of, so that a push costs what it changes; earlier.go finds those of a listener
//	hold.go       what becomes of a part that cannot be honoured
//	census.go     counts the fields that are set; report.go is what Compile has to say of them, and of what it refused
//
// # What is promised
//
//   - Pure: resources in, Program and Report out; no I/O, no clock. The Program is never changed afterwards.
//   - Incremental: a part whose resources have the same bytes as last time is the same pointer as last time.
//   - Nothing is passed over in silence: each field that is set has a line in fields.txt or appears in the [Report]; one that
//     could matter to security refuses the chain or cluster that holds it.
//   - What cannot be honoured refuses by itself, and lets nobody through: see hold.go.
//   - A name that leads nowhere is no error: it becomes the answer that Envoy gives. A cycle is an error of what is in it.
//   - Whatever is in the resources, Compile neither panics nor yields a chain that lacks one of its filters and yet serves.
//
// A [Checker] says what Envoy would not accept at all, and rejects only as much as it must: a resource, or one filter chain of a listener.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package config
