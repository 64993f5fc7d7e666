package rollout

import (
	"maps"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// bypassGuideURL explains how to close the ways around a waypoint, and what that breaks.
const bypassGuideURL = guidesURL + "security.md#prevent-waypoint-bypass"

// checkBypass warns about each Service whose policies a client can avoid by connecting
// to its pods directly. That is Istio's default, and closing the pods also shuts out
// Prometheus and clients outside the mesh, so it is no failure.
func (c *policyChecker) checkBypass() {
	open, err := c.findBypassable(c.guardedServices())
	if err != nil {
		c.report.addNotChecked("bypass", "whether clients can bypass the waypoint", err)
	}
	for _, d := range open {
		c.report.addCheck("bypass", Warning,
			"clients can bypass the waypoint and the policies of "+d.String()+", for example by pod IP, headless Service, "+
				"NodePort or ingress gateway, or from outside the mesh ["+findingid.AroundWaypoint+"]",
			"See "+bypassGuideURL)
	}
}

// guardedServices returns the destinations with pods of their own, for which the
// waypoint enforces a policy that can deny requests.
func (c *policyChecker) guardedServices() []istio.Object {
	isGuarded := map[istio.Object]bool{}
	for i := range c.set.Policies {
		p := &c.set.Policies[i].Policy
		if manifest.IsDryRun(p) || p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_AUDIT {
			continue
		}
		for _, d := range c.guardedHere(p) {
			isGuarded[d] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(c.destinations), func(d istio.Object) bool {
		return !isGuarded[d] || d.Kind == "Workload"
	})
}

// findBypassable returns those of services for which lint reports "around-waypoint".
// Each gets a policy of its own, because lint names only a few for a Gateway's policy.
func (c *policyChecker) findBypassable(services []istio.Object) ([]istio.Object, error) {
	if len(services) == 0 {
		return nil, nil
	}
	objects := maps.Clone(c.objects)
	for _, d := range services {
		target := targetRef{Kind: d.Kind, Name: d.Name}
		if d.Kind == "ServiceEntry" {
			target.Group = "networking.istio.io"
		}
		objects.putPolicy(d.Namespace, "gowaypoint-status."+d.Kind+"."+d.Name, jsonObject{"targetRefs": []targetRef{target}})
	}
	set, err := c.model(objects)
	if err != nil {
		return nil, err
	}
	isOpen := map[istio.Object]bool{}
	for _, e := range lint.Enforcements(set) {
		for _, pitfall := range e.Traps {
			if pitfall.ID == findingid.AroundWaypoint {
				isOpen[pitfall.Service] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(services), func(d istio.Object) bool {
		// Pods whose policies are unknown only seem to admit every client.
		n := c.cluster.in(d.Namespace)
		return !isOpen[d] || n == nil || n.readError(policyKind) != nil
	}), nil
}
