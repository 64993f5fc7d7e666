package lint

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A policyGroup holds, in input order, the policies that are attached to the
// same scope and have the same action, dry-run flag and provider.
type policyGroup struct {
	policies []*lintedPolicy
	index    *coveringRuleIndex // built on first use
}

type policyGroupKey struct {
	manifest.AttachmentScope
	actionKey string
}

// enclosingPolicyGroups returns groups of policies that together contain every
// policy that applies to all targets of p and has the action, dry-run flag and
// provider encoded in actionKey (see actionKeyOf). That includes p itself if
// its key matches. The groups can contain other policies too; use
// isWithinScopeOf to filter them.
func (l *linter) enclosingPolicyGroups(p *lintedPolicy, actionKey string) []*policyGroup {
	if len(p.targets) == 0 {
		return nil
	}
	var out []*policyGroup
	for _, at := range l.manifests.AttachmentScopesFor(&p.targets[0].Target) {
		key := policyGroupKey{at, actionKey}
		list := l.policyGroups[key]
		if list == nil {
			list = &policyGroup{}
			for _, i := range l.manifests.PolicyIndexesInScope(at) {
				if o := l.policies[i]; o.actionKey == actionKey {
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
func (p *lintedPolicy) isWithinScopeOf(o *lintedPolicy) bool {
	if p == o {
		return true
	}
	for i := range p.targets {
		if !p.targets[i].IsTargetedBy(o.Namespace, o.Spec) {
			return false
		}
	}
	return len(p.targets) > 0
}

// actionKeyOf returns a key made of p's action, dry-run flag and provider. A
// policy can make another one redundant only if their keys are equal.
func actionKeyOf(p *lintedPolicy) string {
	return fmt.Sprint(p.action(), " ", p.dryRun, " ", p.Spec.GetProvider().GetName())
}

// denyActionKey is the value that actionKeyOf returns for a DENY policy that is
// not a dry run. Such policies take precedence over ALLOW policies.
const denyActionKey = "DENY false "
