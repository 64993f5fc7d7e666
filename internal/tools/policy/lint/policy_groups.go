package lint

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// A sameScopePolicyGroup holds, in input order, the policies that are attached
// to the same scope and have the same action, dry-run flag and provider.
type sameScopePolicyGroup struct {
	policies []*lintedPolicy
	finder   *broaderRuleFinder // built on first use
}

type policyGroupingKey struct {
	manifest.AttachmentScope
	encodedAction string
}

// coveringPolicies finds the policies that may apply to every proxy that p
// applies to. They are grouped by the object or pods that they are attached to,
// and may include p itself. The result can also contain policies that cover
// only some of those proxies; use targetsWithin to remove them.
//
// The search is limited to one kind of policy, such as enforced DENY policies.
// actionKey selects the action, dry-run flag and provider, and must be a result
// of actionKey.
func (l *linter) coveringPolicies(p *lintedPolicy, actionKey string) []*sameScopePolicyGroup {
	if len(p.certainTargets) == 0 {
		return nil
	}
	var out []*sameScopePolicyGroup
	for _, at := range l.manifests.ProxyScopes(&p.certainTargets[0].Target) {
		key := policyGroupingKey{at, actionKey}
		list := l.policyGroups[key]
		if list == nil {
			list = &sameScopePolicyGroup{}
			for _, i := range l.manifests.PolicyIndexesInScope(at) {
				if o := l.policies[i]; o.groupKey == actionKey {
					list.policies = append(list.policies, o)
				}
			}
			if list.policies == nil {
				continue
			}
			l.policyGroups[key] = list
		}
		out = append(out, list)
	}
	return out
}

// targetsWithin reports whether the policy o applies to every target that p
// applies to.
func (p *lintedPolicy) targetsWithin(o *lintedPolicy) bool {
	if p == o {
		return true
	}
	for i := range p.certainTargets {
		if !p.certainTargets[i].IsSelectedBy(o.Namespace, o.Spec) {
			return false
		}
	}
	for i := range p.canaryTargets {
		if !p.canaryTargets[i].IsSelectedBy(o.Namespace, o.Spec) {
			return false
		}
	}
	return len(p.certainTargets) > 0
}

// atCanaryWaypoints returns a copy of each of targets that is a Service with a
// canary waypoint, with that waypoint in place of its own.
func atCanaryWaypoints(set *manifest.Set, targets []manifest.Target) (copies []manifest.Target) {
	for _, t := range targets {
		for _, service := range t.Objects {
			if canary := set.CanaryWaypoint(service); canary != nil {
				t.Gateway = istio.Object{Namespace: canary.Namespace, Name: canary.Name}
				copies = append(copies, t)
			}
		}
	}
	return copies
}

// actionKey returns a key made of p's action, dry-run flag and provider. A
// policy can make another one redundant only if their keys are equal.
func actionKey(p *lintedPolicy) string {
	return fmt.Sprint(p.action(), " ", p.dryRun, " ", p.Spec.GetProvider().GetName())
}

// enforcedDenyKey is the key for looking up enforced DENY policies, which take
// precedence over ALLOW policies. It has the format of actionKey: the action,
// the dry-run flag, and the provider, which is empty.
const enforcedDenyKey = "DENY false "
