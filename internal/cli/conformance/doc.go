// Package conformance verifies that a live waypoint enforces its
// AuthorizationPolicies. It answers two questions, which a [Report] sums up.
//
// [CheckRules] proves that the RBAC filters in the waypoint's configuration dump
// decide every request as the policies do.
//
// [Run] tests whether the proxy obeys those filters. It sends the requests of a
// [TestRequestPlan] as ztunnel would: over HBONE, with a certificate for the
// client's identity. For the user's policies, [NewPlan] generates requests that
// narrowly match or miss each rule (see authz/x/witness). For the Services of
// [GenerateManifests], it takes the requests and their decisions from matrix.yaml.
//
// The package works with any waypoint that istiod configures, because it
// recognizes Envoy's responses. A non-HTTP connection has no response;
// tcp_probes.go describes how a denial is detected there.
package conformance
