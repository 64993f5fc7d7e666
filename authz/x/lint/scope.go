package lint

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// peers are the policies of one kind that are attached in one way, in the order of the input, with what each of them matches.
type policyGroup struct {
	policies []*policy
	index    *coverIndex // made when it is asked for
}

type policyGroupKey struct {
	manifest.Scope
	actionKey string
}

// over are the lists in which all policies of a kind are that hold wherever p does, itself among them. They have others too; see within.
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

// within reports whether o holds wherever p does.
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

// kindOf tells apart policies of which none makes another one superfluous.
func actionKeyOf(p *policy) string {
	return fmt.Sprint(p.action(), " ", p.dryRun, " ", p.Spec.GetProvider().GetName())
}

// denying is the kind of the policies that come before those that allow.
const denyActionKey = "DENY false "
