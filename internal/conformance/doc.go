// Package conformance verifies that a live waypoint enforces its
// AuthorizationPolicies. It answers three questions, which a [Report] sums up.
//
// [CheckRules] proves that the waypoint's configuration dump has the rules of the
// policies, and the settings that those rules depend on.
//
// [CheckPolicies] accounts for each policy: it applies at this waypoint, another
// proxy enforces it, or the report says why it does not work.
//
// [Run] tests whether the proxy obeys those filters. It sends the requests of a
// [TestRequestPlan] as ztunnel would: over HBONE, with a certificate for the
// client's identity. For the user's policies, [NewPlan] generates requests that
// narrowly match or miss each rule (see authz/x/model/witness). For the Services of
// [GenerateManifests], it takes the requests and their decisions from matrix.yaml.
//
// The package works with any waypoint that istiod configures, because it
// recognizes Envoy's responses. A non-HTTP connection has no response;
// tcp_probes.go describes how a denial is detected there.
package conformance
