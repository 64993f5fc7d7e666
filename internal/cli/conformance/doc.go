// Package conformance verifies that a live waypoint enforces its
// AuthorizationPolicies.
//
//	plan, err := conformance.NewPlan(set, conformance.Options{Gateway: "shop/waypoint", Paths: []string{"/healthz"}})
//	results, err := conformance.Run(ctx, plan, &conformance.Client{Waypoint: "10.0.0.7:15008", Issuer: issuer}, conformance.DefaultRequestsPerSecond)
//	err = conformance.WriteText(os.Stdout, plan, results)
//
// A [TestRequestPlan] contains requests that narrowly match or miss each rule
// (see authz/x/witness), each with the decision that package authz expects.
// [Run] sends the requests through the waypoint as ztunnel would: over HBONE,
// with a certificate for the client identity that the policy names. The plan
// also lists, with the reason, the requests that cannot be tested and those
// that are not sent because an application could act on them.
//
// The package works with any waypoint that istiod configures, because it only
// inspects responses and recognizes Envoy's response to a denied request. A
// non-HTTP connection has no response; tcp_probes.go describes how a denial is
// detected there.
package conformance
