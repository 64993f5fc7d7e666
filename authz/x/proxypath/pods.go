package proxypath

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// podsCase is pods that may be the ones behind a Service.
type podsCase struct {
	istio.Workload
	at   istio.Object
	when string // what has to be so; "" if it is known to be
}

// workload is for pods that are called by their own address, or of which the input has no Service.
func (f *finder) workload() {
	o := f.plan.Object
	var cases []podsCase
	for _, w := range f.set.Workloads(o.Namespace) {
		if w.Name == o.Name {
			cases = append(cases, podsCase{Workload: *w, at: o})
		}
	}
	if cases == nil {
		waypoint, _ := f.set.WaypointIn(o.Namespace)
		cases = []podsCase{{Workload: istio.Workload{Namespace: o.Namespace, Labels: labelsOf(o.Name), Mode: f.set.ModeIn(o.Namespace), Waypoint: waypoint}, at: o}}
	}
	f.pods(f.workloadWaypoint(&cases[0].Workload), cases)
}

// workloadWaypoint is the waypoint of what is sent to pods by their own address: one that is for workloads, or for all.
func (f *finder) workloadWaypoint(w *istio.Workload) []Proxy {
	at := w.Waypoint
	if at == nil || f.client.around != "" || f.set.IsGateway(w.Namespace, w.Labels) {
		return nil
	}
	switch g := f.set.Gateway(at.Namespace, at.Name); {
	case g == nil && w.Labels["istio.io/use-waypoint"] != "" && (f.set.Mesh.Partial || !f.set.HasNamespace(at.Namespace)):
		f.note("assuming that waypoint %s/%s handles workload traffic, because the pods' label names that waypoint "+
			"and its Gateway is not in the input", at.Namespace, at.Name)
	case g == nil || !g.IsWaypoint() || !g.Takes("workload"):
		return nil
	}
	t := f.target(f.plan.Object)
	t.Gateway = istio.Object{Namespace: at.Namespace, Name: at.Name}
	return []Proxy{{Enforcer: istio.ByWaypoint, At: *at, Target: t, Port: f.plan.Port, Routes: f.routes(false)}}
}

// labelsOf reads a=b,c=d.
func labelsOf(text string) map[string]string {
	out := map[string]string{}
	for pair := range strings.SplitSeq(text, ",") {
		if name, value, ok := strings.Cut(pair, "="); ok {
			out[name] = value
		}
	}
	return out
}

// anyPod stands for the pods of a namespace of which nothing else is known.
const anyPod = "*"

// labelText is the reverse.
func labelText(labels map[string]string) string {
	if len(labels) == 0 {
		return anyPod
	}
	var out []string
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		out = append(out, name+"="+labels[name])
	}
	return strings.Join(out, ",")
}

// podsOf are the pods behind the Service. Of pods that the input does not have the labels are known that the Service selects; policies may select by others.
func (f *finder) podsOf() []podsCase {
	o := f.plan.Object
	svc := f.set.Service(o)
	if svc == nil {
		return f.podsByName()
	}
	if len(svc.Selector) == 0 {
		return nil // it leads out of the mesh, or to addresses
	}
	var out []podsCase
	for _, w := range f.set.Selected(o.Namespace, svc.Selector) {
		out = append(out, podsCase{Workload: *w, at: istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}})
	}
	if len(out) > 0 {
		return out
	}
	return f.withMore(podsCase{Workload: istio.Workload{Namespace: o.Namespace, Labels: svc.Selector, Mode: f.set.ModeIn(o.Namespace)}, at: o}, func(map[string]string) bool { return true })
}

// podsByName guesses at the pods of a Service that the input does not have: a workload of its name, or pods with a label that has its name.
func (f *finder) podsByName() []podsCase {
	o := f.plan.Object
	for _, w := range f.set.Workloads(o.Namespace) {
		if w.Name == o.Name {
			f.note("assuming that %s selects Workload %s/%s, because the Service is not in the input", manifest.ObjectName(o), w.Namespace, w.Name)
			return []podsCase{{Workload: *w, at: istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}}}
		}
	}
	one := podsCase{Workload: istio.Workload{Namespace: o.Namespace, Mode: f.set.ModeIn(o.Namespace)}, at: o}
	return f.withMore(one, func(labels map[string]string) bool {
		return slices.Contains(slices.Collect(maps.Values(labels)), o.Name)
	})
}

// withMore adds to pods those that have the labels besides which some policy selects, if they may.
func (f *finder) withMore(one podsCase, may func(labels map[string]string) bool) []podsCase {
	out := []podsCase{one}
	for _, p := range f.set.Selecting(one.Namespace) {
		more := p.Spec.GetSelector().GetMatchLabels()
		if contains(one.Labels, more) || conflict(one.Labels, more) || !may(more) {
			continue
		}
		with := one
		with.Labels = maps.Clone(one.Labels)
		if with.Labels == nil {
			with.Labels = map[string]string{}
		}
		maps.Copy(with.Labels, more)
		with.when = "its pods have " + labelText(more)
		if !slices.ContainsFunc(out, func(c podsCase) bool { return c.when == with.when }) {
			out = append(out, with)
		}
	}
	if len(out) > 1 {
		out[0].when = "no policy selects its pods by label"
	}
	return out
}

func contains(labels, selector map[string]string) bool {
	for k, v := range selector {
		if got, ok := labels[k]; !ok || got != v {
			return false
		}
	}
	return true
}

func conflict(labels, selector map[string]string) bool {
	for k, v := range selector {
		if got, ok := labels[k]; ok && got != v {
			return true
		}
	}
	return false
}

// pods adds the ways to pods, after the proxies that come before. Pods for which the same policies are in force share one.
func (f *finder) pods(before []Proxy, cases []podsCase) {
	type group struct {
		way Way
		key string
	}
	var groups []group
	uncertain := false
	for i := range cases {
		c := &cases[i]
		for _, mode := range f.modes(c, len(before) > 0) {
			p, enforced := f.podProxy(c, mode, before)
			transports := f.transports(&p)
			uncertain = uncertain || len(transports) > 1
			for _, t := range transports {
				p.NoIdentity, p.Rejection = t.plaintext, t.rejection
				w := Way{When: c.when, Proxies: slices.Clone(before)}
				key, decides := "nobody", !t.bypass && (enforced != "" || t.rejection != "")
				if decides {
					w.Proxies, key = append(w.Proxies, p), fmt.Sprint(p.Enforcer, p.Port, enforced, t.plaintext, t.rejection)
					if f.guessed != "" {
						f.note("%s", f.guessed)
						f.guessed = ""
					}
				}
				if c.Mode == istio.ModeUnknown && len(before) == 0 && decides && f.Pods != mode && p.Enforcer != istio.ByGateway {
					w.When = join(c.when, map[istio.Mode]string{istio.HasSidecar: "the pods have sidecars", istio.Ambient: "the pods are in ambient mode"}[mode])
				}
				if w.When == "" && len(cases) > 1 {
					w.When = "the request goes to " + describe(c.at)
				}
				w.When = join(w.When, t.when)
				if !slices.ContainsFunc(groups, func(g group) bool { return g.key == key }) {
					groups = append(groups, group{w, key})
				}
			}
		}
	}
	f.plan.ByPod = !uncertain && !slices.ContainsFunc(cases, func(c podsCase) bool { return c.when != "" || len(f.modes(&c, len(before) > 0)) > 1 })
	if len(groups) == 0 {
		groups = []group{{way: Way{Proxies: before}}}
	}
	if len(groups) == 1 {
		groups[0].way.When = ""
	}
	for _, g := range groups {
		f.add(g.way)
	}
}

func join(a, b string) string {
	if a == "" || b == "" {
		return a + b
	}
	return a + ", and " + b
}

// modes in which pods may take part in the mesh. Those that a waypoint leads to are taken to be in ambient mode.
func (f *finder) modes(c *podsCase, behindWaypoint bool) []istio.Mode {
	switch {
	case f.set.IsGateway(c.Namespace, c.Labels):
		return []istio.Mode{istio.HasSidecar} // it is an Envoy, too
	case c.Mode != istio.ModeUnknown:
		return []istio.Mode{c.Mode}
	case f.Pods == istio.Ambient || f.Pods == istio.HasSidecar:
		return []istio.Mode{f.Pods}
	case behindWaypoint:
		return []istio.Mode{istio.Ambient}
	}
	return []istio.Mode{istio.HasSidecar, istio.Ambient}
}

// Identity is that of a waypoint, as the pods behind it see it.
func Identity(set *manifest.Set, waypoint *Proxy) string {
	account := waypoint.At.Name
	if g := set.Gateway(waypoint.At.Namespace, waypoint.At.Name); g != nil && g.ServiceAccount != "" {
		account = g.ServiceAccount
	}
	return fmt.Sprintf("%s/ns/%s/sa/%s", waypoint.Target.TrustDomains[0], waypoint.At.Namespace, account)
}

// podProxy is the pods' own proxy, and which policies are in force there; "" for none.
func (f *finder) podProxy(c *podsCase, mode istio.Mode, before []Proxy) (p Proxy, enforced string) {
	if mode == istio.NotInMesh {
		return p, ""
	}
	w := c.Workload
	w.Mode = mode
	p = Proxy{Enforcer: istio.ByZtunnel, At: c.at, Target: f.target(f.plan.Object), NoIdentity: f.client.outside}
	p.Routes = f.routes(len(before) > 0)
	if mode == istio.HasSidecar {
		p.Enforcer = istio.BySidecar
	}
	if f.set.IsGateway(c.Namespace, c.Labels) {
		p.Enforcer = istio.ByGateway
	}
	p.Target.Workload = &w
	if f.plan.Port != 0 {
		p.Port = f.set.PodPort(f.plan.Object, f.plan.Port, &w)
	}
	if len(before) > 0 {
		p.Waypoint = Identity(f.set, &before[len(before)-1])
	}
	for _, policy := range f.set.PoliciesFor(&p.Target.Target) {
		if p.Target.Names(policy.Namespace, policy.Spec) {
			enforced += " " + policy.Namespace + "/" + policy.Name
		}
	}
	if enforced == "" && mode == istio.HasSidecar && f.set.HasTokens(&p.Target) {
		enforced = "tokens"
	}
	return p, enforced
}
