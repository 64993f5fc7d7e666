package traffic

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// Services are often enrolled in a waypoint with kubectl or istioctl, so their manifests
// can lack the label. Their pods then seem to see the clients, although they see only the
// waypoint. This file finds that mistake in the traffic that a waypoint has reported.

// ShowsMissingWaypoint reports whether e, a request to service, is from a waypoint
// that set does not give that Service.
func (e *LogEntry) ShowsMissingWaypoint(set *manifest.Set, service istio.Object) bool {
	isService := service.Kind == "Service" || service.Kind == "ServiceEntry"
	return e.atWaypoint && isService && set.MayLackWaypoint(service)
}

// maxNamedServices limits the list in a [MissingWaypointError]. One missing label can
// concern every Service of a namespace.
const maxNamedServices = 5

// MissingWaypointError returns the error for one or more Services for which
// [LogEntry.ShowsMissingWaypoint] is true.
func MissingWaypointError(set *manifest.Set, services ...istio.Object) error {
	var names []string
	for _, o := range services {
		name := manifest.ObjectName(o)
		if w := set.RejectingWaypoint(o); w != nil {
			name += " (which the allowedRoutes of " + manifest.ObjectName(*w) + " exclude)"
		}
		names = append(names, name)
	}
	slices.Sort(names)
	list := strings.Join(names[:min(len(names), maxNamedServices)], ", ")
	if more := len(names) - maxNamedServices; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	return fmt.Errorf("a waypoint reported requests to %s, for which the input has no waypoint; "+
		"in the input, set the label %s on the Namespace or the Service to the waypoint's name, or to \"none\" if it is no longer used, "+
		"and set %s if the waypoint is in another namespace",
		list, mesh.LabelUseWaypoint, mesh.LabelUseWaypointNamespace)
}

// possibleWaypoints returns the waypoints that may have reported e, a request to service.
func (e *LogEntry) possibleWaypoints(set *manifest.Set, service istio.Object) []istio.Object {
	// Metrics name the waypoint's Deployment, which usually has the name of its Gateway.
	namespace, name, isNamed := strings.Cut(e.waypoint, "/")
	all := set.WaypointsFor(service.Namespace, "service")
	switch {
	case isNamed && (len(all) == 0 || set.GatewayByName(namespace, name) != nil):
		return []istio.Object{{Namespace: namespace, Name: name}}
	case len(all) == 0:
		return []istio.Object{{Namespace: service.Namespace, Name: "waypoint"}} // istioctl's default name
	case isNamed:
		return append(all, istio.Object{Namespace: namespace, Name: name}) // a command may have created it
	}
	return all
}

// recordMissingWaypoint records service if e shows that pg.Mesh lacks its waypoint.
func (pg *PolicyGenerator) recordMissingWaypoint(e *LogEntry, service istio.Object) {
	if pg.Mesh == nil || pg.missingWaypoints[service] != nil || !e.ShowsMissingWaypoint(pg.Mesh, service) {
		return
	}
	if pg.missingWaypoints == nil {
		pg.missingWaypoints = map[istio.Object][]istio.Object{}
	}
	pg.missingWaypoints[service] = e.possibleWaypoints(pg.Mesh, service)
}

// CheckWaypoints returns an error if policies, the result of [PolicyGenerator.Policies],
// would leave a Service open or deny its waypoint because pg.Mesh lacks that waypoint.
func (pg *PolicyGenerator) CheckWaypoints(policies []GeneratedPolicy) error {
	wrong := map[istio.Object]bool{}
	for o := range pg.missingWaypoints {
		s := pg.Mesh.Service(o)
		if s == nil || s.WaypointUnknown {
			continue // the requests get a policy at the waypoint
		}
		// So do those to a ServiceEntry without pods, but that policy would not keep the
		// restrictions of an existing one.
		if o.Kind == "Service" || len(s.Selector) > 0 || pg.Mesh.IsTargeted(o) {
			wrong[o] = true
		}
	}
	for _, p := range policies {
		waypoints := pg.missingWaypoints[p.Service]
		isAdmitted := func(w istio.Object) bool { return p.admits(pg.Mesh.WaypointPrincipal(w)) }
		if waypoints != nil && p.UsesWorkloadSelector && !slices.ContainsFunc(waypoints, isAdmitted) {
			wrong[p.Service] = true
		}
	}
	if len(wrong) == 0 {
		return nil
	}
	// Metrics name only the backend of a route. If that alone got the label, the Service
	// that the clients call would get no policy.
	routes := NewAttribution(pg.Mesh)
	for _, backend := range slices.Collect(maps.Keys(wrong)) {
		for _, called := range routes.routedFrom[backend] {
			if pg.Mesh.MayLackWaypoint(called) {
				wrong[called] = true
			}
		}
	}
	return MissingWaypointError(pg.Mesh, slices.Collect(maps.Keys(wrong))...)
}

// admits reports whether p has a rule for the client with the given identity, other than
// one for scrapes. It ignores the trust domain, which the input may not show.
func (p *GeneratedPolicy) admits(principal string) bool {
	client, _ := istioname.ParsePrincipal(principal)
	isClient := func(listed string) bool { return strings.HasSuffix(listed, client.Path()) }
	return slices.ContainsFunc(p.Rules, func(r GeneratedRule) bool {
		return !r.Scrape && (len(r.Principals) == 0 || slices.ContainsFunc(r.Principals, isClient))
	})
}

// CheckWaypoint returns an error if the input lacks the waypoint that reported e, and the
// decision through that waypoint may differ from decided, the result of [Replayer.Decide].
func (r *Replayer) CheckWaypoint(e *LogEntry, decided ReplayResult) error {
	service := decided.withoutWaypoint
	if r.TargetOptions.Waypoint != "" || !e.ShowsMissingWaypoint(r.Manifests, service) {
		return nil
	}
	if e.mayBeRouted && !slices.Contains(r.attribution().Candidates(e), service) {
		return nil // the backend of a route needs no label
	}
	// The assumptions of these evaluations are not those of the result.
	notes := r.AssumptionNotes
	defer func() { r.AssumptionNotes = notes }()
	for _, w := range e.possibleWaypoints(r.Manifests, service) {
		through, err := r.decideThrough(w.Namespace+"/"+w.Name, e)
		if err != nil || through.Decision != decided.Decision {
			return MissingWaypointError(r.Manifests, service)
		}
	}
	return nil
}

// SkipsWaypoint reports whether path does not start at a waypoint.
func SkipsWaypoint(path proxypath.ProxySequence) bool {
	return len(path.Proxies) == 0 || path.Proxies[0].Enforcer != istio.ByWaypoint
}
