package lint

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A policyGroup holds, in input order, the policies that have the same action
// key and are attached to the same scope.
type policyGroup struct {
	policies []*policy
	index    *coverIndex // built on first use
}

type policyGroupKey struct {
	manifest.Scope
	actionKey string
}

// enclosingGroups returns groups that together contain every policy that has
// the action key kind and applies wherever p does, including p itself if its
// key matches. The groups can contain other policies too; use isWithinScopeOf
// to filter them.
func (l *linter) enclosingGroups(p *policy, kind string) []*policyGroup {
	if len(p.targets) == 0 {
		return nil
	}
	var out []*policyGroup
	for _, at := range l.set.Scopes(&p.targets[0].Target) {
		key := policyGroupKey{at, kind}
		list := l.policyGroups[key]
		if list == nil {
			list = &policyGroup{}
			for _, i := range l.set.PolicyIndexesInScope(at) {
				if o := l.policies[i]; o.actionKey == kind {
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

// isWithinScopeOf reports whether o applies wherever p does.
func (p *policy) isWithinScopeOf(o *policy) bool {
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
func actionKeyOf(p *policy) string {
	return fmt.Sprint(p.action(), " ", p.dryRun, " ", p.Spec.GetProvider().GetName())
}

// denyActionKey is the action key of enforced DENY policies, which take
// precedence over ALLOW policies.
const denyActionKey = "DENY false "
