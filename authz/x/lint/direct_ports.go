package lint

import (
	"slices"
	"strconv"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
	"github.com/gowaypoint/gowaypoint/internal/findingid"
)

// This file recognizes policies for direct ports. A direct port is a port of a pod to
// which no Service with a waypoint leads, such as a metrics port. Only a policy with a
// selector can open it.

// findDirectPortPolicies marks the policies that open only direct ports.
func (l *linter) findDirectPortPolicies() {
	closed := l.manifests.Mesh
	closed.Policies = l.manifests.IstioPolicies()
	found := false
	for i, p := range l.policies {
		if l.opensOnlyDirectPorts(p) {
			p.isForDirectPorts = true
			closed.Policies[i] = withoutRules(closed.Policies[i])
			found = true
		}
	}
	if found {
		l.findEnforcersOfServicePorts = closed.Enforcements()
	}
}

// opensOnlyDirectPorts reports whether p is an ALLOW policy with a selector, and each
// of its rules is limited to direct ports.
func (l *linter) opensOnlyDirectPorts(p *lintedPolicy) bool {
	labels := p.Spec.GetSelector().GetMatchLabels()
	if !p.isAllow() || len(p.targetRefs) > 0 || len(labels) == 0 || len(p.expandedRules) == 0 {
		return false
	}
	for _, r := range p.expandedRules {
		if !slices.ContainsFunc(r.Constraints, listsPorts) {
			return false
		}
	}
	for _, w := range l.selectedWorkloads(p.Namespace, labels) {
		if slices.ContainsFunc(p.expandedRules, func(r dnf.ExpandedRule) bool { return l.concernsWaypoint(&r, w) }) {
			return false
		}
	}
	return true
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
	for _, s := range l.manifests.ServicesOf(w) {
		if s.Waypoint == nil && !s.WaypointUnknown {
			continue
		}
		for _, port := range s.Ports {
			podPort := l.manifests.PodPort(s.Object, port.Number, w)
			isUnknown := podPort == 0
			// A rule that names the Service's port by mistake is meant for its clients too.
			if isUnknown || canMatchPort(r, strconv.Itoa(int(podPort))) || canMatchPort(r, strconv.Itoa(int(port.Number))) {
				return true
			}
		}
	}
	return false
}

// withoutRules returns the ALLOW policy p as it acts on the ports that its rules do not
// name, where it denies whatever no other policy allows.
func withoutRules(p istio.Policy) istio.Policy {
	p.Spec = &securityv1beta1.AuthorizationPolicy{Selector: p.Spec.GetSelector()}
	return p
}

// pitfallsAtServicePorts returns the pitfalls that p would have if no policy opened a
// direct port. all holds those that it has with the policies as they are.
func (l *linter) pitfallsAtServicePorts(p *lintedPolicy, all []istio.Pitfall) []istio.Pitfall {
	if l.findEnforcersOfServicePorts == nil {
		return all
	}
	policy := p.Policy.Policy
	if p.isForDirectPorts {
		policy = withoutRules(policy)
	}
	return l.findEnforcersOfServicePorts(&policy).Traps
}

// pitfallsHiddenByDirectPorts returns the pitfalls of p that only atServicePorts has. The
// main one is that a policy for a metrics port locks the waypoint out of the other ports.
func pitfallsHiddenByDirectPorts(p *lintedPolicy, all, atServicePorts []istio.Pitfall) (hidden []istio.Pitfall) {
	// An annotation may say that the policy that admits the waypoint is in other files.
	mayLockOut := p.isForDirectPorts && !slices.Contains(p.disabledLintRules, findingid.SelectorBehindWaypoint)
	for _, t := range atServicePorts {
		matters := t.ID == findingid.AroundWaypoint || (t.ID == findingid.WaypointDenied && mayLockOut)
		if matters && !slices.Contains(all, t) {
			hidden = append(hidden, t)
		}
	}
	return hidden
}
