package traffic

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A generated policy for pods admits the waypoint that the input gives their Service. This
// file finds the other waypoints that need access, such as one that a command has chosen.

// recordForwarder records the waypoint that has reported e, a request to service.
func (pg *PolicyGenerator) recordForwarder(e *LogEntry, service istio.Object) {
	if pg.forwarders == nil {
		pg.forwarders = map[istio.Object][]istio.Object{}
	}
	if namespace, name, ok := strings.Cut(e.waypoint, "/"); ok && !e.WasDenied {
		pg.forwarders[service] = appendOnce(pg.forwarders[service], gateway(namespace, name))
	}
}

// routingWaypoints returns the waypoints whose routes lead to service, unless the log
// shows who calls its pods.
func (pg *PolicyGenerator) routingWaypoints(service istio.Object) (all []istio.Object) {
	// Without an identity or a host, a waypoint's entry for a route looks like a sidecar's.
	if seen := pg.reporters[service]; !seen.client || seen.pods || pg.Mesh == nil {
		return nil
	}
	pg.initRoutes()
	for _, called := range pg.routes.routedFrom[service] {
		if w := pg.Mesh.Service(called).Waypoint; w != nil {
			all = append(all, *w)
		}
	}
	return all
}

// checkForwarders returns an error if a waypoint sends requests to the pods of a Service, and
// the generated policies for those pods do not admit it.
func (pg *PolicyGenerator) checkForwarders(policies []GeneratedPolicy) error {
	inNamespace := map[string][]*GeneratedPolicy{}
	for i := range policies {
		if p := &policies[i]; p.UsesWorkloadSelector {
			inNamespace[p.Service.Namespace] = append(inNamespace[p.Service.Namespace], p)
		}
	}
	var messages []string
	for service := range pg.reporters {
		s := pg.findService(service)
		atPods := slices.DeleteFunc(slices.Clone(inNamespace[service.Namespace]), func(p *GeneratedPolicy) bool {
			sharesPods := s != nil && p.Selector != nil && mesh.Selects(p.Selector, s.Selector)
			return p.Service != service && !sharesPods
		})
		for _, w := range slices.Concat(pg.forwarders[service], pg.routingWaypoints(service)) {
			principal := pg.waypointPrincipal(w)
			admits := func(p *GeneratedPolicy) bool { return p.admits(principal) }
			if len(atPods) > 0 && !slices.ContainsFunc(atPods, admits) {
				messages = append(messages, fmt.Sprintf("policy %s/%s would deny the waypoint %q, which sends requests to the pods of %s; "+
					"correct the label %s in the input, or add the log or metrics of the pods' ztunnel; "+
					"if the waypoint reaches the pods without mutual TLS, enable that first",
					service.Namespace, atPods[0].Name, w.Namespace+"/"+w.Name, manifest.ObjectName(service), mesh.LabelUseWaypoint))
			}
		}
	}
	if messages == nil {
		return nil
	}
	return errors.New(slices.Min(messages))
}

// waypointPrincipal returns the identity of the waypoint w. Without manifests, it assumes
// Istio's defaults, by which the service account is named after the Gateway.
func (pg *PolicyGenerator) waypointPrincipal(w istio.Object) string {
	if pg.Mesh != nil {
		return pg.Mesh.WaypointPrincipal(w)
	}
	return istioname.Principal{
		TrustDomain:    manifest.DefaultTrustDomain,
		Namespace:      w.Namespace,
		ServiceAccount: w.Name,
	}.String()
}
