package rollout

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
)

// This file compares siblings, which are Services that select the same pods. A
// policy that targets one of them does not protect the pods from the other.

// A siblingGap is a Service that reaches the pods of a guarded one, and lacks
// some of its policies.
type siblingGap struct {
	open, guarded *kubeObject
	policies      []kubeObject
	ports         []any // of open, which lead to ports that guarded also serves
}

// policiesOnlyFor returns the enforced AuthorizationPolicies that target the
// Service s, but neither target the Service or pod o nor have a copy that does.
func (sn *Snapshot) policiesOnlyFor(s, o *kubeObject) (found []kubeObject) {
	for _, p := range sn.policies {
		isEnforced := p.Kind == "AuthorizationPolicy" && !p.isDryRun()
		if isEnforced && p.targets("Service", s.Metadata.Name) && !sn.hasEquivalentFor(&p, o.Kind, o.Metadata.Name) {
			found = append(found, p)
		}
	}
	return found
}

// lacksPolicyOfSibling reports whether a Service for the pods behind o has a
// policy that the Service or pod o lacks.
func (sn *Snapshot) lacksPolicyOfSibling(o *kubeObject) bool {
	return slices.ContainsFunc(sn.Services, func(s kubeObject) bool {
		return sn.sharesPods(&s, o) && len(sn.policiesOnlyFor(&s, o)) > 0
	})
}

// checkSiblings warns about each Service that allows a request which a sibling
// denies with a policy of its own. That may be intended, so it is no failure.
func (c *policyChecker) checkSiblings() {
	for _, n := range c.scope {
		pending := c.findSiblingGaps(n)
		// A model can give each Service the policies of only one sibling.
		for len(pending) > 0 {
			var batch, rest []siblingGap
			inBatch := map[*kubeObject]bool{}
			for _, gap := range pending {
				if inBatch[gap.open] {
					rest = append(rest, gap)
				} else {
					batch = append(batch, gap)
				}
				inBatch[gap.open] = true
			}
			reported := c.checkSiblingGaps(n, batch)
			pending = slices.DeleteFunc(rest, func(gap siblingGap) bool { return reported[gap.open] })
		}
	}
}

// findSiblingGaps returns the gaps in the namespace n of which either Service
// uses the report's waypoint.
func (c *policyChecker) findSiblingGaps(n *Snapshot) (gaps []siblingGap) {
	usesWaypoint := map[string]bool{}
	for _, d := range c.destinations {
		usesWaypoint[objectKey(d.Kind, d.Namespace, d.Name)] = true
	}
	for i := range n.Services {
		guarded := &n.Services[i]
		if !slices.ContainsFunc(n.policies, func(p kubeObject) bool { return p.targets("Service", guarded.Metadata.Name) }) {
			continue
		}
		pods := n.podsOf(guarded)
		for j := range n.Services {
			open := &n.Services[j]
			shared := slices.IndexFunc(pods, open.selectsPod)
			areSiblings := i != j && shared >= 0
			concernsWaypoint := usesWaypoint[open.key()] || usesWaypoint[guarded.key()]
			if !areSiblings || !concernsWaypoint {
				continue
			}
			gap := siblingGap{
				open:     open,
				guarded:  guarded,
				policies: n.policiesOnlyFor(guarded, open),
				ports:    sharedPorts(open, guarded, pods[shared]),
			}
			if len(gap.policies) > 0 && len(gap.ports) > 0 {
				gaps = append(gaps, gap)
			}
		}
	}
	return gaps
}

// sharedPorts returns the ports of the Service a that lead to a port of pod to
// which the Service b also leads.
func sharedPorts(a, b, pod *kubeObject) (ports []any) {
	for _, port := range listAt(a.spec, "ports") {
		hasSameTarget := func(other any) bool { return pod.targetPort(other) == pod.targetPort(port) }
		if slices.ContainsFunc(listAt(b.spec, "ports"), hasSameTarget) {
			ports = append(ports, port)
		}
	}
	return ports
}

// targetPort returns the number of the port of the pod o to which servicePort
// leads. It returns a name that o does not declare as it is.
func (o *kubeObject) targetPort(servicePort any) any {
	target := lookupPath(servicePort, "targetPort")
	if target == nil {
		return lookupPath(servicePort, "port")
	}
	for _, container := range listAt(o.decode(), "spec", "containers") {
		for _, port := range listAt(container, "ports") {
			if lookupPath(port, "name") == target {
				return lookupPath(port, "containerPort")
			}
		}
	}
	return target
}

// checkSiblingGaps warns about the gaps that let a request through, and returns
// their open Services. No Service may be the open one of two gaps.
func (c *policyChecker) checkSiblingGaps(n *Snapshot, gaps []siblingGap) (reported map[*kubeObject]bool) {
	reported = map[*kubeObject]bool{}
	intended, modelErr := c.model(c.withoutGaps(n, gaps))
	for _, gap := range gaps {
		d := gap.open.destination()
		claim := fmt.Sprintf("%s reaches the pods of %s without %s", d, gap.guarded.destination(), describeObjects(gap.policies))
		var change *policydiff.DecisionChange
		err := modelErr
		if err == nil {
			// Pods that admit only the waypoint are protected.
			waypoint := c.set.WaypointPrincipal(n.effectiveWaypoint(gap.guarded).object())
			traffic := exceptClient(policydiff.TrafficTo(d, intended, intended), waypoint)
			change, err = policydiff.FindChangeIn(traffic, intended, c.set, d, policydiff.AllowsMore)
		}
		switch {
		case change != nil:
			c.report.addCheck("policy", Warning, fmt.Sprintf("%s: it allows %v", claim, &change.ExampleRequest), c.siblingHint(n, &gap))
		case err != nil:
			c.report.addNotChecked("policy", claim+", which may matter", err)
		default:
			continue
		}
		reported[gap.open] = true
	}
	return reported
}

// siblingHint returns the advice that closes gap, which is in the namespace n. It
// suggests only edits that cannot allow a request that is denied today.
func (c *policyChecker) siblingHint(n *Snapshot, gap *siblingGap) string {
	waypoint := waypointOf(c.set, gap.open.destination())
	if gap.open.isHeadless() || waypoint == noWaypoint {
		return fmt.Sprintf("Unless that is intended, add a DENY policy that selects the pods and has notPrincipals: [%s].",
			c.set.WaypointPrincipal(n.effectiveWaypoint(gap.guarded).object()))
	}
	hasAllowPolicy := slices.ContainsFunc(c.cluster.allPolicies(), func(p kubeObject) bool {
		onService := p.namespace() == n.namespaceName() && p.targets("Service", gap.open.Metadata.Name)
		return isAllowPolicy(p) && (onService || c.cluster.attachesToGateway(&p, waypoint))
	})
	if hasAllowPolicy && slices.ContainsFunc(gap.policies, isAllowPolicy) {
		return fmt.Sprintf("Unless that is intended, add a DENY policy for such requests that targets %s.", gap.open.destination())
	}
	return "Unless that is intended, name both Services in the policy's targetRefs."
}

// withoutGaps returns the cluster in which the open Service of each gap has only
// the shared ports, and the waypoint and the policies of the guarded one.
func (c *policyChecker) withoutGaps(n *Snapshot, gaps []siblingGap) objectSet {
	s := maps.Clone(c.objects)
	isOpen := map[string]bool{}
	imitators := map[string][]targetRef{} // by the name of the guarded Service
	for _, gap := range gaps {
		name := gap.open.Metadata.Name
		isOpen[name] = true
		guardedName := gap.guarded.Metadata.Name
		imitators[guardedName] = append(imitators[guardedName], targetRef{Kind: "Service", Name: name})
		s[gap.open.key()] = mergePatch(gap.guarded.decode(), jsonObject{
			"metadata": jsonObject{"name": name},
			"spec":     jsonObject{"ports": gap.ports},
		})
	}
	for _, p := range n.policies {
		var targets []targetRef
		for _, ref := range p.targetRefs() {
			if ref.Kind == "Service" {
				targets = append(targets, imitators[ref.Name]...)
			}
			if ref.Kind != "Service" || !isOpen[ref.Name] {
				targets = append(targets, ref)
			}
		}
		if len(p.targetRefs()) > 0 {
			s.setTargets(&p, targets)
		}
	}
	return s
}
