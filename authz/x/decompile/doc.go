// Package decompile recovers AuthorizationPolicy objects from the RBAC filters
// that istiod generated from them.
//
//	for _, p := range decompile.RecoverPolicies(filters) {
//		// Use p.Spec, or report p.FailureReason and p.OriginalRBACPolicies.
//	}
//
// The package never guesses at rules. Each recovered policy is compiled again
// with package istio and must produce the same RBAC as the input. If a rule
// does not have the structure that istiod generates, its policy is returned
// with a FailureReason and with the original RBAC rules for inspection.
//
// RBAC does not record the targets of a policy, so the caller must add
// targetRefs. It also does not distinguish equivalent ways of writing a rule,
// such as the ports of an operation and a condition on destination.port. The
// shorter form is chosen.
//
// The API of this package may change in any release.
package decompile
