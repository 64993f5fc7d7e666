package authzcmd

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// isElsewhere knows the reasons of istio.Skipped for a policy that is for something else, which is nothing to be told.
func isElsewhere(why string) bool {
	return slices.Contains([]string{otherTargets, "selects other pods", "applies to another namespace", "has targetRefs, so only " +
		"waypoints and gateways enforce it"}, why)
}

const otherTargets = "targets other resources"

// leftOut are the policies, and parts of them, that no proxy on the way counts. Those that a waypoint leaves to the pods' own proxies are for other pods
// if these do not count them either.
func leftOut(all []answered) []istio.Skipped {
	var out []istio.Skipped
	seen := map[istio.Skipped]bool{}
	for i := range all {
		for j, a := range all[i].all {
			if a.as.subject.rules == nil {
				continue
			}
			for _, k := range a.as.subject.rules.Skipped {
				if (i > 0 || j > 0) && isElsewhere(k.Why) || counts(all, a.as.subject, &k) {
					continue
				}
				if a.as.subject.target.Object.Kind != "Gateway" && (strings.HasPrefix(k.Why, "has a selector") || strings.HasPrefix(k.Why, "has no targetRefs")) {
					k.Why = otherTargets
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

// counts tells whether another proxy than that of s looks at a policy which it leaves out as a whole.
func counts(all []answered, s *subject, k *istio.Skipped) bool {
	p := s.set.Policy(k.Namespace, k.Name)
	if p == nil || strings.HasPrefix(k.Why, "rules[") || s.target.Names(p.Namespace, p.Spec) {
		return false
	}
	return slices.ContainsFunc(all, func(o answered) bool {
		return slices.ContainsFunc(o.all, func(a *asked) bool {
			return a.as.subject != s && a.as.subject.target != nil && a.as.subject.target.Names(p.Namespace, p.Spec)
		})
	})
}

// notCounted names the policies that were read and that nobody would expect to be passed over.
func notCounted(all []answered) []string {
	var out []string
	others, count := 0, map[string]int{}
	s := all[0].all[0].as.subject
	for _, k := range leftOut(all) {
		if isElsewhere(k.Why) {
			others++
			continue
		}
		if count[k.Why]++; count[k.Why] <= listed {
			out = append(out, s.policyName(k.Namespace, k.Name)+": "+k.Why)
		}
	}
	for _, why := range slices.Sorted(maps.Keys(count)) {
		if more := count[why] - listed; more > 0 {
			out = append(out, fmt.Sprintf("%d more policies: %s", more, strings.TrimSuffix(why, "; use targetRefs to target "+
				"the Service or Gateway")))
		}
	}
	nothing := !slices.ContainsFunc(all, func(o answered) bool {
		return slices.ContainsFunc(o.all, func(a *asked) bool { return len(a.as.subject.chain) > 0 })
	})
	if others > 0 && nothing {
		out = append(out, fmt.Sprintf("no policy in the input applies to %s (policies for other targets%s: %d)", manifest.ObjectName(s.target.Object), s.otherTargets(), others))
	}
	return out
}
