package lint

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A sameScopePolicyGroup holds, in input order, the policies that are attached
// to the same scope and have the same action, dry-run flag and provider.
type sameScopePolicyGroup struct {
	policies               []*lintedPolicy
	lazyShadowingRuleIndex *shadowingRuleIndex // built on first use
}

type policyScopeAndAction struct {
	manifest.PolicyAttachmentScope
	actionDryRunProviderKey string
}

// policyGroupsCoveringTargets returns, in groups, the policies that may apply
// wherever the policy p does. It considers only policies with the action,
// dry-run flag and provider that actionKey encodes (see
// groupKeyForPolicyAction), which may include p itself. The result can contain
// policies that apply to only some of p's targets; use isWithinScopeOf to
// filter them out.
func (l *linter) policiesWithSameOrWiderScope(p *lintedPolicy, actionKey string) []*sameScopePolicyGroup {
	if len(p.guaranteedAttachmentTargets) == 0 {
		return nil
	}
	var out []*sameScopePolicyGroup
	for _, at := range l.manifests.PolicyScopesThatApplyToProxy(&p.guaranteedAttachmentTargets[0].Target) {
		key := policyScopeAndAction{at, actionKey}
		list := l.policyGroups[key]
		if list == nil {
			list = &sameScopePolicyGroup{}
			for _, i := range l.manifests.PolicyIndexesInScope(at) {
				if o := l.policies[i]; o.actionDryRunProviderKey == actionKey {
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

// isWithinScopeOf reports whether the policy o applies to every target that p
// applies to.
func (p *lintedPolicy) targetsAreSubsetOf(o *lintedPolicy) bool {
	if p == o {
		return true
	}
	for i := range p.guaranteedAttachmentTargets {
		if !p.guaranteedAttachmentTargets[i].IsTargetedBy(o.Namespace, o.Spec) {
			return false
		}
	}
	return len(p.guaranteedAttachmentTargets) > 0
}

// groupKeyForPolicyAction returns a key made of p's action, dry-run flag and
// provider. A policy can make another one redundant only if their keys are
// equal.
func encodeActionDryRunAndProvider(p *lintedPolicy) string {
	return fmt.Sprint(p.action(), " ", p.dryRun, " ", p.Spec.GetProvider().GetName())
}

// enforcedDenyGroupKey is the value that groupKeyForPolicyAction returns for a
// DENY policy that is not a dry run. Such policies take precedence over ALLOW
// policies.
const nonDryRunDenyActionKey = "DENY false "
