// Package fake runs a real waypoint.Server in one process with istiod, on the
// configuration that istiod generates from Kubernetes and Istio manifests.
//
// [Start] accepts the manifests as YAML. istiod's own code, set up through its
// test server, converts them to xDS and serves the result over gRPC. The Server
// consumes it as it would in a cluster.
//
// The pods in the manifests are simulated too. A pod with a service account can
// act as a client and opens real HBONE connections with a certificate for that
// account. A pod with containers runs an application, behind an HBONE
// terminator if the pod is redirected to ztunnel. Clients grant flow-control
// credit as sparingly as ztunnel does (see package hbonepeer). Both HBONE peers
// are built on golang.org/x/net/http2 and crypto/tls, so neither side of the
// Server uses gowaypoint's own protocol code.
//
// Addresses are virtual. The pod 10.a.b.c connects from the loopback address
// 127.a.b.c, which the Server sees as 10.a.b.c. Addresses that the Server dials
// are looked up among the pods.
//
// Most tests are fixtures in testdata/*.txt. A fixture has a paragraph that
// explains its purpose, manifests that extend testdata/base.yaml, and requests
// with their expected outcomes; fixture.go describes the format. A fixture also
// fails if the unsupported-configuration report (the census) lists a field that
// makes the proxy fail closed, or a reported field that has no reason in
// fields.txt.
package fake
