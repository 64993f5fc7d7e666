package authzcmd

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
)

// isOtherTarget reports whether a policy was skipped only because it targets a
// different resource. cause is the explanation from [istio.Skipped]. The output
// has no note for such a policy.
func isOtherTarget(cause string) bool {
	return slices.Contains([]string{policyTargetsOthersMessage, "selects other pods", "applies to another namespace",
		"has targetRefs, so only waypoints and gateways enforce it"}, cause)
}

const policyTargetsOthersMessage = "targets other resources"

// unappliedPolicies returns the policies and rules that no proxy enforces for
// the request, each with the reason. all holds the results for every route that
// the request might follow through the proxies.
//
// A policy without targetRefs may be ignored by the waypoint and also not
// select the destination's pods. The reason given for it is simply that it
// applies to other resources.
func unappliedPolicies(all []proxyChainResult) []istio.Skipped {
	var out []istio.Skipped
	seen := map[istio.Skipped]bool{}
	for i := range all {
		for j, d := range all[i].proxyDecisions {
			if d.request.authzContext.compiledRules == nil {
				continue
			}
			for _, k := range d.request.authzContext.compiledRules.Skipped {
				if ((i > 0 || j > 0) && isOtherTarget(k.Why)) ||
					enforcedElsewhere(all, d.request.authzContext, &k) {
					continue
				}
				if d.request.authzContext.target.Object.Kind != "Gateway" &&
					(strings.HasPrefix(k.Why, "has a selector") || strings.HasPrefix(k.Why, "has no targetRefs")) {
					k.Why = policyTargetsOthersMessage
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

// enforcedElsewhere reports whether a policy that one proxy ignores applies at
// another proxy on the request's possible routes. For example, a waypoint
// ignores a selector-based policy that the destination's ztunnel enforces. k
// identifies the policy, ac is the proxy that ignores it, and all lists the
// routes.
func enforcedElsewhere(all []proxyChainResult, ac *proxyAuthzConfig, k *istio.Skipped) bool {
	p := ac.manifests.Policy(k.Namespace, k.Name)
	if p == nil || strings.HasPrefix(k.Why, "rules[") || ac.target.IsSelectedBy(p.Namespace, p.Spec) {
		return false
	}
	return slices.ContainsFunc(all, func(r proxyChainResult) bool {
		return slices.ContainsFunc(r.proxyDecisions, func(d *proxyDecision) bool {
			return d.request.authzContext != ac && d.request.authzContext.target != nil &&
				d.request.authzContext.target.IsSelectedBy(p.Namespace, p.Spec)
		})
	})
}

// unappliedPolicyNotes returns messages for the user about policies that are
// not enforced for the checked request, although they may appear to apply. Each
// message names a policy and the reason.
func unappliedPolicyNotes(all []proxyChainResult) []string {
	var out []string
	others, count := 0, map[string]int{}
	ac := all[0].proxyDecisions[0].request.authzContext
	for _, k := range unappliedPolicies(all) {
		if isOtherTarget(k.Why) {
			others++
			continue
		}
		count[k.Why]++
		if count[k.Why] <= maxListedItems {
			out = append(out, ac.describePolicy(k.Namespace, k.Name)+": "+k.Why)
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(count)) {
		if more := count[cause] - maxListedItems; more > 0 {
			out = append(out,
				fmt.Sprintf("%s: %s", plural.Count(more, "more policy", "more policies"),
					strings.TrimSuffix(cause, "; use targetRefs to target the Service or Gateway")))
		}
	}
	noneApplies := !slices.ContainsFunc(all, func(r proxyChainResult) bool {
		return r.routing != "" || slices.ContainsFunc(r.proxyDecisions, func(d *proxyDecision) bool {
			return len(d.request.authzContext.authzChain) > 0
		})
	})
	if others > 0 && noneApplies {
		out = append(out, fmt.Sprintf("no policy in the input applies to %s (policies for other targets%s: %d)",
			manifest.ObjectName(ac.target.Object), ac.hintListingOtherPolicyTargets(), others))
	}
	return out
}
