package proxypath

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A candidatePods describes pods that may be the destination of a request.
type candidatePods struct {
	istio.Workload
	workloadRef istio.Object
	warning     string // "" if the pods are known to exist
}

// findWorkloadPaths adds the possible sequences of proxies for a request to a
// workload. It is used for pods that are called by IP address or that have no
// Service in the manifests.
func (f *pathFinder) findWorkloadPaths() {
	o := f.foundPaths.Destination
	var cases []candidatePods
	for _, w := range f.manifests.WorkloadsWithLabels(o.Namespace, f.workloadLabels) {
		if w.Name == o.Name {
			cases = append(cases, candidatePods{Workload: *w, workloadRef: o})
		}
	}
	if cases == nil {
		waypoint, _ := f.manifests.NamespaceWaypoint(o.Namespace)
		cases = []candidatePods{
			{
				Workload: istio.Workload{
					Namespace: o.Namespace,
					Labels:    parseLabels(o.Name),
					Mode:      f.manifests.DataplaneMode(o.Namespace),
					Waypoint:  waypoint,
				},
				workloadRef: o,
			},
		}
	}
	f.addPathsToPodAddresses(cases)
}

// addPathsToPodAddresses adds the paths of requests to the addresses of pods,
// each of which may have its own waypoint.
func (f *pathFinder) addPathsToPodAddresses(cases []candidatePods) {
	for rest := slices.Clone(cases); len(rest) > 0; {
		first := rest[0]
		var same []candidatePods
		rest = slices.DeleteFunc(rest, func(c candidatePods) bool {
			equal := reflect.DeepEqual(c.Waypoint, first.Waypoint) &&
				c.Labels[mesh.LabelUseWaypoint] == first.Labels[mesh.LabelUseWaypoint]
			if equal {
				same = append(same, c)
			}
			return equal
		})
		g := f
		if len(same) < len(cases) {
			g = f.when("the request goes to " + describePods(first.workloadRef))
		}
		for _, h := range g.forEachWaypoint(f.possiblePodWaypoints(&first.Workload)) {
			h.addPathsToPods(h.workloadWaypoint(&first.Workload), same)
		}
	}
}

// workloadWaypoint returns the waypoint that handles traffic sent to the IP
// addresses of w's pods, as a slice of at most one element. The waypoint must
// be for workloads or for all traffic.
func (f *pathFinder) workloadWaypoint(w *istio.Workload) []Proxy {
	at := w.Waypoint
	// The input overrides the option, which may be meant for Services.
	if namespace, name, ok := strings.Cut(f.Waypoint, "/"); ok && at == nil &&
		(f.mayUseAnyWaypoint(w) || len(f.hintedPodWaypoints(w)) > 0) {
		at = new(manifest.GatewayObject(namespace, name))
	}
	if at == nil || f.Waypoint == manifest.NoWaypoint || f.client.bypassReason != "" ||
		f.manifests.IsGateway(w.Namespace, w.Labels) {
		return nil
	}
	g := f.manifests.GatewayByName(at.Namespace, at.Name)
	switch {
	case g == nil && f.manifests.LacksGateway(*at):
		return nil
	case (g == nil || HasUnknownClass(g)) && f.Waypoint == at.Namespace+"/"+at.Name:
		// The user chose this waypoint, so the assumption needs no note.
	case g == nil && w.Labels[mesh.LabelUseWaypoint] != "":
		f.addNote("assuming that waypoint %s/%s handles workload traffic, because the pods' label names that waypoint and its Gateway is not in the input",
			at.Namespace, at.Name)
	case g == nil || !g.IsWaypoint() || !g.Takes("workload"):
		return nil
	}
	t := f.newTarget(f.foundPaths.Destination)
	t.Gateway = istio.Object{Namespace: at.Namespace, Name: at.Name}
	t.TCP = f.TCP && !f.httpOnTCPPort // it detects the protocol of calls to pods
	return []Proxy{
		{
			Enforcer:          istio.ByWaypoint,
			GatewayOrWorkload: *at,
			Target:            t,
			Port:              f.foundPaths.DestinationPort,
			PrecedingRules:    f.rules,
		},
	}
}

// parseLabels parses labels in the form a=b,c=d.
func parseLabels(text string) map[string]string {
	out := map[string]string{}
	for pair := range strings.SplitSeq(text, ",") {
		if name, value, ok := strings.Cut(pair, "="); ok {
			out[name] = value
		}
	}
	return out
}

// wildcardWorkloadName is the workload name that represents pods of which only
// the namespace is known.
const wildcardWorkloadName = "*"

// PodsWithLabels returns the destination that stands for any pod in namespace
// that has exactly the given labels.
func PodsWithLabels(namespace string, labels map[string]string) istio.Object {
	return istio.Object{Kind: "Workload", Namespace: namespace, Name: formatLabels(labels)}
}

// formatLabels formats labels as a=b,c=d. It returns wildcardWorkloadName if
// there are none.
func formatLabels(labels map[string]string) string {
	if len(labels) == 0 {
		return wildcardWorkloadName
	}
	var out []string
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		out = append(out, name+"="+labels[name])
	}
	return strings.Join(out, ",")
}

// servicePods returns the pods that may back the destination Service.
//
// If the manifests define no workload that matches the Service's selector, the
// pods may have other, unknown labels. servicePods then returns several
// guesses: a pod with only the Service's selector labels, and pods that also
// have the labels that a policy selects.
func (f *pathFinder) servicePods() []candidatePods {
	o := f.backend
	svc := f.manifests.Service(o)
	if svc == nil && o.Kind == "ServiceEntry" {
		f.addNote("assuming that %s is for external hosts, because it is not in the input", manifest.ObjectName(o))
		return nil
	}
	if svc == nil {
		return f.guessPodsByName()
	}
	if len(svc.Selector) == 0 {
		return nil // external or manually listed endpoints
	}
	var out []candidatePods
	for _, w := range f.manifests.WorkloadsWithLabels(o.Namespace, svc.Selector) {
		out = append(out, candidatePods{
			Workload:    *w,
			workloadRef: istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name},
		})
	}
	outside := func(c candidatePods) bool { return !mesh.Selects(f.subset, c.Labels) }
	if some := slices.DeleteFunc(slices.Clone(out), outside); len(some) > 0 {
		return some
	}
	if len(out) > 0 {
		return out
	}
	return f.guessPodLabelsFromSelectors(candidatePods{
		Workload: istio.Workload{
			Namespace: o.Namespace,
			Labels:    svc.Selector,
			Mode:      f.manifests.DataplaneMode(o.Namespace),
		},
		workloadRef: o,
	}, func(map[string]string) bool { return true })
}

// guessPodsByName guesses the pods of a Service that is not in the input. It
// uses the workloads that have the Service's name as their own or as a label
// value. Without those, the pods may have any labels. For input that has only
// policies, they have the name as a label value.
func (f *pathFinder) guessPodsByName() []candidatePods {
	o := f.backend
	hasName := func(labels map[string]string) bool {
		return slices.Contains(slices.Collect(maps.Values(labels)), o.Name)
	}
	var out []candidatePods
	for _, w := range f.manifests.Workloads(o.Namespace) {
		if w.Name == o.Name || hasName(w.Labels) {
			f.addNote("assuming that %s selects Workload %s/%s, because the Service is not in the input",
				manifest.ObjectName(o), w.Namespace, w.Name)
			out = append(out, candidatePods{
				Workload:    *w,
				workloadRef: istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name},
			})
		}
	}
	if out != nil {
		return out
	}
	base := candidatePods{
		Workload:    istio.Workload{Namespace: o.Namespace, Mode: f.manifests.DataplaneMode(o.Namespace)},
		workloadRef: o,
	}
	return f.guessPodLabelsFromSelectors(base, func(labels map[string]string) bool {
		return hasName(labels) || !f.assumesEnforcement(o.Namespace)
	})
}

const podLabelsConditionPrefix = "its pods have "

// guessPodLabelsFromSelectors lists guesses for a destination pod whose labels
// are only partly known. base is the pod with its known labels, and is the
// first result. For each policy whose selector could match that pod, the result
// also has a copy of the pod with the selector's labels added.
//
// A selector is skipped if the callback canHaveLabels returns false for its
// labels.
func (f *pathFinder) guessPodLabelsFromSelectors(
	base candidatePods, canHaveLabels func(labels map[string]string) bool,
) []candidatePods {
	out := []candidatePods{base}
	// If the input has all workloads, there are no pods whose labels are unknown.
	if f.skipsLabelGuesses || f.manifests.IsComplete(manifest.KindWorkload, base.Namespace) {
		return out
	}
	var selectors []map[string]string
	for _, p := range f.manifests.PoliciesWithWorkloadSelector(base.Namespace) {
		selectors = append(selectors, p.Spec.GetSelector().GetMatchLabels())
	}
	for _, more := range append(selectors, f.manifests.AuthenticationSelectors(base.Namespace)...) {
		if mesh.Selects(more, base.Labels) || labelsConflict(base.Labels, more) || !canHaveLabels(more) {
			continue
		}
		with := base
		with.Labels = maps.Clone(base.Labels)
		if with.Labels == nil {
			with.Labels = map[string]string{}
		}
		maps.Copy(with.Labels, more)
		with.warning = podLabelsConditionPrefix + formatLabels(more)
		if !slices.ContainsFunc(out, func(c candidatePods) bool {
			return c.warning == with.warning
		}) {
			out = append(out, with)
		}
	}
	if len(out) > 1 {
		out[0].warning = "no policy selects its pods by label"
	}
	return out
}

func labelsConflict(labels, selector map[string]string) bool {
	for k, v := range selector {
		if got, ok := labels[k]; ok && got != v {
			return true
		}
	}
	return false
}

// addPathsToPods adds to f.foundPaths the routes that a request can follow to
// the possible destination pods in cases. A route is a list of proxies: first
// precedingProxies, such as a waypoint, and then the pod's own proxy, such as
// its sidecar or ztunnel, if that proxy can affect the decision. Pods whose
// proxies treat every request alike share one route.
func (f *pathFinder) addPathsToPods(precedingProxies []Proxy, cases []candidatePods) {
	type group struct {
		path ProxySequence
		key  string
		pods *candidatePods
		// mode and transport are conditions of the path.
		mode, transport string
	}
	var groups []group
	uncertain := false
	f = f.when("")
	f.reachesBackend = true
	for i := range cases {
		c := &cases[i]
		modes := f.possibleDataplaneModes(c, len(precedingProxies) > 0)
		uncertain = uncertain || len(modes) > 1 || c.warning != ""
		f.foundPaths.modeIsOpen = f.foundPaths.modeIsOpen || len(modes) > 1
		for _, mode := range modes {
			p, enforced := f.findInboundProxyOfPods(c, mode, precedingProxies)
			transports := f.possibleInboundConnectionModes(&p)
			uncertain = uncertain || len(transports) > 1
			for _, t := range transports {
				p := p
				if t.rejectionReason != "" {
					p.WaypointIdentity = "" // only the client itself sends plaintext
				}
				p.ReceivesPlaintext = t.plaintext
				p.RejectionReason = t.rejectionReason
				w := ProxySequence{Proxies: slices.Clone(precedingProxies), Pods: []PodsInMode{{c.workloadRef, mode}}}
				key, decides := "nobody", !t.bypassesSidecar && (enforced != "" || t.rejectionReason != "")
				if p.Target.Workload != nil && !t.bypassesSidecar {
					w.Unknowns = f.podUnknowns(len(precedingProxies), &p, decides)
				}
				if decides {
					w.Proxies = append(w.Proxies, p)
					key = f.proxyKey(&p, enforced)
					if f.guessWarning != "" {
						f.addNote("%s", f.guessWarning)
						f.guessWarning = ""
					}
				}
				for _, u := range w.Unknowns {
					key += u.Key()
				}
				modeCondition := describePodMode(c, modes, mode)
				at := slices.IndexFunc(groups, func(g group) bool { return g.key == key })
				if at < 0 {
					groups = append(groups, group{w, key, c, modeCondition, t.appliesWhenText})
					continue
				}
				g := &groups[at]
				g.path.Pods = append(g.path.Pods, w.Pods...)
				if g.pods == c && c.Mode == istio.ModeUnknown && g.mode != modeCondition {
					g.mode = "" // Both modes take this path.
				}
				if decides {
					g.path.Proxies[len(precedingProxies)].addPodsOf(&p)
				}
			}
		}
	}
	f.foundPaths.uncertain = f.foundPaths.uncertain || uncertain
	if len(groups) == 0 {
		groups = []group{{path: ProxySequence{Proxies: precedingProxies}}}
	}
	if len(groups) == 1 {
		f.addSequence(groups[0].path)
		return
	}
	for _, g := range groups {
		whichPods := g.pods.warning
		if whichPods == "" && len(cases) > 1 {
			g.path.podsCondition = "the request goes to " + describePods(g.pods.workloadRef)
		}
		if whichPods == "" && g.mode == "" {
			whichPods = g.path.podsCondition
		}
		f.when(whichPods, g.mode, g.transport).addSequence(g.path)
	}
}

// describePodMode returns the condition that c has the given one of its possible modes.
func describePodMode(c *candidatePods, possible []istio.Mode, mode istio.Mode) string {
	switch {
	case len(possible) == 1:
		return ""
	case c.Mode == istio.NotInMesh:
		return namespaceModeConditions[mode]
	}
	return podModeConditions[mode]
}

// proxyKey returns a string that is equal for the proxies of pods that treat every
// request alike. enforced lists the policies of p.
func (f *pathFinder) proxyKey(p *Proxy, enforced string) string {
	key := fmt.Sprint(p.Enforcer, p.Port, p.Target.TCP, enforced, p.ReceivesPlaintext, p.RejectionReason)
	g := pathFinder{Options: f.Options, manifests: f.manifests}
	g.addProxyUnknowns(0, p)
	for _, u := range g.unknowns {
		key += " " + u.Key()
	}
	return key
}

// podUnknowns returns the unknown objects that affect p, the proxy of the
// destination pods, which follows the given number of proxies. decides is false
// if p enforces nothing and is therefore left out of its path.
func (f *pathFinder) podUnknowns(before int, p *Proxy, decides bool) []Unknown {
	g := pathFinder{Options: f.Options, manifests: f.manifests}
	if !decides {
		g.addProxyUnknowns(before, p)
	}
	if (decides || f.foundPaths.MayRequireMTLS) && (before > 0 || f.usesClientSidecar() || f.client.isGateway) {
		g.addUnknowns(before, f.manifests.UnknownsFor(manifest.AtConnection, f.backend))
	}
	return g.unknowns
}

// possibleDataplaneModes returns the data plane modes, such as ambient or
// sidecar, that the destination pod c may run in. If neither the manifests nor
// the options specify the mode, both ambient and sidecar are returned. The
// exception is a pod behind a waypoint in input that has only policies, which is
// assumed to be ambient.
func (f *pathFinder) possibleDataplaneModes(c *candidatePods, behindWaypoint bool) []istio.Mode {
	switch {
	case f.manifests.IsGateway(c.Namespace, c.Labels):
		return []istio.Mode{istio.HasSidecar} // a gateway is an Envoy too
	case c.Mode != istio.ModeUnknown:
		return enrolledModes(f.manifests, &c.Workload, f.DefaultPodMode)
	case f.DefaultPodMode == istio.Ambient || f.DefaultPodMode == istio.HasSidecar:
		return []istio.Mode{f.DefaultPodMode}
	case behindWaypoint && f.assumesEnforcement(c.Namespace):
		return []istio.Mode{istio.Ambient}
	}
	return []istio.Mode{istio.HasSidecar, istio.Ambient}
}

// WaypointIdentity returns the identity of waypoint as the pods behind it see
// it.
func WaypointIdentity(set *manifest.Set, waypoint *Proxy) string {
	account := waypoint.GatewayOrWorkload.Name
	g := set.GatewayByName(waypoint.GatewayOrWorkload.Namespace, waypoint.GatewayOrWorkload.Name)
	if g != nil && g.ServiceAccount != "" {
		account = g.ServiceAccount
	}
	return istioname.Principal{
		TrustDomain:    waypoint.Target.TrustDomains[0],
		Namespace:      waypoint.GatewayOrWorkload.Namespace,
		ServiceAccount: account,
	}.String()
}

// findInboundProxyOfPods returns the proxy that receives traffic for the
// destination pod c if the pod runs in the given data plane mode. That proxy is
// a sidecar, a ztunnel, or the pod itself if it is a gateway. The string
// enforced lists the policies and RequestAuthentications that the proxy enforces,
// and is empty if there are none.
func (f *pathFinder) findInboundProxyOfPods(
	c *candidatePods, mode istio.Mode, precedingProxies []Proxy,
) (p Proxy, enforced string) {
	if mode == istio.NotInMesh {
		return p, ""
	}
	w := c.Workload
	w.Mode = mode
	p = Proxy{
		Enforcer:          istio.ByZtunnel,
		GatewayOrWorkload: c.workloadRef,
		Target:            f.newTarget(f.foundPaths.Destination),
		ReceivesPlaintext: f.client.outsideMesh,
		podIPs:            f.manifests.InFamiliesOf(f.backend, f.manifests.PodIPs(&w)),
	}
	p.PrecedingRules = f.rules
	if mode == istio.HasSidecar {
		p.Enforcer = istio.BySidecar
	}
	if f.manifests.IsGateway(c.Namespace, c.Labels) {
		p.Enforcer = istio.ByGateway
	}
	p.Target.Workload = &w
	// The clients of a headless Service connect to the port that they dial.
	p.Port = f.port
	if s := f.manifests.Service(f.backend); f.port != 0 && (s == nil || !s.Headless) {
		p.Port = f.manifests.PodPort(f.backend, f.port, &w)
	}
	if p.Enforcer == istio.BySidecar && !f.TCP {
		p.Target.TCP = f.isTCPAtSidecar(&w, p.Port)
	}
	if len(precedingProxies) > 0 {
		p.WaypointIdentity = WaypointIdentity(f.manifests, &precedingProxies[len(precedingProxies)-1])
	}
	for _, i := range f.manifests.PolicyIndexesFor(&p.Target.Target) {
		if policy := &f.manifests.Policies[i]; p.Target.IsSelectedBy(policy.Namespace, policy.Spec) {
			enforced += " " + policy.Namespace + "/" + policy.Name
		}
	}
	if mode == istio.HasSidecar {
		for _, a := range f.manifests.AuthenticationsFor(&p.Target) {
			enforced += " tokens:" + a.Namespace + "/" + a.Name
		}
	}
	return p, enforced
}

// isTCPAtSidecar reports whether a Service declares a port of w as TCP. The
// sidecar then treats HTTP requests to that port as TCP too.
func (f *pathFinder) isTCPAtSidecar(w *istio.Workload, port uint16) bool {
	declared, ok := f.manifests.FindServicePort(f.backend, f.port)
	if ok && port == f.manifests.PodPort(f.backend, f.port, w) {
		return !declared.HTTP
	}
	return slices.ContainsFunc(f.manifests.ServicesOf(w), func(s *istio.Service) bool {
		return slices.ContainsFunc(s.Ports, func(p istio.Port) bool {
			return !p.HTTP && port != 0 && f.manifests.PodPort(s.Object, p.Number, w) == port
		})
	})
}
