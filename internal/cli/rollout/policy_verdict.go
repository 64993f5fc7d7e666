package rollout

import (
	"encoding/json"
	"slices"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/policydiff"
)

// A PolicyVerdict is the opinion of [Status] on the pitfalls of one policy.
type PolicyVerdict struct {
	// Failures holds the pitfalls that keep the policy from working as written.
	Failures []istio.Pitfall
	// Warnings holds those that may be intended. Mere advice is left out.
	Warnings []istio.Pitfall
}

// JudgePolicy rates the pitfalls in e, the enforcement of p in set, as [Status]
// does. It needs no cluster. It returns an error if it could not determine the
// effect of a pitfall.
func JudgePolicy(set *manifest.Set, p *istio.Policy, e istio.Enforcement) (PolicyVerdict, error) {
	enforcers := len(e.By)
	for _, trap := range e.Traps {
		if trap.ID == "waypoint-unused" {
			enforcers--
		}
	}
	var v PolicyVerdict
	searched := map[string]bool{}
	for _, trap := range e.Traps {
		result := pitfallResult(trap.ID, enforcers > 0, false)
		if trap.ID == "sees-waypoint-identity" || trap.ID == "waypoint-denied" {
			if searched[trap.ID] {
				continue
			}
			searched[trap.ID] = true
			var err error
			if result, err = judgePodPolicy(set, p, e, trap.ID); err != nil {
				return v, err
			}
		}
		switch result {
		case Failed:
			v.Failures = append(v.Failures, trap)
		case Warning:
			v.Warnings = append(v.Warnings, trap)
		case Passed:
		}
	}
	return v, nil
}

// judgePodPolicy rates a pitfall of p, which selects pods behind a waypoint, by its
// effect on the requests to the Services of those pods.
func judgePodPolicy(set *manifest.Set, p *istio.Policy, e istio.Enforcement, pitfall string) (CheckResult, error) {
	c := &policyChecker{report: &StatusReport{OK: true}, set: set}
	isGuarded := map[string]bool{}
	for _, by := range e.By {
		isGuarded[by.Guards.Name] = true
	}
	for _, w := range set.Workloads(p.Namespace) {
		for _, s := range set.ServicesOf(w) {
			if isGuarded[w.Name] && s.Waypoint != nil && !slices.Contains(c.destinations, s.Object) {
				c.destinations = append(c.destinations, s.Object)
			}
		}
	}
	if pitfall == "sees-waypoint-identity" {
		isEvaded, err := c.isPodPolicyEvaded(p)
		if isEvaded {
			return Failed, nil
		}
		return Passed, err
	}
	var podPolicies []kubeObject
	for i := range set.Policies {
		if other := &set.Policies[i].Policy; len(manifest.TargetRefs(other)) == 0 {
			podPolicies = append(podPolicies, kubeObject{raw: []byte(encodeJSON(other.Spec))})
		}
	}
	c.checkPodsAdmit(podPolicies)
	switch {
	case !c.report.OK:
		return Failed, nil
	case len(c.report.Checks) > 0:
		return Warning, nil
	}
	return Passed, nil
}

// isPodPolicyEvaded reports whether one of c.destinations allows a request that
// ztunnel would deny because of p, if no waypoint hid the client's identity. It is
// the counterpart of [policyChecker.evadesPodPolicy] for a model without a cluster.
func (c *policyChecker) isPodPolicyEvaded(p *istio.Policy) (bool, error) {
	// Rule 0 sets apart the clients without an identity, which cannot use a waypoint.
	plaintext := &securityv1beta1.Rule_From{Source: &securityv1beta1.Source{NotPrincipals: []string{"*"}}}
	alone := *p
	alone.Spec = proto.CloneOf(p.Spec)
	alone.Spec.Rules = []*securityv1beta1.Rule{{From: []*securityv1beta1.Rule_From{plaintext}}}
	for _, rule := range p.Spec.GetRules() {
		var fields any
		if err := json.Unmarshal([]byte(encodeJSON(rule)), &fields); err != nil {
			return false, err
		}
		// A rule that exempts a waypoint is meant for the clients that bypass it.
		if !c.namesWaypoint(fields, p.Namespace) {
			alone.Spec.Rules = append(alone.Spec.Rules, rule)
		}
	}
	if len(alone.Spec.GetRules()) == 1 {
		return false, nil
	}
	intended := c.set.WithPolicies([]manifest.Policy{{Policy: alone}})
	for i := range intended.Mesh.Services {
		intended.Mesh.Services[i].Waypoint = nil
	}
	for i := range intended.Mesh.Workloads {
		intended.Mesh.Workloads[i].Waypoint = nil
	}
	evades := func(change *policydiff.DecisionChange) bool {
		return change.ChangeInPermissiveness() > 0 && change.Before.DecidingRule.Rule > 0
	}
	for _, d := range c.destinations {
		change, err := findChange(intended, c.set, d, policydiff.TrafficTo(d, intended, c.set), evades)
		if change != nil || err != nil {
			return change != nil, err
		}
	}
	return false, nil
}
