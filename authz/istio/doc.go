// Package istio translates Istio AuthorizationPolicy and RequestAuthentication
// objects into the Envoy configuration that istiod generates for an ambient
// waypoint. It also determines which proxies enforce a policy.
//
//	rules, err := istio.Compile(policies, istio.Target{
//		Gateway: istio.Object{Namespace: "default", Name: "waypoint"},
//		Objects: []istio.Object{{Kind: "Service", Namespace: "default", Name: "helloworld"}},
//	})
//	chain, err := rules.Chain()    // compiled for evaluation
//	filters := rules.HTTPFilters() // or as protobuf, for xDS
//
//	jwt, err := istio.Authenticate(requestAuthentications, target)
//	enforcement := mesh.WhoEnforces(&policy)
//
// A [Target] is one filter chain of a waypoint, either for a service port or
// for traffic to workloads. A waypoint ignores workload selectors, so a policy
// applies to it only through targetRefs. To enforce all policies of a Service in
// your own server, use policyfile.Options.Compile.
//
// # Guarantees
//
//   - The output is identical to that of istiod's own builder, byte for byte
//     once map keys are sorted. [Version] selects the istiod release. The tests
//     in e2e/policy/istiod compare the output with the builders of 1.24.0,
//     1.27.0 and the main branch of November 2026, which became 1.32. For the
//     releases in between, the first release with each change was determined
//     from Istio's sources.
//   - A policy that the API server would reject causes an error that names the
//     policy and the field, unless Target.Unvalidated is set. So does a path
//     template that the API server accepts but Envoy rejects. Harmless
//     violations are accepted: DENY and CUSTOM policies without rules, and a
//     dry-run annotation that istiod ignores, in which case the policy is
//     enforced.
//   - Nothing is omitted silently. [Rules.Skipped] lists the policies that do
//     not apply and the parts of policies that istiod drops, each with a
//     reason. [Rules.Notes] lists the policies that are applied differently
//     than they are written.
//   - Results depend only on the arguments, which are never modified.
//
// # HTTP attributes on TCP ports
//
// HTTP attributes are not available on a TCP port. An ALLOW rule that uses one
// is dropped entirely. In a DENY, AUDIT or CUSTOM rule only the attribute is
// dropped, so the rule matches more connections. Both behaviors err on the
// strict side.
//
// # Unsafe behavior of older istiod releases
//
// Releases before 1.28.7 and 1.29.3 insert names into regular expressions
// without escaping them, so "my.app" also matches "myXapp". For such a release
// this package generates the same expression, because its waypoints enforce
// that expression, and adds a note.
//
// # Differences from istiod
//
// For releases before 1.27.8, 1.28.5 and 1.29.1, a JWKS that could not be
// fetched is an error. In that situation those releases send a placeholder key
// whose private key is published in istiod's source code.
package istio
