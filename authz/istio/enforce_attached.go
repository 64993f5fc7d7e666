package istio

import (
	"fmt"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"
)

// attached answers for a policy with targetRefs: waypoints and other gateways look at these, ztunnels and sidecars do not.
func (e *enquiry) attached() {
	if e.policy.Spec.GetSelector() != nil {
		e.trap(trapSelectorAndTargetRefs, "selector")
	}
	for i, ref := range targetRefs(e.policy.Spec) {
		path := fmt.Sprintf("targetRefs[%d]", i)
		switch {
		case !knownTarget(ref):
			e.trap(trapTargetKind, path+".kind", ref.GetKind(), ref.GetGroup())
		case ref.GetNamespace() != "" && ref.GetNamespace() != e.policy.Namespace:
			e.trap(trapTargetNamespace, path+".namespace", ref.GetNamespace(), e.policy.Namespace)
		case ref.GetKind() == "GatewayClass":
			e.class(ref, path)
		case ref.GetKind() == "Gateway":
			e.gateway(ref, path)
		default:
			e.service(ref, path)
		}
	}
	if e.action() == customAction && e.dryRun() && e.version.manyProviders() && len(e.out.By) > 0 {
		e.trap(trapDryRunCustom, "")
	}
}

// class answers for a policy of the root namespace that holds for all waypoints.
func (e *enquiry) class(ref *typev1beta1.PolicyTargetReference, path string) {
	switch {
	case !e.version.ownNamespaces():
		e.trap(trapClassVersion, path+".kind", e.version)
		return
	case ref.GetName() != WaypointClass:
		e.trap(trapClassName, path+".name", ref.GetName())
		return
	case e.policy.Namespace != e.root:
		e.trap(trapClassOutsideRoot, path, e.policy.Namespace, e.root)
		return
	}
	found := false
	for i := range e.mesh.Gateways {
		if g := &e.mesh.Gateways[i]; g.IsWaypoint() {
			e.waypoint(g)
			found = true
		}
	}
	if !found && e.mesh.Partial {
		e.unknown(Object{Group: gatewayGroup, Kind: "GatewayClass", Name: WaypointClass})
	}
}

func (e *enquiry) gateway(ref *typev1beta1.PolicyTargetReference, path string) {
	want := Object{Group: gatewayGroup, Kind: "Gateway", Namespace: e.policy.Namespace, Name: ref.GetName()}
	g := e.mesh.gateway(want.Namespace, want.Name)
	if g == nil {
		if other := e.mesh.named[want.Name]; other != nil {
			e.trap(trapGatewayElsewhere, path+".name", want, other.object(), other.Namespace)
			return
		}
		e.missing(want, path, trapGatewayMissing)
		return
	}
	if !g.IsWaypoint() {
		e.by(ByGateway, g.object(), g.object(), true)
		return
	}
	e.waypoint(g)
}

// missing says that an object is not there, as far as that is known.
func (e *enquiry) missing(o Object, path string, kind trapKind) {
	if e.mesh.Partial {
		e.unknown(o)
		return
	}
	e.trap(kind, path+".name", o)
}

// waypoint answers for a policy that holds for all that is led through a waypoint.
func (e *enquiry) waypoint(g *Gateway) {
	if g.For == "none" {
		e.trap(trapWaypointForNone, "", g.object())
		return
	}
	e.by(ByWaypoint, g.object(), g.object(), true)
	// Of thousands of services behind a waypoint a few show what there is to know.
	if slices.ContainsFunc(e.policy.Spec.GetRules(), func(r *securityv1beta1.Rule) bool { return len(httpFields(r)) > 0 }) {
		for i, s := range e.mesh.tcp[g] {
			if i == mentioned {
				break
			}
			e.portsOf(s)
		}
	}
	for _, s := range e.open(g) {
		e.trap(trapAroundWaypoint, "", s.Object, g.principal())
	}
	used := len(e.mesh.behind[g]) > 0 || e.mesh.used[g.Namespace+"/"+g.Name] && g.Takes("workload")
	if !used && !e.mesh.Partial {
		e.trap(trapWaypointUnused, "", g.object(), g.Name)
	}
}

func (e *enquiry) service(ref *typev1beta1.PolicyTargetReference, path string) {
	want := Object{Group: targetGroups[ref.GetKind()], Kind: ref.GetKind(), Namespace: e.policy.Namespace, Name: ref.GetName()}
	for _, s := range e.mesh.services[want.Namespace] {
		if s.Kind == want.Kind && s.Name == want.Name {
			e.behind(s, path)
			return
		}
	}
	if elsewhere := e.mesh.elsewhere[want.Kind+"/"+want.Name]; elsewhere != nil {
		e.trap(trapServiceElsewhere, path+".name", want, elsewhere.Object, elsewhere.Namespace)
		return
	}
	e.missing(want, path, trapServiceMissing)
}

// behind answers for one service that the policy names.
func (e *enquiry) behind(s *Service, path string) {
	if s.WaypointUnknown {
		e.unknown(namespaceObject(s.Namespace))
		return
	}
	if s.Waypoint == nil {
		if slices.ContainsFunc(e.mesh.selectedBy(s), func(w *Workload) bool { return w.Mode == HasSidecar }) {
			e.trap(trapNoWaypointSidecars, path, s.Object)
		} else {
			e.trap(trapNoWaypoint, path, s.Object)
		}
		return
	}
	g := e.mesh.gateway(s.Waypoint.Namespace, s.Waypoint.Name)
	switch {
	case g == nil && e.mesh.Partial:
		e.unknown(Object{Group: gatewayGroup, Kind: "Gateway", Namespace: s.Waypoint.Namespace, Name: s.Waypoint.Name})
		return
	case g == nil:
		e.trap(trapWaypointMissing, path, s.Object, s.Waypoint.Namespace+"/"+s.Waypoint.Name)
		return
	case !g.IsWaypoint():
		e.trap(trapNotAWaypoint, path, s.Object, g.object(), g.Class)
		return
	case !g.Takes("service"):
		e.trap(trapWaypointFor, path, s.Object, g.object(), g.For)
		return
	}
	http, _ := s.ports()
	e.by(ByWaypoint, g.object(), s.Object, len(http) > 0)
	e.portsOf(s)
	if s.Headless {
		e.trap(trapHeadless, path, s.Object)
	}
	e.aroundWaypoint(s, g)
}

// portsOf warns of HTTP attributes on ports where a waypoint sees none.
func (e *enquiry) portsOf(s *Service) {
	_, tcp := s.ports()
	if len(tcp) == 0 {
		return
	}
	for i, r := range e.policy.Spec.GetRules() {
		fields := httpFields(r)
		if len(fields) == 0 || !reaches(r, tcp) {
			continue
		}
		id := trapTCPPortDeny
		if e.allows() {
			id = trapTCPPortAllow
		}
		e.trap(id, fmt.Sprintf("rules[%d].%s", i, fields[0]), joinNames(fields), s.Object, joinPorts(tcp))
	}
}

// aroundWaypoint warns where nothing keeps clients from the workloads behind a waypoint.
func (e *enquiry) aroundWaypoint(s *Service, g *Gateway) {
	if e.isOpen(s) {
		e.trap(trapAroundWaypoint, "", s.Object, g.principal())
	}
}

// isOpen tells whether a service has workloads that anybody may dial.
func (e *enquiry) isOpen(s *Service) bool {
	return e.mesh.Policies != nil && slices.ContainsFunc(e.mesh.selectedBy(s), func(w *Workload) bool {
		return (w.Mode == Ambient || w.Mode == HasSidecar) && !e.closed(w)
	})
}

// open are the first services behind a waypoint of which that is so.
func (e *enquiry) open(g *Gateway) []*Service {
	some, known := e.mesh.open[g]
	if known {
		return some
	}
	for _, s := range e.mesh.behind[g] {
		if e.isOpen(s) {
			if some = append(some, s); len(some) == mentioned {
				break
			}
		}
	}
	e.mesh.open[g] = some
	return some
}

// closed tells whether ALLOW policies say which clients may connect to a workload.
func (e *enquiry) closed(w *Workload) bool {
	closed, known := e.mesh.closed[w]
	if known {
		return closed
	}
	selecting, plain := e.guarding(w)
	guarded, open := false, false
	for _, list := range append(plain, selecting) {
		for _, other := range list {
			p := e.about(other)
			if open || !p.guards(w) {
				continue
			}
			guarded = true
			open = slices.ContainsFunc(other.Spec.GetRules(), func(r *securityv1beta1.Rule) bool { // for everybody
				if w.Mode == HasSidecar && len(r.GetFrom())+len(r.GetWhen()) == 0 { // which sees HTTP, too
					return true
				}
				return len(clientFields(r)) == 0 && !atZtunnel(r, true).never
			})
		}
	}
	e.mesh.closed[w] = guarded && !open
	return guarded && !open
}
