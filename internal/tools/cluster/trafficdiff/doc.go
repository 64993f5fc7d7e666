// Package trafficdiff samples the counters of a waypoint's replicas, and decides whether
// more requests fail after "waypoint switch" than before. It reads the admin endpoints
// of both Envoy and gowaypoint through an [AdminGetter], and leaves finding the pods and
// changing the cluster to its caller.
//
// A [Watch] makes the comparison, from the samples of a [Meter] for each replica. The
// commands that only look for failures at gowaypoint use [SampleReplica] and the methods
// of [Sample].
//
// # Terms
//
//   - A sample is the traffic of some replicas during one or more rounds of --verify.
//   - A flow is the part of a sample that goes to one Service, from one client or from all.
//   - A tally has the counters of a flow, and a finding says whether it got worse.
//   - A doubt makes the result "not verified", but undoes nothing.
//
// # Rules for a switch
//
// A switch is undone in these cases (findings.go and flow.go):
//   - In two samples, a service account's share of unsuccessful requests exceeds
//     twice its old value plus one percentage point, or rises by over five points.
//     Denials and 4xx responses count as unsuccessful.
//   - All steady traffic stops, other than that of Services whose canary lets their
//     clients reconnect to another waypoint. The end of a batch job looks the same.
//   - A request fails with refused_config, with overload, with an extension's error,
//     or because of malformed HTTP that Envoy forwards.
//
// A switch is kept, but not verified, if a client's 401s, 403s or denied gRPC calls stop
// or clearly fall, if an active client falls silent, or if a failure's cause is unclear.
// Denied requests that no client sent again are listed as not checked, even if the
// result is verified.
//
// The comparison uses the metric istio_requests_total. For TCP, or without that metric, it
// uses Envoy's counters, which show neither clients nor rejected tokens. A waypoint without
// the metric is therefore not verified if it has JWT validation, external authorization or
// an extension.
package trafficdiff
