package policydiff

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// This file finds the new access paths that come from routes and from the listeners of gateways.

// A routedPath is an access path that a gateway or a waypoint chooses.
type routedPath struct {
	accessPath
	// backend is the entry itself if a Service's route leads to some of its own pods.
	backend    istio.Object
	targetPort string // of backend; empty if it is unknown
	atGateway  bool
	isMirror   bool
	isRejected bool // see [manifest.Entrance]
	isOpaque   bool // see [manifest.Set.OpaqueRoutes]
}

// A pathGroup identifies the paths that are alternatives to each other. All gateways share a group,
// because they serve the same clients. Opaque routes have their own groups,
// because it is unknown which requests they take.
type pathGroup struct {
	service, backend istio.Object
	isOpaque         bool
}

func (p *routedPath) group(name func(istio.Object) istio.Object) pathGroup {
	if p.atGateway {
		return pathGroup{backend: name(p.backend), isOpaque: p.isOpaque}
	}
	return pathGroup{service: name(p.entry), backend: name(p.backend)}
}

// A routedPathKey is equal for paths that deliver the same requests to the same backend.
type routedPathKey struct {
	entry, backend         istio.Object
	port                   uint16
	host, targetPort, rule string
	isRejected, isOpaque   bool
}

func (p *routedPath) key(name func(istio.Object) istio.Object) routedPathKey {
	key := routedPathKey{name(p.entry), name(p.backend), p.port, p.host, p.targetPort, "", p.isRejected, p.isOpaque}
	if p.rule != nil {
		key.rule = p.rule.Key()
	}
	return key
}

// newRoutes returns the routed paths that only the new revision has.
func (e *resourceEdits) newRoutes() (all []possibleDetour) {
	sameName := func(o istio.Object) istio.Object { return o }
	known := map[routedPathKey]bool{}
	groups := map[pathGroup][]routedPath{}
	for _, p := range routedPaths(e.before.Manifests) {
		known[p.key(sameName)] = true
		groups[p.group(sameName)] = append(groups[p.group(sameName)], p)
	}
	samePods := &samePodSearch{resourceEdits: e, groups: groups, unseen: unseenPods(e.before.Manifests)}
	alternativesByKey := map[alternativesKey]*alternatives{}
	for _, p := range routedPaths(e.after.Manifests) {
		if known[p.key(e.oldName)] || !e.concerns(p.entry, p.backend) {
			continue
		}
		group := groups[p.group(e.oldName)]
		losesRoute := slices.ContainsFunc(group, func(o routedPath) bool { return o.port == p.port && o.rule != nil })
		if p.rule == nil && !losesRoute {
			continue // newPathsToPods covers a new port
		}
		key := alternativesKey{p.group(e.oldName), p.targetPort, p.isRejected}
		if alternativesByKey[key] == nil {
			alternativesByKey[key] = p.alternativesIn(group)
			if others := samePods.find(&p); others != nil {
				alternativesByKey[key].toSamePods = p.alternativesIn(slices.Concat(group, others))
			}
		}
		old := alternativesByKey[key]
		content := e.contentOf(&p)
		c := possibleDetour{
			accessPath:  p.accessPath,
			description: p.describe(),
			content:     content,
			old:         old.all,
			sameMatch:   old.byMatch[p.matchKey()],
			direct:      e.directPaths(&p, group),
		}
		if len(c.old)+len(c.direct) > 0 {
			all = append(all, c)
		}
		// This is tested separately, so that a path through another Service cannot excuse the first.
		if wider := old.toSamePods; wider != nil {
			all = append(all, possibleDetour{
				accessPath:  p.accessPath,
				description: c.description,
				content:     content,
				old:         wider.all,
				sameMatch:   wider.byMatch[p.matchKey()],
			})
		}
		behind, isKnown := old.behindGateways[p.entry]
		if !isKnown {
			behind = e.pathsBehindGateways(&p, group)
			old.behindGateways[p.entry] = behind
		}
		if behind != nil {
			all = append(all, e.detourByIdentity(&p, behind))
		}
	}
	return all
}

// contentOf returns a text that changes with any edit to the new path p. It is part of an edit's ID.
func (e *resourceEdits) contentOf(p *routedPath) string {
	k := p.key(e.oldName)
	content := fmt.Sprintf("%v %d%s%v%s%t %t%s", k.entry, k.port, k.host, k.backend, k.targetPort, k.isRejected, k.isOpaque, k.rule)
	if !p.isOpaque {
		return content
	}
	// The rules of such a route do not have its matches.
	r := p.rule.Route
	for _, u := range e.after.Manifests.Unknowns {
		if u.Kind == r.Kind && u.Namespace == r.Namespace && u.Name == r.Name {
			content += u.Key()
		}
	}
	return content
}

// An alternatives holds the old paths that lead where a new one does.
type alternatives struct {
	all     []accessPath
	byMatch map[string][]accessPath
	// toSamePods also has the results of [samePodSearch.find]. It is nil if there are none.
	toSamePods *alternatives
	// behindGateways holds the results of [resourceEdits.pathsBehindGateways] by the new path's entry.
	behindGateways map[istio.Object][]accessPath
}

// An alternativesKey holds all that [routedPath.alternativesIn] depends on.
type alternativesKey struct {
	group      pathGroup
	targetPort string
	isRejected bool
}

func (p *routedPath) alternativesIn(group []routedPath) *alternatives {
	found := &alternatives{byMatch: map[string][]accessPath{}, behindGateways: map[istio.Object][]accessPath{}}
	for _, old := range group {
		if old.mayLeadToSamePort(p) {
			found.all = append(found.all, old.accessPath)
			found.byMatch[old.matchKey()] = append(found.byMatch[old.matchKey()], old.accessPath)
		}
	}
	return found
}

// mayLeadToSamePort reports whether the old path p may lead where next does.
func (p *routedPath) mayLeadToSamePort(next *routedPath) bool {
	mayShareTarget := p.targetPort == next.targetPort || p.targetPort == "" || next.targetPort == ""
	wasClosed := p.isRejected && !next.isRejected
	return mayShareTarget && !wasClosed
}

func (p *accessPath) matchKey() string {
	if p.rule == nil {
		return ""
	}
	return p.rule.Describe()
}

// directPaths returns the paths in which a client would send what p delivers, if p delivers
// something else than it receives. group holds the old paths to its backend.
func (e *resourceEdits) directPaths(p *routedPath, group []routedPath) (all []accessPath) {
	before, after := e.before.Manifests, e.after.Manifests
	entry, backend := e.oldName(p.entry), e.oldName(p.backend)
	passesWaypoint := p.atGateway && after.IngressUsesWaypoint(p.backend)
	mirrorsElsewhere := p.isMirror && backend != entry
	if mirrorsElsewhere && !passesWaypoint && before.Defines(backend) {
		all = append(all, accessPath{entry: backend, port: portLeadingTo(before, backend, p.targetPort), host: anyHost})
	}
	direct := accessPath{entry: entry, port: p.port, host: anyHost}
	if backend == entry {
		direct.port = cmp.Or(portLeadingTo(before, entry, p.targetPort), p.port)
	}
	rewrite := p.rule.PathRewrite()
	rewrites := rewrite != mesh.PathRewrite{} || p.rewrittenHost() != ""
	isEstablished := slices.ContainsFunc(group, func(o routedPath) bool {
		isSameEntry := o.entry == entry && o.port == p.port && o.targetPort == p.targetPort
		return isSameEntry && o.rule.PathRewrite() == rewrite && o.rewrittenHost() == p.rewrittenHost()
	})
	changesRequest := rewrites || direct.port != p.port
	if len(group) > 0 && !isEstablished && changesRequest {
		all = append(all, direct)
	}
	return all
}

// portLeadingTo returns the port of service that has the given targetPort, or 0.
func portLeadingTo(set *manifest.Set, service istio.Object, targetPort string) uint16 {
	for _, port := range set.Ports(service) {
		if set.TargetPort(service, port.Number) == targetPort {
			return port.Number
		}
	}
	return 0
}

func (p *routedPath) describe() string {
	entry, backend := manifest.ObjectName(p.entry), manifest.ObjectName(p.backend)
	switch {
	case p.rule == nil:
		return entry + " loses its route, and may deliver"
	case p.isMirror:
		return fmt.Sprintf("%s starts to mirror requests for %s to %s, and may deliver", p.rule.Route, entry, backend)
	case p.entry == p.backend:
		return fmt.Sprintf("%s adds access to the pods of %s, and may deliver", p.rule.Route, entry)
	}
	return fmt.Sprintf("%s adds access from %s to %s, and may deliver", p.rule.Route, entry, backend)
}

// routedPaths returns the paths through the gateways and the waypoints of set.
func routedPaths(set *manifest.Set) (all []routedPath) {
	for _, r := range set.OpaqueRoutes() {
		for _, entrance := range set.Entrances(r) {
			all = append(all, pathsThroughGateway(set, &entrance, r.Rules)...)
		}
	}
	for i := range all {
		all[i].isOpaque = true
	}
	counterpartHasRoutes := set.Counterpart != nil && len(set.Counterpart.Routes()) > 0
	if len(set.Routes()) == 0 && !counterpartHasRoutes {
		return all
	}
	for _, r := range set.Routes() {
		for _, entrance := range set.Entrances(r) {
			table := mesh.NewTable([]*mesh.Route{r}, entrance.Gateway.Namespace+"/"+entrance.Gateway.Name, entrance.Port)
			all = append(all, pathsThroughGateway(set, &entrance, table)...)
		}
	}
	seen := map[string]bool{}
	for _, service := range set.Targets() {
		s := set.Service(service)
		lacksWaypoint := s != nil && s.Waypoint == nil && !s.WaypointUnknown
		isService := service.Kind == "Service" || service.Kind == "ServiceEntry"
		if isService && !lacksWaypoint && !seen[manifest.ObjectName(service)] {
			seen[manifest.ObjectName(service)] = true
			all = append(all, pathsThroughWaypoint(set, service)...)
		}
	}
	return all
}

func pathsThroughGateway(set *manifest.Set, entrance *manifest.Entrance, table mesh.Table) (all []routedPath) {
	for _, entry := range entriesOf(set, entrance) {
		start := routedPath{
			accessPath: accessPath{entry: entry, port: entrance.Port, host: entrance.Host},
			atGateway:  true,
			isRejected: entrance.IsRejected,
		}
		all = append(all, start.follow(set, table)...)
	}
	return all
}

func pathsThroughWaypoint(set *manifest.Set, service istio.Object) (all []routedPath) {
	ports := set.Ports(service)
	if len(ports) == 0 {
		ports = []istio.Port{{HTTP: true}}
	}
	for _, port := range ports {
		if !port.HTTP {
			continue
		}
		isThisPort := func(p mesh.Parent) bool {
			hasPort := p.Port == 0 || port.Number == 0 || p.Port == port.Number
			return p.Namespace == service.Namespace && p.Name == service.Name && hasPort
		}
		routes := slices.DeleteFunc(set.MeshRoutes(service), func(r *mesh.Route) bool {
			return r.Kind == "HTTPRoute" && !slices.ContainsFunc(r.Parents, isThisPort)
		})
		start := routedPath{
			accessPath: accessPath{entry: service, port: port.Number, host: anyHost},
			backend:    service,
			targetPort: targetPortOf(set, service, port.Number),
		}
		if table := mesh.NewTable(routes, "mesh", port.Number); len(table) > 0 {
			all = append(all, start.follow(set, table)...)
		} else {
			all = append(all, start)
		}
	}
	return all
}

// follow returns a copy of p for each backend and mirror in table. A backend without
// weight counts too, so that shifting weights adds no path.
func (p routedPath) follow(set *manifest.Set, table mesh.Table) (all []routedPath) {
	for _, rule := range table {
		backends := slices.Concat(rule.Backends, rule.Standby)
		for i, to := range slices.Concat(backends, rule.Mirrors) {
			service, inMesh := set.ServiceForHost(to.Host, rule.Route.Namespace)
			if !inMesh {
				service = istio.Object{Kind: "Host", Namespace: rule.Route.Namespace, Name: to.Host}
			}
			port := cmp.Or(to.Port, set.SingleServicePort(service))
			if !p.atGateway {
				port = cmp.Or(port, p.port)
			}
			next := p
			next.rule = rule
			next.isMirror = i >= len(backends)
			next.backend = service
			next.targetPort = targetPortOf(set, service, port)
			if !p.atGateway && isSubset(set, service, p.entry) {
				next.backend = p.entry
			}
			all = append(all, next)
		}
	}
	return all
}

func targetPortOf(set *manifest.Set, service istio.Object, port uint16) string {
	if port == 0 {
		return ""
	}
	return set.TargetPort(service, port)
}

// entriesOf returns the destinations that have the policies of a gateway. For an Istio
// Gateway, those are the pods that it selects in any namespace.
func entriesOf(set *manifest.Set, e *manifest.Entrance) (all []istio.Object) {
	if !isClassicGateway(e.Gateway) {
		return []istio.Object{e.Gateway}
	}
	for i := range set.Mesh.Workloads {
		if w := &set.Mesh.Workloads[i]; w.Gateway && mesh.Selects(e.Selector, w.Labels) {
			all = append(all, workloadObject(w))
		}
	}
	if all != nil {
		return all
	}
	// The pods are not in the input. A policy for them shows where they run.
	namespace := set.RootNamespace()
	for i := range set.Policies {
		p := &set.Policies[i]
		if labels := p.Spec.GetSelector().GetMatchLabels(); len(labels) > 0 && mesh.Selects(labels, e.Selector) {
			namespace = p.Namespace
		}
	}
	return []istio.Object{proxypath.PodsWithLabels(namespace, e.Selector)}
}
