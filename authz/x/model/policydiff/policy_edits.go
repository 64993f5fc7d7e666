package policydiff

import (
	"cmp"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// This file finds the edited policies, and says which of them change a decision.

// maxTestedEdits limits the edits that are tested one by one, because each test
// compiles all policies.
const maxTestedEdits = 32

// attributeChanges sets AffectsDecisions in the edits that are responsible for a change.
func (r *Report) attributeChanges(before, after *evaluator) error {
	decides := map[policyName]bool{}
	for _, c := range r.Changes {
		for _, outcome := range c.outcomes().all() {
			decides[policyName{outcome.DecidingRule.Namespace, outcome.DecidingRule.Name}] = true
		}
	}
	var rest []*PolicyEdit
	for i := range r.PolicyEdits {
		e := &r.PolicyEdits[i]
		if len(r.PolicyEdits) > maxTestedEdits {
			e.AffectsDecisions = decides[e.policy()]
		} else if err := r.markEffective(before, after, e); err != nil {
			return err
		}
		if !e.AffectsDecisions {
			rest = append(rest, e)
		}
	}
	if rest == nil {
		return nil
	}
	// Edits that have the same effect can hide each other.
	return r.markEffective(before, after, rest...)
}

// markEffective sets AffectsDecisions in all of edits if together they are
// responsible for any changed authorization decision in the report.
//
// The edits are tested in two ways: they are applied to the old policies, and
// reverted in the new policies. They are responsible if either test changes
// the decision for one of the report's example requests.
func (r *Report) markEffective(before, after *evaluator, edits ...*PolicyEdit) error {
	evaluators := Pair[*evaluator]{before, after}
	for side, own := range evaluators.all() {
		swapped := own.cloneWithPoliciesReplaced(edits, evaluators.at(side.other()).enforcedPolicies)
		for _, c := range r.Changes {
			for i := range c.sampleRequests {
				a := swapped.authorizeRequest(&c.sampleRequests[i]).Decision
				b := own.authorizeRequest(&c.sampleRequests[i]).Decision
				if err := cmp.Or(swapped.err, own.err); err != nil {
					return err
				}
				if a != b {
					for _, e := range edits {
						e.AffectsDecisions = true
					}
					return nil
				}
			}
		}
	}
	return nil
}

// diffPolicies compares the policies in before and after, pairing them by
// namespace and name. The result edits lists the policies that were added,
// removed or changed. The result all combines the old and new policies in one
// list, with the edited ones first.
func diffPolicies(before, after []istio.Policy) (edits []PolicyEdit, all []istio.Policy) {
	var same []istio.Policy
	byName := func(list []istio.Policy) map[policyName]*istio.Policy {
		out := make(map[policyName]*istio.Policy, len(list))
		for i := range list {
			out[nameOf(&list[i])] = &list[i]
		}
		return out
	}
	was, is := byName(before), byName(after)
	for i := range before {
		p := &before[i]
		o := is[nameOf(p)]
		switch {
		case o == nil:
			edits = append(edits, PolicyEdit{Namespace: p.Namespace, Name: p.Name, ChangeType: Removed})
			all = append(all, *p)
		case !manifest.SamePolicy(o, p):
			edits = append(edits, PolicyEdit{Namespace: p.Namespace, Name: p.Name, ChangeType: Changed})
			all = append(all, *p, *o)
		default:
			same = append(same, *p)
		}
	}
	for i := range after {
		if p := &after[i]; was[nameOf(p)] == nil {
			edits = append(edits, PolicyEdit{Namespace: p.Namespace, Name: p.Name, ChangeType: Added})
			all = append(all, *p)
		}
	}
	return edits, append(all, same...)
}
