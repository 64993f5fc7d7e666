package lint

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A sameScopePolicyGroup holds, in input order, the policies that are attached
// to the same scope and have the same action, dry-run flag and provider.
type sameScopePolicyGroup struct {
	policies                []*lintedPolicy
	cachedBroaderRuleFinder *broaderRuleFinder // built on first use
}

type policyGroupingKey struct {
	manifest.PolicyAttachmentScope
	encodedAction string
}

// findPoliciesWithSameOrWiderScope finds the policies that may apply to every
// proxy that p applies to. They are grouped by the object or pods that they are
// attached to, and may include p itself. The result can also contain policies
// that cover only some of those proxies; use targetsAreSubsetOf to remove them.
//
// The search is limited to one kind of policy, such as enforced DENY policies.
// actionKey selects the action, dry-run flag and provider, and must be a result
// of buildKeyForGroupingByAction.
func (l *linter) findPoliciesWithSameOrWiderScope(p *lintedPolicy, actionKey string) []*sameScopePolicyGroup {
	if len(p.targetsItAlwaysAppliesTo) == 0 {
		return nil
	}
	var out []*sameScopePolicyGroup
	for _, at := range l.manifests.PolicyScopesThatApplyToProxy(&p.targetsItAlwaysAppliesTo[0].Target) {
		key := policyGroupingKey{at, actionKey}
		list := l.policyGroups[key]
		if list == nil {
			list = &sameScopePolicyGroup{}
			for _, i := range l.manifests.PolicyIndexesInScope(at) {
				if o := l.policies[i]; o.keyForGroupingByAction == actionKey {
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

// targetsAreSubsetOf reports whether the policy o applies to every target that
// p applies to.
func (p *lintedPolicy) targetsAreSubsetOf(o *lintedPolicy) bool {
	if p == o {
		return true
	}
	for i := range p.targetsItAlwaysAppliesTo {
		if !p.targetsItAlwaysAppliesTo[i].IsTargetedBy(o.Namespace, o.Spec) {
			return false
		}
	}
	return len(p.targetsItAlwaysAppliesTo) > 0
}

// buildKeyForGroupingByAction returns a key made of p's action, dry-run flag
// and provider. A policy can make another one redundant only if their keys are
// equal.
func buildKeyForGroupingByAction(p *lintedPolicy) string {
	return fmt.Sprint(p.action(), " ", p.dryRun, " ", p.Spec.GetProvider().GetName())
}

// groupKeyOfEnforcedDenyPolicies is the key for looking up enforced DENY
// policies, which take precedence over ALLOW policies. It has the format of
// buildKeyForGroupingByAction: the action, the dry-run flag, and the provider,
// which is empty.
const groupKeyOfEnforcedDenyPolicies = "DENY false "
