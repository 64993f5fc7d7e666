package manifest

import (
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

const (
	labelCanary          = "istio.io/use-waypoint-canary"
	labelCanaryNamespace = "istio.io/use-waypoint-canary-namespace"
)

// CanaryWaypoint returns the second waypoint with which service splits its
// traffic, or nil if there is none.
func (s *Set) CanaryWaypoint(service istio.Object) *istio.Object {
	return s.resources.canaryWaypoints[service]
}

// recordCanary records the canary of s, whose own waypoint must be resolved. A
// Service inherits the canary of its Namespace only together with the waypoint.
func (r *resources) recordCanary(s *parsedService) {
	from := s.labels
	_, hasOwnCanary := from[labelCanary]
	_, hasOwnWaypoint := from[mesh.LabelUseWaypoint]
	if !hasOwnCanary && !hasOwnWaypoint {
		from = r.namespaceLabels[s.Namespace]
	}
	namespace, name := mesh.WaypointNamed(s.Namespace, from, labelCanary, labelCanaryNamespace)
	if name == "" || s.Waypoint == nil {
		return
	}
	if r.canaryWaypoints == nil {
		r.canaryWaypoints = map[istio.Object]*istio.Object{}
	}
	r.canaryWaypoints[s.Object] = new(GatewayObject(namespace, name))
}
