package proxypath

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// A pathFinder holds the state of one call to [FindPossiblePaths].
type pathFinder struct {
	Options
	manifests     *manifest.Set
	foundPaths    *Chains
	client        client
	ignoreRoutes  bool
	httpOnTCPPort bool    // the client sends HTTP to a port that is declared as TCP
	out           *branch // receives the paths

	// The remaining fields describe the path so far. To explore an alternative,
	// copy the finder.
	conditions     conditionList
	setup          conditionList // those that the input should have settled
	routing        string
	rules          []*mesh.Rule
	unknowns       []Unknown
	backend        istio.Object // the Service or workload whose pods receive the request
	port           uint16       // of backend
	reachesBackend bool         // no route has responded or left the mesh
	subset         map[string]string
	// guessWarning is a pending note that the waypoint's name was guessed. It
	// is added to the plan only if a later proxy checks the waypoint's
	// identity.
	guessWarning string
}

// FindPossiblePaths returns the paths that a request can take from the client
// to the destination that o describes. If the destination is ambiguous or
// unknown, the error lists the options or suggests a similar name.
func FindPossiblePaths(set *manifest.Set, o Options) (*Chains, error) {
	o.Anonymous = o.Anonymous && o.ClientIdentity == ""
	f := &pathFinder{
		Options:    o,
		manifests:  set,
		foundPaths: &Chains{DestinationPort: o.Port},
	}
	var err error
	if f.foundPaths.Destination, err = f.resolveTarget(); err != nil {
		return nil, err
	}
	if service, ok := set.RepeatedService(f.foundPaths.Destination); ok {
		f.addNote("%s repeats the host of %s, so the decision is for that Service",
			manifest.ObjectName(f.foundPaths.Destination), manifest.ObjectName(service))
		f.foundPaths.Destination = service
	}
	if f.foundPaths.DestinationPort == 0 {
		f.foundPaths.DestinationPort = set.SingleServicePort(f.foundPaths.Destination)
	}
	declared, known := set.FindServicePort(f.foundPaths.Destination, f.foundPaths.DestinationPort)
	asTCP := known && !f.TCP && (!declared.HTTP || (declared.LikelyTCP && f.UsualProtocol))
	f.TCP = f.TCP || asTCP
	f.httpOnTCPPort = asTCP
	f.foundPaths.IsPlainTCP = f.TCP
	f.backend = f.foundPaths.Destination
	f.port = f.foundPaths.DestinationPort
	f.out = &branch{}
	f.ignoreRoutes = true
	if err := f.findPaths(); err != nil {
		return nil, err
	}
	f.foundPaths.Paths = f.out.paths
	if f.foundPaths.routed != nil {
		f.out = f.foundPaths.routed
		f.ignoreRoutes = false
		if err := f.findPaths(); err != nil {
			return nil, err
		}
	}
	f.foundPaths.VariesOnlyByPod = !f.foundPaths.uncertain
	if f.foundPaths.DestinationPort != o.Port && !o.OmitPortNote {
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

// findPaths adds the paths for each way in which the client may be enrolled.
func (f *pathFinder) findPaths() error {
	destination := f.foundPaths.Destination
	if destination.Kind == "Gateway" {
		g := f.when("")
		for _, c := range classifyClient(f.manifests, destination, &f.Options) {
			g.client.unreadableNamespace = c.unreadableNamespace
			if c.hasSidecar {
				g.addUnknowns(0, f.manifests.ClientUnknowns(c.workload, destination))
			}
		}
		g.findGatewayPaths()
		return nil
	}
	for _, c := range classifyClient(f.manifests, destination, &f.Options) {
		g := f.assuming(c.condition)
		g.client = c
		f.foundPaths.modeIsOpen = f.foundPaths.modeIsOpen || c.condition != ""
		if c.outsideMesh && c.condition == "" {
			f.addNote("%s", c.bypassReason)
		}
		if g.usesClientSidecar() {
			g.addUnknowns(0, f.manifests.ClientUnknowns(c.workload, destination))
		}
		if destination.Kind == "Workload" {
			g.findWorkloadPaths()
		} else if err := g.findServicePaths(); err != nil {
			return err
		}
	}
	return nil
}

// usesClientSidecar reports whether the request passes through a sidecar of the
// client.
func (f *pathFinder) usesClientSidecar() bool {
	return f.client.hasSidecar &&
		!manifest.PortListContains(f.manifests.ExcludedOutboundPorts(f.client.workload), f.foundPaths.DestinationPort)
}

// describeFirstProxyKind returns the kind of the first proxy that the request
// passes through, such as "waypoint", for use in a message. If there is no
// proxy, it returns the generic word "proxy".
func (c *Chains) describeFirstProxyKind() string {
	for _, w := range c.Paths {
		if len(w.Proxies) > 0 {
			return w.Proxies[0].Enforcer.String()
		}
	}
	return "proxy"
}

// addNote records an assumption, unless it has already been recorded.
func (f *pathFinder) addNote(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(f.foundPaths.AssumptionNotes, text) {
		f.foundPaths.AssumptionNotes = append(f.foundPaths.AssumptionNotes, text)
	}
}

// newTarget returns a description of the proxy for the destination o, as input
// to the policy compiler. It fills in only the common settings: the Istio
// version, the root namespace, the protocol and the trust domains.
func (f *pathFinder) newTarget(o istio.Object) manifest.Target {
	t := f.manifests.NewTarget(f.TargetOptions)
	t.Object = o
	return t
}

// addSequence completes w with the state of f and adds it to the result. It
// configures each proxy with the mesh's extension providers, which CUSTOM
// policies need.
func (f *pathFinder) addSequence(w ProxySequence) {
	g := *f // collects the unknowns of this path
	w.Proxies = slices.Clone(w.Proxies)
	for i := range w.Proxies {
		p := &w.Proxies[i]
		g.addProxyUnknowns(i, p)
		if p.Enforcer == istio.ByWaypoint {
			p.runtime = f.runtimeOf(p)
			if own := len(p.PrecedingRules); own < len(f.rules) {
				p.runtime.Rewrite = f.rules[own].PrefixRewrite
			}
		}
		for _, note := range f.manifests.SetExtensionProviders(&p.Target) {
			f.addNote("%s", note)
		}
	}
	g.addUnreadable(w.Proxies)
	w.conditions = f.conditions
	w.AppliesWhenText = f.conditions.String()
	w.Setup = f.setup.String()
	w.Rules = f.rules
	w.Routing = cmp.Or(w.Routing, f.routing)
	if len(f.rules) > 0 && f.reachesBackend {
		w.Backend = f.backend
		w.BackendPort = f.port
	}
	w.Unknowns = slices.Concat(g.unknowns, w.Unknowns)
	f.out.paths = append(f.out.paths, w)
}

// findGatewayPaths adds the paths for a Gateway destination. They represent the
// traffic that enters the mesh through an ingress gateway, or all traffic
// through a waypoint.
func (f *pathFinder) findGatewayPaths() {
	o := f.foundPaths.Destination
	p := Proxy{
		Enforcer:          istio.ByWaypoint,
		GatewayOrWorkload: o,
		Port:              f.foundPaths.DestinationPort,
		Target:            f.gatewayTarget(o, false),
	}
	if g := f.manifests.GatewayByName(o.Namespace, o.Name); g != nil && !g.IsWaypoint() {
		p.Enforcer = istio.ByGateway
		p.Target = f.gatewayTarget(o, true)
	} else if g == nil && o.Name != wildcardResourceName && !strings.Contains(o.Name, "waypoint") &&
		!f.isGatewayUsedAsWaypoint(o) {
		// Policies without targetRefs apply to an ingress gateway but not to a
		// waypoint. If there are such policies, the Gateway's unknown class
		// matters.
		ingress := Proxy{
			Enforcer:          istio.ByGateway,
			GatewayOrWorkload: o,
			Port:              f.foundPaths.DestinationPort,
			Target:            f.gatewayTarget(o, true),
		}
		if slices.ContainsFunc(f.manifests.PoliciesFor(&ingress.Target.Target), func(p istio.Policy) bool {
			return len(manifest.TargetRefs(&p)) == 0 && ingress.Target.IsSelectedBy(p.Namespace, p.Spec)
		}) {
			f.foundPaths.uncertain = true
			f.when("the Gateway is a waypoint").addSequence(ProxySequence{Proxies: []Proxy{p}})
			f.when("the Gateway is an ingress or egress gateway").addGatewayPaths(ingress)
			return
		}
	}
	f.addGatewayPaths(p)
}

// addGatewayPaths adds a path for each way in which a client may connect to the
// gateway or waypoint p.
func (f *pathFinder) addGatewayPaths(p Proxy) {
	gateway := p.GatewayOrWorkload
	labels := map[string]string{manifest.GatewayNameLabel: gateway.Name}
	for _, w := range f.manifests.WorkloadsWithLabels(gateway.Namespace, labels) {
		p.podIPs = append(p.podIPs, f.manifests.PodIPs(w)...)
	}
	for _, t := range f.gatewayConnectionModes(&p) {
		p.ReceivesPlaintext = t.plaintext
		f.assuming(t.appliesWhenText).addSequence(ProxySequence{Proxies: []Proxy{p}})
	}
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
			Namespace: o.Namespace,
			Name:      o.Name,
			Labels:    f.manifests.GatewayLabels(o.Namespace, o.Name),
			Mode:      istio.HasSidecar,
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
func (f *pathFinder) findServicePaths() (err error) {
	f.addUnknowns(0, f.manifests.UnknownsFor(manifest.AtService, f.backend))
	if !f.client.isGateway {
		return f.findWaypointPaths()
	}
	f.routeAtGateway(func(g *pathFinder) { err = cmp.Or(err, g.findWaypointPaths()) })
	return err
}

func (f *pathFinder) findWaypointPaths() error {
	s := f.manifests.Service(f.backend)
	if s != nil && s.Headless && len(s.Selector) > 0 {
		f.findHeadlessPaths(s)
		return nil
	}
	for _, g := range f.forEachWaypoint(f.possibleServiceWaypoints(f.backend)) {
		if err := g.addServicePaths(); err != nil {
			return err
		}
	}
	return nil
}

// addServicePaths adds the paths to a Service whose waypoint is settled.
func (f *pathFinder) addServicePaths() error {
	first, err := f.serviceWaypoint()
	switch {
	case err != nil && f.client.bypassReason == "":
		return err
	case first != nil && f.client.bypassReason == "":
		f.routeInMesh([]Proxy{*first})
		return nil
	case first != nil && !f.client.outsideMesh:
		f.addNote("%s", f.client.bypassReason)
	}
	f.addDirectPaths()
	return nil
}

// addDirectPaths adds the paths to the destination's pods without a waypoint.
func (f *pathFinder) addDirectPaths() {
	if f.usesClientSidecar() {
		f.routeInMesh(nil)
	} else {
		f.addPathsToPods(nil, f.servicePods())
	}
}

func (f *pathFinder) findHeadlessPaths(s *istio.Service) {
	if s.Waypoint != nil || f.manifests.IsTargeted(s.Object) {
		f.addNote("%s is headless, so clients connect directly to pod IPs: "+
			"policies that target the Service do not apply, and only a waypoint for workloads handles the traffic",
			manifest.ObjectName(s.Object))
	}
	if f.client.bypassReason != "" || f.client.isGateway {
		f.addDirectPaths()
		return
	}
	cases := f.servicePods()
	for i := range cases {
		if cases[i].workloadRef.Kind != "Workload" {
			cases[i].Waypoint, _ = f.manifests.NamespaceWaypoint(s.Namespace)
		}
	}
	f.addPathsToPodAddresses(cases)
}

// isTargeted reports whether anything that can reject a request lists o in its
// targetRefs. That suggests a waypoint, even if the input has none.
func (f *pathFinder) isTargeted(o istio.Object) bool {
	t := f.newTarget(o)
	t.Objects = []istio.Object{o}
	return f.manifests.IsTargeted(o) || f.manifests.HasAuthentication(&t) ||
		f.manifests.UnknownsAt(manifest.BeforePolicies, &t, istio.ByWaypoint) != nil ||
		f.manifests.UnknownsAt(manifest.AfterPolicies, &t, istio.ByWaypoint) != nil
}

// serviceWaypoint returns the waypoint that handles the Service's traffic, or
// nil if there is none.
func (f *pathFinder) serviceWaypoint() (*Proxy, error) {
	o := f.foundPaths.Destination
	if f.Waypoint == manifest.NoWaypoint {
		return nil, nil
	}
	svc := f.manifests.Service(o)
	inherited, known := f.manifests.NamespaceWaypoint(o.Namespace)
	if svc == nil && known && (inherited != nil || !f.isTargeted(o)) {
		svc = &istio.Service{Object: o, Waypoint: inherited}
	}
	forAll := f.hasClassPolicy()
	named := f.isTargeted(o)
	if svc != nil && f.Waypoint == "" {
		if reason := f.noWaypointReason(svc); reason != "" {
			if named {
				f.addNote("%s %s, so policies that target it are not enforced; check the istio.io/use-waypoint label on it or its Namespace. %s",
					manifest.ObjectName(o), reason, findingid.EnrollmentCaution)
			} else if svc.Waypoint != nil || f.manifests.RejectingWaypoint(o) != nil {
				f.addNote("%s %s, so its traffic goes directly to the pods", manifest.ObjectName(o), reason)
			}
			return nil, nil
		}
	}
	if f.Waypoint == "" && !f.assumesEnforcement(o.Namespace) && (svc == nil || svc.Waypoint == nil) {
		return nil, nil // nothing suggests a waypoint, or the client bypasses it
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
	for _, note := range t.AssumptionNotes {
		f.addNote("%s", note)
	}
	t.TCP = f.TCP
	switch {
	case t.Gateway.Name == "" && !named:
		// Policies for the GatewayClass apply to any waypoint, so its name does
		// not matter.
		f.addNote("assuming that %s uses a waypoint, because a policy targets all waypoints and the input does not show whether it has one",
			manifest.ObjectName(o))
	case t.Gateway.Name == "":
		f.guessWarning = fmt.Sprintf(
			"assuming that %s uses waypoint %s/waypoint, because a policy targets it; override with --waypoint", manifest.ObjectName(o), o.Namespace)
	}
	at := manifest.GatewayObject(cmp.Or(t.Gateway.Namespace, o.Namespace), cmp.Or(t.Gateway.Name, "waypoint"))
	return &Proxy{
		Enforcer:          istio.ByWaypoint,
		GatewayOrWorkload: at,
		Target:            t,
		Port:              f.foundPaths.DestinationPort,
		PrecedingRules:    f.rules,
	}, nil
}

// hasClassPolicy reports whether a policy targets the waypoint GatewayClass,
// and therefore all waypoints.
func (f *pathFinder) hasClassPolicy() bool {
	return f.manifests.IsTargeted(istio.Object{
		Group:     gatewayGroup,
		Kind:      "GatewayClass",
		Namespace: f.manifests.RootNamespace(),
		Name:      istio.WaypointClass,
	})
}

const gatewayGroup = "gateway.networking.k8s.io"

// noWaypointReason returns the reason why traffic to s does not pass through a
// waypoint. It returns "" if the traffic does, or if that is unknown.
func (f *pathFinder) noWaypointReason(s *istio.Service) string {
	if w := f.manifests.RejectingWaypoint(s.Object); w != nil {
		return "is labeled to use waypoint " + w.Namespace + "/" + w.Name +
			", whose allowedRoutes exclude its namespace"
	}
	if s.Waypoint == nil {
		if s.WaypointUnknown {
			return ""
		}
		return "does not use a waypoint"
	}
	name := s.Waypoint.Namespace + "/" + s.Waypoint.Name
	g := f.manifests.GatewayByName(s.Waypoint.Namespace, s.Waypoint.Name)
	switch {
	case g == nil && f.manifests.LacksGateway(*s.Waypoint):
		return "is labeled to use waypoint " + name + ", which does not exist"
	case g != nil && !g.IsWaypoint():
		return "is labeled to use waypoint " + name + ", which has class " + g.Class
	case g != nil && !g.Takes("service"):
		return "is labeled to use waypoint " + name + ", which is labeled istio.io/waypoint-for: " + g.For
	}
	return ""
}
