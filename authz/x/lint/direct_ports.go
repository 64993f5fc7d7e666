package lint

import (
	"slices"
	"strconv"
	"sync"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
	"github.com/gowaypoint/gowaypoint/internal/findingid"
)

// This file recognizes rules for direct ports. A direct port is a port of a pod to which
// no Service with a waypoint leads, such as a metrics port. Only a policy with a selector
// can open it.

// findDirectPortRules marks the rules that open only direct ports.
func (l *linter) findDirectPortRules() {
	closed := l.manifests.Mesh
	closed.Policies = make([]istio.Policy, len(l.policies))
	found := false
	for i, p := range l.policies {
		p.directPortRules = l.directPortRules(p)
		closed.Policies[i] = p.withoutDirectPortRules()
		found = found || len(p.directPortRules) > 0
	}
	if found {
		l.findEnforcersOfServicePorts = closed.Enforcements()
	}
}

// directPortRules returns the indexes of the rules of p that are limited to direct ports.
// There are none unless p is an ALLOW policy with a selector.
func (l *linter) directPortRules(p *lintedPolicy) map[int]bool {
	labels := p.Spec.GetSelector().GetMatchLabels()
	if !p.isAllow() || len(p.targetRefs) > 0 || len(labels) == 0 {
		return nil
	}
	workloads := sync.OnceValue(func() []*istio.Workload { return l.selectedWorkloads(p.Namespace, labels) })
	direct := map[int]bool{}
	for _, r := range p.expandedRules {
		direct[r.RuleIndex] = true
	}
	for _, r := range p.expandedRules {
		if !slices.ContainsFunc(r.Constraints, listsPorts) ||
			slices.ContainsFunc(workloads(), func(w *istio.Workload) bool { return l.concernsWaypoint(&r, w) }) {
			delete(direct, r.RuleIndex)
		}
	}
	return direct
}

// selectedWorkloads returns the workloads that a policy in namespace selects with labels.
func (l *linter) selectedWorkloads(namespace string, labels map[string]string) (selected []*istio.Workload) {
	if namespace != l.manifests.RootNamespace() {
		return l.manifests.WorkloadsWithLabels(namespace, labels)
	}
	for i := range l.manifests.Mesh.Workloads {
		if w := &l.manifests.Mesh.Workloads[i]; mesh.Selects(labels, w.Labels) {
			selected = append(selected, w)
		}
	}
	return selected
}

func listsPorts(t dnf.Constraint) bool { return t.Attribute.Kind == dnf.Port && len(t.Values) > 0 }

// concernsWaypoint reports whether the rule r of a policy for the pods of w may be meant
// for clients that come through a waypoint.
func (l *linter) concernsWaypoint(r *dnf.ExpandedRule, w *istio.Workload) bool {
	// Such a waypoint hides the client on every port.
	if len(r.Constraints) > 1 && l.hasWaypointForPodIPs(w) {
		return true
	}
	matches := func(port uint16) bool { return canMatchPort(r, strconv.Itoa(int(port))) }
	for _, s := range l.manifests.ServicesOf(w) {
		if s.Headless || (s.Waypoint == nil && !s.WaypointUnknown) {
			continue
		}
		for _, port := range s.Ports {
			podPort := l.manifests.PodPort(s.Object, port.Number, w)
			isUnknown := podPort == 0
			// A rule that names the Service's port by mistake is meant for its clients too.
			if isUnknown || matches(podPort) || matches(port.Number) {
				return true
			}
		}
	}
	return false
}

// withoutDirectPortRules returns p as it acts on the other ports. It still denies
// whatever no rule allows, even if it has no rule left.
func (p *lintedPolicy) withoutDirectPortRules() istio.Policy {
	policy := p.Policy.Policy
	if len(p.directPortRules) == 0 {
		return policy
	}
	policy.Spec = &securityv1beta1.AuthorizationPolicy{Selector: p.Spec.GetSelector()}
	for i, r := range p.Spec.GetRules() {
		if !p.directPortRules[i] {
			policy.Spec.Rules = append(policy.Spec.Rules, r)
		}
	}
	return policy
}

// pitfallsAtServicePorts returns the pitfalls that p would have if no policy opened a
// direct port. all holds those that it has with the policies as they are.
func (l *linter) pitfallsAtServicePorts(p *lintedPolicy, all []istio.Pitfall) []istio.Pitfall {
	if l.findEnforcersOfServicePorts == nil {
		return all
	}
	return l.findEnforcersOfServicePorts(new(p.withoutDirectPortRules())).Traps
}

// pitfallsHiddenByDirectPorts returns the pitfalls of p that only atServicePorts has. The
// main one is that a policy for a metrics port locks the waypoint out of the other ports.
func (l *linter) pitfallsHiddenByDirectPorts(p *lintedPolicy, all, atServicePorts []istio.Pitfall) []istio.Pitfall {
	// Whoever has accepted the selector may admit the waypoint in other files.
	mayLockOut := len(p.directPortRules) > 0 && l.isEnabledFor(p, findingid.SelectorBehindWaypoint)
	var hidden []istio.Pitfall
	for _, t := range atServicePorts {
		matters := t.ID == findingid.AroundWaypoint || (t.ID == findingid.WaypointDenied && mayLockOut)
		if matters && !slices.Contains(all, t) {
			hidden = append(hidden, t)
		}
	}
	return hidden
}
