package proxypath

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A pathFinder holds the state of one call to [FindPossiblePaths].
type pathFinder struct {
	ClientAndDestinationOptions
	manifests  *manifest.Set
	foundPaths *PossibleProxyChains
	client     clientMeshEnrollment
	// warningThatWaypointWasGuessed is a pending note that the waypoint's name
	// was guessed. It is added to the plan only if a later proxy checks the
	// waypoint's identity.
	warningThatWaypointWasGuessed string
}

// FindPossiblePaths returns the paths that a request can take from the client
// to the destination that o describes. If the destination is ambiguous or
// unknown, the error lists the options or suggests a similar name.
func FindPossiblePaths(set *manifest.Set, o ClientAndDestinationOptions) (*PossibleProxyChains, error) {
	f := &pathFinder{
		ClientAndDestinationOptions: o, manifests: set, foundPaths: &PossibleProxyChains{DestinationPort: o.Port},
	}
	var err error
	if f.foundPaths.Destination, err = f.resolveTarget(); err != nil {
		return nil, err
	}
	if f.client = classifyClient(set, f.foundPaths.Destination, o.ClientIdentity); f.client.outsideMesh {
		f.addNote("%s", f.client.waypointBypassReason)
	}
	if f.foundPaths.DestinationPort == 0 {
		f.foundPaths.DestinationPort = set.SingleServicePort(f.foundPaths.Destination)
	}
	declared, known := set.FindServicePort(f.foundPaths.Destination, f.foundPaths.DestinationPort)
	asTCP := known && !declared.HTTP && !f.TCP
	f.TCP = f.TCP || asTCP
	f.foundPaths.IsPlainTCP = f.TCP
	switch f.foundPaths.Destination.Kind {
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
	if f.foundPaths.DestinationPort != o.Port {
		f.addNote("using port %d, the only port of %s", f.foundPaths.DestinationPort,
			manifest.ObjectName(f.foundPaths.Destination))
	}
	if asTCP {
		f.addNote("port %d of %s is not declared as HTTP, so a %s cannot see the method, path, host or headers",
			f.foundPaths.DestinationPort, manifest.ObjectName(f.foundPaths.Destination),
			f.foundPaths.describeFirstProxyKind())
	}
	return f.foundPaths, nil
}

// describeFirstProxyKind returns the kind of the first proxy that the request
// passes through, such as "waypoint", for use in a message. If there is no
// proxy, it returns the generic word "proxy".
func (p *PossibleProxyChains) describeFirstProxyKind() string {
	for _, w := range p.Paths {
		if len(w.Proxies) > 0 {
			return w.Proxies[0].Enforcer.String()
		}
	}
	return "proxy"
}

func (f *pathFinder) addNote(format string, args ...any) {
	f.foundPaths.AssumptionNotes = append(f.foundPaths.AssumptionNotes, fmt.Sprintf(format, args...))
}

// newTarget returns a description of the proxy for the destination o, as input
// to the policy compiler. It fills in only the common settings: the Istio
// version, the root namespace, the protocol and the trust domains.
func (f *pathFinder) newTarget(o istio.Object) manifest.Target {
	t := manifest.Target{
		Object: o, Target: istio.Target{
			Version: f.Version, RootNamespace: f.manifests.RootNamespace(), TCP: f.TCP, TrustDomains: f.TrustDomains,
		},
	}
	if len(t.TrustDomains) == 0 {
		t.TrustDomains = f.manifests.TrustDomains()
	}
	return t
}

// addProxySequenceToResult appends w to f.foundPaths.Paths, the possible routes
// of the request through the mesh's proxies. It first configures each proxy in
// w with the mesh's extension providers, which CUSTOM policies need.
func (f *pathFinder) addProxySequenceToResult(w ProxySequence) {
	for i := range w.Proxies {
		p := &w.Proxies[i]
		for _, note := range f.manifests.SetExtensionProviders(&p.Target) {
			if !slices.Contains(f.foundPaths.AssumptionNotes, note) {
				f.foundPaths.AssumptionNotes = append(f.foundPaths.AssumptionNotes, note)
			}
		}
	}
	f.foundPaths.Paths = append(f.foundPaths.Paths, w)
}

// findGatewayPaths adds the paths for a Gateway destination. They represent the
// traffic that enters the mesh through an ingress gateway, or all traffic
// through a waypoint.
func (f *pathFinder) findGatewayPaths() {
	o := f.foundPaths.Destination
	p := Proxy{
		Enforcer: istio.ByWaypoint, GatewayOrWorkload: o, Port: f.foundPaths.DestinationPort,
		Target: f.gatewayTarget(o, false),
	}
	if g := f.manifests.GatewayByName(o.Namespace, o.Name); g != nil && !g.IsWaypoint() {
		p.Enforcer, p.Target = istio.ByGateway, f.gatewayTarget(o, true)
	} else if g == nil && o.Name != wildcardResourceName && !strings.Contains(o.Name, "waypoint") &&
		!f.isGatewayUsedAsWaypoint(o) {
		// Policies without targetRefs apply to an ingress gateway but not to a
		// waypoint. If there are such policies, the Gateway's unknown class
		// matters.
		ingress := Proxy{
			Enforcer: istio.ByGateway, GatewayOrWorkload: o, Port: f.foundPaths.DestinationPort,
			Target: f.gatewayTarget(o, true),
		}
		if slices.ContainsFunc(f.manifests.PoliciesFor(&ingress.Target.Target), func(p istio.Policy) bool {
			return len(manifest.TargetRefs(&p)) == 0 && ingress.Target.IsTargetedBy(p.Namespace, p.Spec)
		}) {
			f.addProxySequenceToResult(ProxySequence{
				AppliesWhenText: "the Gateway is a waypoint", Proxies: []Proxy{p},
			})
			f.addProxySequenceToResult(ProxySequence{
				AppliesWhenText: "the Gateway is an ingress or egress gateway", Proxies: []Proxy{ingress},
			})
			return
		}
	}
	f.addProxySequenceToResult(ProxySequence{Proxies: []Proxy{p}})
}

// gatewayTarget returns a description of the Gateway o as input to the policy
// compiler. If selectorsApply is true, the description includes the labels of
// the gateway's pods, so that policies with a selector can match. Pass true for
// an ingress or egress gateway, and false for a waypoint.
func (f *pathFinder) gatewayTarget(o istio.Object, selectorsApply bool) manifest.Target {
	t := f.newTarget(o)
	t.Gateway = istio.Object{Namespace: o.Namespace, Name: o.Name}
	if selectorsApply {
		t.Workload = &istio.Workload{
			Namespace: o.Namespace, Name: o.Name, Labels: f.manifests.GatewayLabels(o.Namespace, o.Name),
			Mode: istio.HasSidecar,
		}
		for _, w := range f.manifests.Workloads(o.Namespace) {
			if w.Labels[manifest.GatewayNameLabel] == o.Name {
				t.Workload.Labels = w.Labels
			}
		}
	}
	return t
}

// findServicePaths adds the paths to a Service or ServiceEntry: through its
// waypoint, if it has one, and then to its pods.
func (f *pathFinder) findServicePaths() error {
	if s := f.manifests.Service(f.foundPaths.Destination); s != nil && s.Headless && len(s.Selector) > 0 &&
		f.Waypoint == "" {
		cases := f.servicePods()
		if cases[0].workloadRef.Kind != "Workload" {
			cases[0].Waypoint, _ = f.manifests.NamespaceWaypoint(s.Namespace)
		}
		if s.Waypoint != nil || f.manifests.HasPolicyTargetingObject(s.Object) {
			f.addNote("%s is headless, so clients connect directly to pod IPs: policies that target the "+
				"Service do not "+
				"apply, and only a waypoint for workloads handles the traffic", manifest.ObjectName(s.Object))
		}
		f.addPathsToPods(f.workloadWaypoint(&cases[0].Workload), cases)
		return nil
	}
	first, err := f.serviceWaypoint()
	if err != nil {
		return err
	}
	var before []Proxy
	if first != nil && f.client.waypointBypassReason == "" {
		before = []Proxy{*first}
	} else if first != nil && !f.client.outsideMesh {
		f.addNote("%s", f.client.waypointBypassReason)
	}
	f.addPathsToPods(before, f.servicePods())
	return nil
}

// serviceWaypoint returns the waypoint that handles the Service's traffic, or
// nil if there is none.
func (f *pathFinder) serviceWaypoint() (*Proxy, error) {
	o := f.foundPaths.Destination
	svc := f.manifests.Service(o)
	forAll := f.hasGatewayClassPolicy()
	named := f.manifests.HasPolicyTargetingObject(o) ||
		f.manifests.HasAuthentication(&manifest.Target{
			Object: o, Target: istio.Target{RootNamespace: f.manifests.RootNamespace()},
		})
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
	choice.TargetName = manifest.ObjectName(o)
	t, err := f.manifests.ResolveTarget(choice)
	if err != nil && (named || f.manifests.AnyPolicyTargetsGateway()) {
		return nil, err
	}
	if (err != nil || t.Gateway.Name == "") && !named && !forAll {
		return nil, nil //nolint:nilerr // no policy depends on the waypoint
	}
	f.foundPaths.AssumptionNotes = append(f.foundPaths.AssumptionNotes, t.AssumptionNotes...)
	t.TCP = f.TCP
	switch {
	case t.Gateway.Name == "" && !named:
		// Policies for the GatewayClass apply to any waypoint, so its name does
		// not matter.
		f.addNote("assuming that %s uses a waypoint, because a policy targets all waypoints and the input "+
			"does not show "+
			"whether it has one", manifest.ObjectName(o))
	case t.Gateway.Name == "":
		f.warningThatWaypointWasGuessed = fmt.Sprintf(
			"assuming that %s uses waypoint %s/waypoint, because a policy targets it; override "+
				"with --waypoint", manifest.ObjectName(o), o.Namespace)
	}
	at := istio.Object{
		Group: gatewayGroup, Kind: "Gateway", Namespace: cmp.Or(t.Gateway.Namespace, o.Namespace),
		Name: cmp.Or(t.Gateway.Name, "waypoint"),
	}
	return &Proxy{
		Enforcer: istio.ByWaypoint, GatewayOrWorkload: at, Target: t, Port: f.foundPaths.DestinationPort,
		PrecedingURLRewrites: f.findURLRewritesAtEachProxy(false),
	}, nil
}

// hasGatewayClassPolicy reports whether a policy targets the waypoint
// GatewayClass, and therefore all waypoints.
func (f *pathFinder) hasGatewayClassPolicy() bool {
	return f.manifests.HasPolicyTargetingObject(istio.Object{
		Group: gatewayGroup, Kind: "GatewayClass", Namespace: f.manifests.RootNamespace(), Name: istio.WaypointClass,
	})
}

const gatewayGroup = "gateway.networking.k8s.io"

// noWaypointReason returns the reason why traffic to s does not pass through a
// waypoint. It returns "" if the traffic does, or if that is unknown.
func (f *pathFinder) noWaypointReason(s *istio.Service) string {
	if s.Waypoint == nil {
		if s.WaypointUnknown {
			return ""
		}
		return "does not use a waypoint"
	}
	name := s.Waypoint.Namespace + "/" + s.Waypoint.Name
	switch g := f.manifests.GatewayByName(s.Waypoint.Namespace, s.Waypoint.Name); {
	case g == nil && !f.manifests.Mesh.Partial && f.manifests.HasNamespace(s.Waypoint.Namespace):
		return "is labeled to use waypoint " + name + ", which does not exist"
	case g != nil && !g.IsWaypoint():
		return "is labeled to use waypoint " + name + ", which has class " + g.Class
	case g != nil && !g.Takes("service"):
		return "is labeled to use waypoint " + name + ", which is labeled istio.io/waypoint-for: " + g.For
	}
	return ""
}

// findURLRewritesAtEachProxy returns the VirtualService and HTTPRoute rules
// that may rewrite the request's host or path on its route to the destination.
// The result has up to two lists, in the order in which they apply. The first
// has the rules of the client, if it is a gateway. The second has the mesh
// rules, which apply if the client has a sidecar or if behindWaypoint is true.
func (f *pathFinder) findURLRewritesAtEachProxy(behindWaypoint bool) [][]*manifest.URLRewriteRoute {
	var ofGateway, ofMesh []*manifest.URLRewriteRoute
	for _, r := range f.manifests.URLRewriteRoutesForService(f.foundPaths.Destination) {
		switch {
		case len(r.Gateways) == 0 && (behindWaypoint || f.client.hasSidecar):
			ofMesh = append(ofMesh, r)
		case len(r.Gateways) > 0 && f.client.isGateway &&
			(f.client.gatewayName == "" || slices.Contains(r.Gateways, f.client.gatewayName)):
			ofGateway = append(ofGateway, r)
		}
	}
	return slices.DeleteFunc([][]*manifest.URLRewriteRoute{ofGateway, ofMesh},
		func(r []*manifest.URLRewriteRoute) bool { return r == nil })
}
