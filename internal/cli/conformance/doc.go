// Package conformance asks a live waypoint whether it enforces the AuthorizationPolicy that is configured.
//
//	plan, err := conformance.Make(set, conformance.Options{Gateway: "shop/waypoint", Paths: []string{"/healthz"}})
//	results, err := conformance.Run(ctx, plan, &conformance.Client{Waypoint: "10.0.0.7:15008", Issuer: issuer}, conformance.DefaultPerSecond)
//	err = conformance.Text(os.Stdout, plan, results)
//
// A plan has requests on both sides of every boundary that the policies draw (authz/x/witness), each with the answer that package authz expects.
// Run sends them through the waypoint as ztunnel would: HBONE, with a certificate of the client that the policy speaks of. What cannot be tried, and
// what may not be sent since an application would act on it, stands in the plan with the reason.
//
// It works on any waypoint that istiod configures: what it looks at is the answer, and Envoy's words for a refusal. A connection
// without HTTP has no answer: tcp.go says what a client sees of a refusal there.
package conformance
