package lint

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/namedcallers"
)

// This file checks the settings of package proxysetting against the policies and routes.

func (l *linter) checkGowaypointSettings() {
	l.checkNamedCallers()
	for _, g := range l.manifests.Mesh.Gateways {
		if !g.IsWaypoint() {
			continue
		}
		waypoint := manifest.GatewayObject(g.Namespace, g.Name)
		for _, mistake := range l.findSettingMistakes(waypoint) {
			l.reportObject(waypoint, findingid.WaypointSetting, mistake, "correct the entry, which has no effect")
		}
		l.checkFederatedGateways(waypoint)
		l.checkRoutesOfListedServices(waypoint)
	}
}

// checkFederatedGateways reports the gateways that a waypoint trusts in more domains than
// principals would match, because it cannot tell those of caCertificates from aliases.
func (l *linter) checkFederatedGateways(waypoint istio.Object) {
	federated := l.manifests.FederatedTrustDomains()
	for _, identity := range l.manifests.WaypointRuntime(waypoint).TrustedGateways {
		domain, account, _ := strings.Cut(identity, "/")
		isExpanded := strings.Count(account, "/") == 3
		if !isExpanded || !slices.Contains(federated, domain) {
			continue
		}
		own := l.manifests.TrustDomains()[0] + "/" + account
		l.reportObject(waypoint, findingid.WaypointSetting,
			fmt.Sprintf("%s trusts both %s and %s, because the proxy takes the trust domains of caCertificates for aliases",
				proxysetting.TrustedGateways, own, identity),
			"replace the entry with the full SPIFFE ID of each gateway that you mean, such as "+istioname.Scheme+own)
	}
}

// findSettingMistakes describes the entries of a waypoint's settings that have no effect.
func (l *linter) findSettingMistakes(waypoint istio.Object) []string {
	runtime := l.manifests.WaypointRuntime(waypoint)
	mistakes := slices.Clone(runtime.Mistakes)
	for _, entry := range runtime.KeepEscapedSlashes {
		service := istio.Object{Kind: "Service", Namespace: entry.Namespace, Name: entry.Name}
		serviceEntry := istio.Object{Group: "networking.istio.io", Kind: "ServiceEntry", Namespace: entry.Namespace, Name: entry.Name}
		names := l.manifests.SettingNames(serviceEntry)
		if len(names) > 0 && !slices.Contains(names, entry) && !l.manifests.Defines(service) {
			mistakes = append(mistakes, fmt.Sprintf("%s has an invalid entry %q: must name a ServiceEntry by its host, as in %s",
				proxysetting.KeepEscapedSlashes, entry, names[0]))
		}
	}
	return mistakes
}

// checkRoutesOfListedServices reports the routes that take the escaped slashes of a listed
// Service to a backend for which the user has not vouched.
func (l *linter) checkRoutesOfListedServices(waypoint istio.Object) {
	listed := l.manifests.WaypointRuntime(waypoint).KeepEscapedSlashes
	for _, entry := range listed {
		service, isServiceEntry := l.manifests.ServiceEntryFor(entry.Name, entry.Namespace)
		if !isServiceEntry || service.Namespace != entry.Namespace {
			service = istio.Object{Kind: "Service", Namespace: entry.Namespace, Name: entry.Name}
		}
		if !l.mayServe(waypoint, service) {
			continue
		}
		for _, route := range l.httpRoutesOf(service) {
			for _, backend := range l.unlistedBackends(route, listed) {
				l.reportObject(istio.Object{Kind: route.Kind, Namespace: route.Namespace, Name: route.Name},
					findingid.EscapedSlashBackend,
					fmt.Sprintf("%s lists %s, but this route sends its requests to %s, which is not listed; "+
						"if that backend decodes %%2F, a client can reach paths that the policies do not allow",
						proxysetting.KeepEscapedSlashes, entry, backend),
					fmt.Sprintf("if %s keeps %%2F inside a segment, list it too; otherwise, remove %s from the list", backend, entry))
			}
		}
	}
}

// httpRoutesOf returns the routes that may get the HTTP requests for service. A GRPCRoute
// matches by path too.
func (l *linter) httpRoutesOf(service istio.Object) []*mesh.Route {
	routes := l.manifests.MeshRoutes(service)
	isService := func(p mesh.Parent) bool { return p.Namespace == service.Namespace && p.Name == service.Name }
	for _, route := range l.manifests.OpaqueRoutes() {
		if route.Kind == "GRPCRoute" && slices.ContainsFunc(route.Parents, isService) {
			routes = append(routes, route)
		}
	}
	return routes
}

// unlistedBackends names the backends of route that listed lacks. A mirror gets the same
// paths, and a backend without weight gets them after the next step of a rollout.
func (l *linter) unlistedBackends(route *mesh.Route, listed []proxysetting.Service) (names []string) {
	for _, rule := range route.Rules {
		for _, backend := range slices.Concat(rule.Backends, rule.Standby, rule.Mirrors) {
			service, isKnown := l.manifests.ServiceForHost(backend.Host, route.Namespace)
			entry := proxysetting.Service{Namespace: service.Namespace, Name: backend.Host}
			if service.Kind == "Service" {
				entry.Name = service.Name
			}
			name := entry.String()
			isListed := slices.Contains(listed, entry)
			if !isKnown { // its ServiceEntry could be in any namespace
				name = backend.Host
				isListed = slices.ContainsFunc(listed, func(s proxysetting.Service) bool { return s.Name == name })
			}
			if !isListed && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// reportObject adds a finding about a Gateway or a route, unless it has been added. One
// MeshConfig can configure all waypoints, so it reports only the first Gateway for a text.
func (l *linter) reportObject(o istio.Object, rule, text, hint string) {
	key := text
	if o.Kind != "Gateway" {
		key += manifest.ObjectName(o)
	}
	if severity, on := l.severityByRule[rule]; on && !l.reportedPairs[key] {
		l.reportedPairs[key] = true
		l.addFinding(fixedLocation(l.manifests.LocationOf(o)), Finding{
			RuleID:   rule,
			Severity: severity,
			Object:   o.Kind + " " + o.Namespace + "/" + o.Name,
			Message:  text,
			Hint:     hint,
		})
	}
}

// A fixedLocation is the location of every field of an object.
type fixedLocation manifest.SourceLocation

func (f fixedLocation) LocationToEdit(string) manifest.SourceLocation {
	return manifest.SourceLocation(f)
}

// checkNamedCallers reports the callers that a policy on addresses names, and whose
// x-forwarded-for a waypoint that runs gowaypoint does not trust.
func (l *linter) checkNamedCallers() {
	type place struct{ target, waypoint istio.Object }
	var places []place
	isKnown := map[place]bool{}
	isRemoteIP := func(c dnf.Constraint) bool { return c.Attribute.Kind == dnf.RemoteIP }
	byTarget := map[istio.Object][]*lintedPolicy{}
	for _, p := range l.policies {
		for _, target := range p.targetRefs {
			byTarget[target] = append(byTarget[target], p)
		}
		if !slices.ContainsFunc(l.constraints(p), isRemoteIP) {
			continue
		}
		for _, waypoint := range l.gowaypointsEnforcing(p) {
			for _, target := range p.targetRefs {
				if at := (place{target, waypoint}); !isKnown[at] && l.mayServe(waypoint, target) {
					isKnown[at] = true
					places = append(places, at)
				}
			}
		}
	}

	reported := map[[2]string]bool{}
	for _, at := range places {
		together := byTarget[at.target]
		if at.target != at.waypoint {
			together = slices.Concat(together, byTarget[at.waypoint])
		}
		for _, c := range l.untrustedCallers(at.waypoint, together) {
			p := together[c.PolicyIndex]
			if key := [2]string{p.name(), c.Identity}; !reported[key] {
				reported[key] = true
				text := fmt.Sprintf("at waypoint %s/%s, %s", at.waypoint.Namespace, at.waypoint.Name, c.Problem())
				l.reportFinding(p, findingid.UntrustedCaller, c.Field, text, c.Advice()+"; for an application, disable this lint rule")
			}
		}
	}
}

// gowaypointsEnforcing returns the waypoints that are known to enforce p, and to run gowaypoint.
func (l *linter) gowaypointsEnforcing(p *lintedPolicy) (all []istio.Object) {
	add := func(waypoint istio.Object) {
		if l.manifests.WaypointRuntime(waypoint).Implementation == query.Gowaypoint {
			all = append(all, manifest.GatewayObject(waypoint.Namespace, waypoint.Name))
		}
	}
	for _, by := range l.enforcersOf(p).By {
		if by.Enforcer == istio.ByWaypoint {
			add(by.Name)
		}
	}
	for _, t := range p.canaryTargets {
		add(t.Gateway)
	}
	return all
}

// mayServe reports whether waypoint may enforce the policies for target.
func (l *linter) mayServe(waypoint, target istio.Object) bool {
	isWaypoint := func(o *istio.Object) bool {
		return o != nil && o.Namespace == waypoint.Namespace && o.Name == waypoint.Name
	}
	if target.Kind == "Gateway" {
		return isWaypoint(&target)
	}
	s := l.manifests.Service(target)
	return s == nil || s.Waypoint == nil || isWaypoint(s.Waypoint) || isWaypoint(l.manifests.CanaryWaypoint(target))
}

func (l *linter) untrustedCallers(waypoint istio.Object, together []*lintedPolicy) []namedcallers.Caller {
	var policies []istio.Policy
	for _, p := range together {
		policies = append(policies, p.Policy.Policy)
	}
	m := namedcallers.Mesh{
		TrustDomains: l.manifests.TrustDomains(),
		Gateways:     l.manifests.WaypointRuntime(waypoint).TrustedGateways,
		Workloads:    l.callersIn,
	}
	callers, _ := m.Untrusted(policies) // checkClientAddresses reports a rule that names none
	return callers
}

// callersIn returns the workloads and the gateways of a namespace.
func (l *linter) callersIn(namespace string) (all []namedcallers.Workload) {
	for _, g := range l.manifests.Gateways(namespace) {
		if !g.IsWaypoint() {
			all = append(all, namedcallers.Workload{ServiceAccount: manifest.GatewayAccount(g), IsGateway: true})
		}
	}
	for _, w := range l.manifests.Workloads(namespace) {
		if manifest.BelongsToWaypoint(w.Labels) {
			continue
		}
		all = append(all, namedcallers.Workload{
			ServiceAccount: w.ServiceAccount,
			// istiod describes a pod with a sidecar as it does a gateway.
			IsGateway: w.Gateway || w.Mode == istio.HasSidecar || l.manifests.IsGateway(namespace, w.Labels),
			Addresses: l.manifests.PodAddresses[namespace+"/"+w.Name],
		})
	}
	return all
}
