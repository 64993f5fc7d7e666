package rollout

import (
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/internal/findingid"
)

// A PolicyVerdict is the opinion of [Status] on the pitfalls of one policy.
type PolicyVerdict struct {
	// Failures holds the pitfalls that keep the policy from working as written.
	Failures []istio.Pitfall
	// Warnings holds those that may be intended. Mere advice is left out.
	Warnings []istio.Pitfall
}

func (v *PolicyVerdict) add(pitfall istio.Pitfall, result CheckResult) {
	switch result {
	case Failed:
		v.Failures = append(v.Failures, pitfall)
	case Warning:
		v.Warnings = append(v.Warnings, pitfall)
	case Passed:
	}
}

// JudgePolicy rates the pitfalls in e, the enforcement of p in set, as [Status]
// does. It needs no cluster. It returns an error if it could not determine the
// effect of a pitfall.
func JudgePolicy(set *manifest.Set, p *istio.Policy, e istio.Enforcement) (PolicyVerdict, error) {
	var v PolicyVerdict
	hidden, err := FindHiddenClient(set, p, e, func(d istio.Object) bool { return d.Namespace == p.Namespace })
	if err != nil {
		return v, err
	}
	for _, pitfall := range e.Traps {
		pitfall.Fix = pitfallHint(&pitfall)
		v.add(pitfall, pitfallResult(pitfall.ID, isEnforced(e), false))
	}
	v.add(judgeAdmission(set, p, e))
	if hidden != nil {
		v.Failures = append(v.Failures, *hidden)
	}
	return v, nil
}

// IsBypassedByHeadless reports whether a headless Service allows a request that the
// given policies would deny at the waypoint, if the Service had a cluster IP.
func IsBypassedByHeadless(set *manifest.Set, service, waypoint istio.Object, policies ...*istio.Policy) (bool, error) {
	// ALLOW policies add up, so one denies only what the others do not allow.
	isAllow := func(p *istio.Policy) bool { return p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW }
	hasAllow := slices.ContainsFunc(policies, isAllow)
	intended := set.WithPolicies(slices.DeleteFunc(slices.Clone(set.Policies), func(other manifest.Policy) bool {
		isGiven := slices.ContainsFunc(policies, func(p *istio.Policy) bool {
			return p.Namespace == other.Namespace && p.Name == other.Name
		})
		addsUp := hasAllow && isAllow(&other.Policy) && len(manifest.TargetRefs(&other.Policy)) > 0
		return !isGiven && !addsUp
	}))
	for i := range intended.Mesh.Services {
		if s := &intended.Mesh.Services[i]; s.Object == service {
			s.Headless = false
			s.Waypoint = &waypoint
		}
	}
	change, err := findChange(intended, set, service, allowsMore)
	return change != nil, err
}

// MayServeHTTP reports whether a Service has a port that is not declared as TCP.
// A headless Service without ports leads to all ports of its pods.
func MayServeHTTP(set *manifest.Set, service istio.Object) bool {
	ports := set.Ports(service)
	return len(ports) == 0 || slices.ContainsFunc(ports, func(p istio.Port) bool { return p.HTTP })
}

// isEnforced reports whether some enforcer in e is not an unused waypoint.
func isEnforced(e istio.Enforcement) bool {
	unused := 0
	for _, pitfall := range e.Traps {
		if pitfall.ID == findingid.WaypointUnused {
			unused++
		}
	}
	return len(e.By) > unused
}
