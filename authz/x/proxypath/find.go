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
type finder struct {
	Options
	set    *manifest.Set
	plan   *Plan
	client client
	// guessed is the note that the waypoint's name is not known, which matters where its identity is seen.
	guessed string
}

// Find finds the ways. The error says what to choose from, or which name is near.
func Find(set *manifest.Set, o Options) (*Plan, error) {
	f := &finder{Options: o, set: set, plan: &Plan{Port: o.Port}}
	var err error
	if f.plan.Object, err = f.chosen(); err != nil {
		return nil, err
	}
	if f.client = clientOf(set, f.plan.Object, o.Client); f.client.outside {
		f.note("%s", f.client.around)
	}
	if f.plan.Port == 0 {
		f.plan.Port = set.OnlyPort(f.plan.Object)
	}
	declared, known := set.Port(f.plan.Object, f.plan.Port)
	asTCP := known && !declared.HTTP && !f.TCP
	f.TCP = f.TCP || asTCP
	f.plan.TCP = f.TCP
	switch f.plan.Object.Kind {
	case "Gateway":
		f.gateway()
	case "Workload":
		f.workload()
	default:
		err = f.service()
	}
	if err != nil {
		return nil, err
	}
	if f.plan.Port != o.Port {
		f.note("using port %d, the only port of %s", f.plan.Port, manifest.ObjectName(f.plan.Object))
	}
	if asTCP {
		f.note("port %d of %s is not declared as HTTP, so a %s cannot see the method, path, host or headers", f.plan.Port, manifest.ObjectName(f.plan.Object), f.plan.firstKind())
	}
	return f.plan, nil
}

// firstKind is what the first proxy is, for a sentence.
func (p *Plan) firstKind() string {
	for _, w := range p.Ways {
		if len(w.Proxies) > 0 {
			return w.Proxies[0].Enforcer.String()
		}
	}
	return "proxy"
}

func (f *finder) note(format string, args ...any) {
	f.plan.Notes = append(f.plan.Notes, fmt.Sprintf(format, args...))
}

// target is for the rules of a proxy of this mesh.
func (f *finder) target(o istio.Object) manifest.Target {
	t := manifest.Target{Object: o, Target: istio.Target{Version: f.Version, RootNamespace: f.set.RootNamespace(), TCP: f.TCP, TrustDomains: f.TrustDomains}}
	if len(t.TrustDomains) == 0 {
		t.TrustDomains = f.set.TrustDomains()
	}
	return t
}

// add keeps a way, with the extension providers that its proxies ask.
func (f *finder) add(w Way) {
	for i := range w.Proxies {
		p := &w.Proxies[i]
		for _, note := range f.set.Providers(&p.Target) {
			if !slices.Contains(f.plan.Notes, note) {
				f.plan.Notes = append(f.plan.Notes, note)
			}
		}
	}
	f.plan.Ways = append(f.plan.Ways, w)
}

// gateway is for what enters the mesh there, or for all that goes through a waypoint.
func (f *finder) gateway() {
	o := f.plan.Object
	p := Proxy{Enforcer: istio.ByWaypoint, At: o, Port: f.plan.Port, Target: f.atGateway(o, false)}
	if g := f.set.Gateway(o.Namespace, o.Name); g != nil && !g.IsWaypoint() {
		p.Enforcer, p.Target = istio.ByGateway, f.atGateway(o, true)
	} else if g == nil && o.Name != elsewhere && !strings.Contains(o.Name, "waypoint") && !f.usesWaypoint(o) {
		// Policies without targetRefs apply to an ingress gateway but not to a
		// waypoint, so the missing class matters if there are any.
		ingress := Proxy{Enforcer: istio.ByGateway, At: o, Port: f.plan.Port, Target: f.atGateway(o, true)}
		if slices.ContainsFunc(f.set.PoliciesFor(&ingress.Target.Target), func(p istio.Policy) bool {
			return len(manifest.Refs(&p)) == 0 && ingress.Target.Names(p.Namespace, p.Spec)
		}) {
			f.add(Way{When: "the Gateway is a waypoint", Proxies: []Proxy{p}})
			f.add(Way{When: "the Gateway is an ingress or egress gateway", Proxies: []Proxy{ingress}})
			return
		}
	}
	f.add(Way{Proxies: []Proxy{p}})
}

// atGateway is for the rules of a waypoint, or of an ingress or egress gateway, at whose pods policies by selector hold as well.
func (f *finder) atGateway(o istio.Object, selects bool) manifest.Target {
	t := f.target(o)
	t.Gateway = istio.Object{Namespace: o.Namespace, Name: o.Name}
	if selects {
		t.Workload = &istio.Workload{Namespace: o.Namespace, Name: o.Name, Labels: f.set.GatewayLabels(o.Namespace, o.Name), Mode: istio.HasSidecar}
		for _, w := range f.set.Workloads(o.Namespace) {
			if w.Labels[manifest.GatewayName] == o.Name {
				t.Workload.Labels = w.Labels
			}
		}
	}
	return t
}

// service is for a Service or ServiceEntry: through its waypoint, if it has one, and to its pods.
func (f *finder) service() error {
	if s := f.set.Service(f.plan.Object); s != nil && s.Headless && len(s.Selector) > 0 && f.Waypoint == "" {
		cases := f.podsOf()
		if cases[0].at.Kind != "Workload" {
			cases[0].Waypoint, _ = f.set.WaypointIn(s.Namespace)
		}
		if s.Waypoint != nil || f.set.Named(s.Object) {
			f.note("%s is headless, so clients connect directly to pod IPs: policies that target the Service do not "+
				"apply, and only a waypoint for workloads handles the traffic", manifest.ObjectName(s.Object))
		}
		f.pods(f.workloadWaypoint(&cases[0].Workload), cases)
		return nil
	}
	first, err := f.waypoint()
	if err != nil {
		return err
	}
	var before []Proxy
	if first != nil && f.client.around == "" {
		before = []Proxy{*first}
	} else if first != nil && !f.client.outside {
		f.note("%s", f.client.around)
	}
	f.pods(before, f.podsOf())
	return nil
}

// waypoint that the Service's traffic is led through; nil if there is none.
func (f *finder) waypoint() (*Proxy, error) {
	o := f.plan.Object
	svc := f.set.Service(o)
	forAll := f.forAllWaypoints()
	named := f.set.Named(o) || f.set.HasTokens(&manifest.Target{Object: o, Target: istio.Target{RootNamespace: f.set.RootNamespace()}})
	if svc != nil && f.Waypoint == "" {
		if why := f.noWaypoint(svc); why != "" {
			if named {
				f.note("%s %s, so policies that target it are not enforced; check the istio.io/use-waypoint label on "+
					"it or its Namespace", manifest.ObjectName(o), why)
			} else if svc.Waypoint != nil {
				f.note("%s %s, so its traffic goes directly to the pods", manifest.ObjectName(o), why)
			}
			return nil, nil
		}
	}
	choice := f.Choice
	choice.For = manifest.ObjectName(o)
	t, err := f.set.Target(choice)
	if err != nil && (named || f.set.NamesGateways()) {
		return nil, err
	}
	if (err != nil || t.Gateway.Name == "") && !named && !forAll {
		return nil, nil //nolint:nilerr // nothing depends on which waypoint it is
	}
	f.plan.Notes = append(f.plan.Notes, t.Notes...)
	t.TCP = f.TCP
	switch {
	case t.Gateway.Name == "" && !named: // whichever waypoint it is, the policies for all of them hold there
		f.note("assuming that %s uses a waypoint, because a policy targets all waypoints and the input does not show "+
			"whether it has one", manifest.ObjectName(o))
	case t.Gateway.Name == "":
		f.guessed = fmt.Sprintf("assuming that %s uses waypoint %s/waypoint, because a policy targets it; override "+
			"with --waypoint", manifest.ObjectName(o), o.Namespace)
	}
	at := istio.Object{Group: gatewayGroup, Kind: "Gateway", Namespace: cmp.Or(t.Gateway.Namespace, o.Namespace), Name: cmp.Or(t.Gateway.Name, "waypoint")}
	return &Proxy{Enforcer: istio.ByWaypoint, At: at, Target: t, Port: f.plan.Port, Routes: f.routes(false)}, nil
}

// forAllWaypoints tells whether a policy names the class of waypoints.
func (f *finder) forAllWaypoints() bool {
	return f.set.Named(istio.Object{Group: gatewayGroup, Kind: "GatewayClass", Namespace: f.set.RootNamespace(), Name: istio.WaypointClass})
}

const gatewayGroup = "gateway.networking.k8s.io"

// noWaypoint tells why a Service's traffic goes through none; "" if it does, or if that is open.
func (f *finder) noWaypoint(s *istio.Service) string {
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
func (f *finder) routes(behindWaypoint bool) [][]*manifest.Route {
	var ofGateway, ofMesh []*manifest.Route
	for _, r := range f.set.Routes(f.plan.Object) {
		switch {
		case len(r.Gateways) == 0 && (behindWaypoint || f.client.sidecar):
			ofMesh = append(ofMesh, r)
		case len(r.Gateways) > 0 && f.client.gateway && (f.client.name == "" || slices.Contains(r.Gateways, f.client.name)):
			ofGateway = append(ofGateway, r)
		}
	}
	return slices.DeleteFunc([][]*manifest.Route{ofGateway, ofMesh}, func(r []*manifest.Route) bool { return r == nil })
}
