package traffic

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
)

// A generated policy for pods admits the waypoint that the input gives their Service. This
// file finds the other waypoints that need access, such as one that a command has chosen.

// recordForwarders records the waypoints that may have sent e to the pods of service.
func (pg *PolicyGenerator) recordForwarders(e *LogEntry, service istio.Object) {
	if pg.forwarders == nil {
		pg.forwarders = map[istio.Object][]istio.Object{}
	}
	if namespace, name, ok := strings.Cut(e.waypoint, "/"); ok && !e.WasDenied {
		pg.forwarders[service] = appendOnce(pg.forwarders[service], gateway(namespace, name))
	}
	// Without an identity or a host, a waypoint's entry for a route looks like a sidecar's.
	if e.loggedByClientProxy && pg.Mesh != nil {
		pg.initRoutes()
		for _, called := range pg.routes.routedFrom[service] {
			if w := pg.Mesh.Service(called).Waypoint; w != nil {
				pg.forwarders[service] = appendOnce(pg.forwarders[service], gateway(w.Namespace, w.Name))
			}
		}
	}
}

// DescribeDeniedWaypoints returns a sentence for each waypoint that sends requests to pods
// whose generated policies do not admit it. suggested is the input together with policies,
// the result of [PolicyGenerator.Policies].
func (pg *PolicyGenerator) DescribeDeniedWaypoints(suggested *manifest.Set, policies []GeneratedPolicy) (all []string) {
	for service, waypoints := range pg.forwarders {
		s := pg.findService(service)
		var atPods []GeneratedPolicy
		for _, p := range policies {
			sharesPods := s != nil && p.Selector != nil && p.Service.Namespace == s.Namespace &&
				mesh.Selects(p.Selector, s.Selector)
			if p.UsesWorkloadSelector && (p.Service == service || sharesPods) {
				atPods = append(atPods, p)
			}
		}
		for _, w := range waypoints {
			admits := func(p GeneratedPolicy) bool { return p.admits(suggested.WaypointPrincipal(w)) }
			if atPods != nil && !slices.ContainsFunc(atPods, admits) {
				all = append(all, fmt.Sprintf("policy %s/%s does not admit the waypoint %s/%s, which sends requests to the pods of %s; "+
					"add its identity to the policy, or correct the label %s in the input.",
					service.Namespace, atPods[0].Name, w.Namespace, w.Name,
					manifest.ObjectName(service), mesh.LabelUseWaypoint))
			}
		}
	}
	slices.Sort(all)
	return all
}
