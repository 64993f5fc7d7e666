package proxypath

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// finder is one run of Find.
type pathFinder struct {
	Options
	set    *manifest.Set
	plan   *Plan
	client clientProfile
	// guessed is the note that the waypoint's name is not known, which matters where its identity is seen.
	assumedWaypointNote string
}

// Find finds the ways. The error says what to choose from, or which name is near.
func Find(set *manifest.Set, o Options) (*Plan, error) {
	f := &pathFinder{Options: o, set: set, plan: &Plan{Port: o.Port}}
	var err error
	if f.plan.Destination, err = f.resolveTarget(); err != nil {
		return nil, err
	}
	if f.client = classifyClient(set, f.plan.Destination, o.Client); f.client.outsideMesh {
		f.addNote("%s", f.client.bypassReason)
	}
	if f.plan.Port == 0 {
		f.plan.Port = set.OnlyPort(f.plan.Destination)
	}
	declared, known := set.Port(f.plan.Destination, f.plan.Port)
	asTCP := known && !declared.HTTP && !f.TCP
	f.TCP = f.TCP || asTCP
	f.plan.TCP = f.TCP
	switch f.plan.Destination.Kind {
	case "Gateway":
		f.findGatewayPaths()
	case "Workload":
		f.findWorkloadPaths()
	default:
		err = f.findServicePaths()
	}
	if err != nil {
		return nil, err
	}
	if f.plan.Port != o.Port {
		f.addNote("using port %d, the only port of %s", f.plan.Port, manifest.ObjectName(f.plan.Destination))
	}
	if asTCP {
		f.addNote("port %d of %s is not declared as HTTP, so a %s cannot see the method, path, host or headers",
			f.plan.Port, manifest.ObjectName(f.plan.Destination), f.plan.firstProxyKind())
	}
	return f.plan, nil
}

// firstKind is what the first proxy is, for a sentence.
func (p *Plan) firstProxyKind() string {
	for _, w := range p.Paths {
		if len(w.Proxies) > 0 {
			return w.Proxies[0].Enforcer.String()
		}
	}
	return "proxy"
}

func (f *pathFinder) addNote(format string, args ...any) {
	f.plan.Notes = append(f.plan.Notes, fmt.Sprintf(format, args...))
}

// target is for the rules of a proxy of this mesh.
func (f *pathFinder) newTarget(o istio.Object) manifest.Target {
	t := manifest.Target{
		Object: o, Target: istio.Target{
			Version: f.Version, RootNamespace: f.set.RootNamespace(), TCP: f.TCP, TrustDomains: f.TrustDomains,
		},
	}
	if len(t.TrustDomains) == 0 {
		t.TrustDomains = f.set.TrustDomains()
	}
	return t
}

// add keeps a way, with the extension providers that its proxies ask.
func (f *pathFinder) addPath(w Path) {
	for i := range w.Proxies {
		p := &w.Proxies[i]
		for _, note := range f.set.SetProviders(&p.Target) {
			if !slices.Contains(f.plan.Notes, note) {
				f.plan.Notes = append(f.plan.Notes, note)
			}
		}
	}
	f.plan.Paths = append(f.plan.Paths, w)
}

// gateway is for what enters the mesh there, or for all that goes through a waypoint.
func (f *pathFinder) findGatewayPaths() {
	o := f.plan.Destination
	p := Proxy{Enforcer: istio.ByWaypoint, Object: o, Port: f.plan.Port, Target: f.gatewayTarget(o, false)}
	if g := f.set.Gateway(o.Namespace, o.Name); g != nil && !g.IsWaypoint() {
		p.Enforcer, p.Target = istio.ByGateway, f.gatewayTarget(o, true)
	} else if g == nil && o.Name != placeholderName && !strings.Contains(o.Name, "waypoint") && !f.isUsedAsWaypoint(o) {
		// Policies without targetRefs apply to an ingress gateway but not to a
		// waypoint, so the missing class matters if there are any.
		ingress := Proxy{Enforcer: istio.ByGateway, Object: o, Port: f.plan.Port, Target: f.gatewayTarget(o, true)}
		if slices.ContainsFunc(f.set.PoliciesFor(&ingress.Target.Target), func(p istio.Policy) bool {
			return len(manifest.TargetRefs(&p)) == 0 && ingress.Target.IsTargetedBy(p.Namespace, p.Spec)
		}) {
			f.addPath(Path{Condition: "the Gateway is a waypoint", Proxies: []Proxy{p}})
			f.addPath(Path{Condition: "the Gateway is an ingress or egress gateway", Proxies: []Proxy{ingress}})
			return
		}
	}
	f.addPath(Path{Proxies: []Proxy{p}})
}

// atGateway is for the rules of a waypoint, or of an ingress or egress gateway, at whose pods policies by selector hold as well.
func (f *pathFinder) gatewayTarget(o istio.Object, selects bool) manifest.Target {
	t := f.newTarget(o)
	t.Gateway = istio.Object{Namespace: o.Namespace, Name: o.Name}
	if selects {
		t.Workload = &istio.Workload{
			Namespace: o.Namespace, Name: o.Name, Labels: f.set.GatewayLabels(o.Namespace, o.Name),
			Mode: istio.HasSidecar,
		}
		for _, w := range f.set.Workloads(o.Namespace) {
			if w.Labels[manifest.GatewayNameLabel] == o.Name {
				t.Workload.Labels = w.Labels
			}
		}
	}
	return t
}

// service is for a Service or ServiceEntry: through its waypoint, if it has one, and to its pods.
func (f *pathFinder) findServicePaths() error {
	if s := f.set.Service(f.plan.Destination); s != nil && s.Headless && len(s.Selector) > 0 && f.Waypoint == "" {
		cases := f.servicePods()
		if cases[0].object.Kind != "Workload" {
			cases[0].Waypoint, _ = f.set.NamespaceWaypoint(s.Namespace)
		}
		if s.Waypoint != nil || f.set.IsReferenced(s.Object) {
			f.addNote("%s is headless, so clients connect directly to pod IPs: policies that target the "+
				"Service do not "+
				"apply, and only a waypoint for workloads handles the traffic", manifest.ObjectName(s.Object))
		}
		f.addPodPaths(f.workloadWaypoint(&cases[0].Workload), cases)
		return nil
	}
	first, err := f.serviceWaypoint()
	if err != nil {
		return err
	}
	var before []Proxy
	if first != nil && f.client.bypassReason == "" {
		before = []Proxy{*first}
	} else if first != nil && !f.client.outsideMesh {
		f.addNote("%s", f.client.bypassReason)
	}
	f.addPodPaths(before, f.servicePods())
	return nil
}

// waypoint that the Service's traffic is led through; nil if there is none.
func (f *pathFinder) serviceWaypoint() (*Proxy, error) {
	o := f.plan.Destination
	svc := f.set.Service(o)
	forAll := f.hasGatewayClassPolicy()
	named := f.set.IsReferenced(o) ||
		f.set.HasAuthentication(&manifest.Target{Object: o, Target: istio.Target{RootNamespace: f.set.RootNamespace()}})
	if svc != nil && f.Waypoint == "" {
		if reason := f.noWaypointReason(svc); reason != "" {
			if named {
				f.addNote("%s %s, so policies that target it are not enforced; check the "+
					"istio.io/use-waypoint label on "+
					"it or its Namespace", manifest.ObjectName(o), reason)
			} else if svc.Waypoint != nil {
				f.addNote("%s %s, so its traffic goes directly to the pods", manifest.ObjectName(o), reason)
			}
			return nil, nil
		}
	}
	choice := f.TargetOptions
	choice.For = manifest.ObjectName(o)
	t, err := f.set.Target(choice)
	if err != nil && (named || f.set.HasGatewayTargetRefs()) {
		return nil, err
	}
	if (err != nil || t.Gateway.Name == "") && !named && !forAll {
		return nil, nil //nolint:nilerr // nothing depends on which waypoint it is
	}
	f.plan.Notes = append(f.plan.Notes, t.Notes...)
	t.TCP = f.TCP
	switch {
	case t.Gateway.Name == "" && !named: // whichever waypoint it is, the policies for all of them hold there
		f.addNote("assuming that %s uses a waypoint, because a policy targets all waypoints and the input "+
			"does not show "+
			"whether it has one", manifest.ObjectName(o))
	case t.Gateway.Name == "":
		f.assumedWaypointNote = fmt.Sprintf(
			"assuming that %s uses waypoint %s/waypoint, because a policy targets it; override "+
				"with --waypoint", manifest.ObjectName(o), o.Namespace)
	}
	at := istio.Object{
		Group: gatewayGroup, Kind: "Gateway", Namespace: cmp.Or(t.Gateway.Namespace, o.Namespace),
		Name: cmp.Or(t.Gateway.Name, "waypoint"),
	}
	return &Proxy{
		Enforcer: istio.ByWaypoint, Object: at, Target: t, Port: f.plan.Port, Routes: f.rewritingRoutes(false),
	}, nil
}

// forAllWaypoints tells whether a policy names the class of waypoints.
func (f *pathFinder) hasGatewayClassPolicy() bool {
	return f.set.IsReferenced(istio.Object{
		Group: gatewayGroup, Kind: "GatewayClass", Namespace: f.set.RootNamespace(), Name: istio.WaypointClass,
	})
}

const gatewayGroup = "gateway.networking.k8s.io"

// noWaypoint tells why a Service's traffic goes through none; "" if it does, or if that is open.
func (f *pathFinder) noWaypointReason(s *istio.Service) string {
	if s.Waypoint == nil {
		if s.WaypointUnknown {
			return ""
		}
		return "does not use a waypoint"
	}
	name := s.Waypoint.Namespace + "/" + s.Waypoint.Name
	switch g := f.set.Gateway(s.Waypoint.Namespace, s.Waypoint.Name); {
	case g == nil && !f.set.Mesh.Partial && f.set.HasNamespace(s.Waypoint.Namespace):
		return "is labeled to use waypoint " + name + ", which does not exist"
	case g != nil && !g.IsWaypoint():
		return "is labeled to use waypoint " + name + ", which has class " + g.Class
	case g != nil && !g.Takes("service"):
		return "is labeled to use waypoint " + name + ", which is labeled istio.io/waypoint-for: " + g.For
	}
	return ""
}

// routes are those that change what the next proxy sees: of the client's own proxy, or of the waypoint before.
func (f *pathFinder) rewritingRoutes(behindWaypoint bool) [][]*manifest.Route {
	var ofGateway, ofMesh []*manifest.Route
	for _, r := range f.set.Routes(f.plan.Destination) {
		switch {
		case len(r.Gateways) == 0 && (behindWaypoint || f.client.hasSidecar):
			ofMesh = append(ofMesh, r)
		case len(r.Gateways) > 0 && f.client.isGateway &&
			(f.client.gatewayName == "" || slices.Contains(r.Gateways, f.client.gatewayName)):
			ofGateway = append(ofGateway, r)
		}
	}
	return slices.DeleteFunc([][]*manifest.Route{ofGateway, ofMesh}, func(r []*manifest.Route) bool { return r == nil })
}
