package authzcmd

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// isForOtherTarget reports whether a policy was skipped only because it targets
// a different resource. The argument cause is the explanation from
// [istio.Skipped]. The output has no note for such a policy.
func policySkippedForDifferentTarget(cause string) bool {
	return slices.Contains([]string{skipReasonDifferentTarget, "selects other pods", "applies to another namespace",
		"has targetRefs, so only " +
			"waypoints and gateways enforce it"}, cause)
}

const skipReasonDifferentTarget = "targets other resources"

// unappliedPolicies returns the policies, and parts of policies, that no proxy
// enforces on any path that the request may take. A policy that neither the
// waypoint nor the pods' own proxies enforce is reported as targeting other
// resources.
func unappliedPolicies(all []decisionAlongProxyPath) []istio.Skipped {
	var out []istio.Skipped
	seen := map[istio.Skipped]bool{}
	for i := range all {
		for j, a := range all[i].proxyDecisions {
			if a.checkStateAtThisProxy.authzContext.compiledRules == nil {
				continue
			}
			for _, k := range a.checkStateAtThisProxy.authzContext.compiledRules.Skipped {
				if (i > 0 || j > 0) && policySkippedForDifferentTarget(k.Why) ||
					isPolicyEnforcedElsewhereOnPath(all, a.checkStateAtThisProxy.authzContext, &k) {
					continue
				}
				if a.checkStateAtThisProxy.authzContext.target.Object.Kind != "Gateway" &&
					(strings.HasPrefix(k.Why, "has a selector") || strings.HasPrefix(k.Why, "has no targetRefs")) {
					k.Why = skipReasonDifferentTarget
				}
				if !seen[k] {
					seen[k] = true
					out = append(out, k)
				}
			}
		}
	}
	return out
}

// appliesAtOtherProxy reports whether a policy that one proxy ignores entirely
// is enforced by another proxy that the request may pass through. The argument
// k identifies the policy, and s is the proxy that ignores it.
func isPolicyEnforcedElsewhereOnPath(all []decisionAlongProxyPath, s *proxyAuthzConfig, k *istio.Skipped) bool {
	p := s.manifests.Policy(k.Namespace, k.Name)
	if p == nil || strings.HasPrefix(k.Why, "rules[") || s.target.IsTargetedBy(p.Namespace, p.Spec) {
		return false
	}
	return slices.ContainsFunc(all, func(o decisionAlongProxyPath) bool {
		return slices.ContainsFunc(o.proxyDecisions, func(a *proxyDecision) bool {
			return a.checkStateAtThisProxy.authzContext != s && a.checkStateAtThisProxy.authzContext.target != nil &&
				a.checkStateAtThisProxy.authzContext.target.IsTargetedBy(p.Namespace, p.Spec)
		})
	})
}

// unappliedPolicyNotes returns notes about the policies that do not apply to
// the request although the user would probably expect them to.
func unappliedPolicyNotes(all []decisionAlongProxyPath) []string {
	var out []string
	others, count := 0, map[string]int{}
	s := all[0].proxyDecisions[0].checkStateAtThisProxy.authzContext
	for _, k := range unappliedPolicies(all) {
		if policySkippedForDifferentTarget(k.Why) {
			others++
			continue
		}
		if count[k.Why]++; count[k.Why] <= maxListedItems {
			out = append(out, s.describePolicy(k.Namespace, k.Name)+": "+k.Why)
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(count)) {
		if more := count[cause] - maxListedItems; more > 0 {
			out = append(out,
				fmt.Sprintf("%d more policies: %s", more, strings.TrimSuffix(cause, "; use targetRefs to target "+
					"the Service or Gateway")))
		}
	}
	noneApplies := !slices.ContainsFunc(all, func(o decisionAlongProxyPath) bool {
		return slices.ContainsFunc(o.proxyDecisions, func(a *proxyDecision) bool {
			return len(a.checkStateAtThisProxy.authzContext.authzChain) > 0
		})
	})
	if others > 0 && noneApplies {
		out = append(out, fmt.Sprintf("no policy in the input applies to %s (policies for other targets%s: %d)",
			manifest.ObjectName(s.target.Object), s.hintListingOtherPolicyTargets(), others))
	}
	return out
}
