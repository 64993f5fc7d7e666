package migrate

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// checkSidecars lists what the namespace's pods lose with their sidecars, other
// than policies.
func (p *migrationPlanner) checkSidecars() {
	set := p.originalMesh
	pods := set.Workloads(p.Namespace)
	for _, s := range p.services {
		if s.noWorkload {
			pods = append(pods, s.workloads...)
		}
	}
	for _, w := range pods {
		if w.Gateway || w.Mode != istio.HasSidecar {
			continue
		}
		t := &manifest.Target{
			Object: istio.Object{Namespace: p.Namespace},
			Target: istio.Target{RootNamespace: set.RootNamespace(), Workload: w},
		}
		for _, scope := range []manifest.Scope{manifest.BeforePolicies, manifest.AfterPolicies, manifest.AtClient} {
			for _, u := range set.UnknownsAt(scope, t, istio.BySidecar) {
				if u.Kind == "ServiceEntry" {
					continue // it is reported with the Service whose host it repeats
				}
				p.addLimitation("%s applies to sidecars and is not converted, so it has no effect after the migration",
					u)
			}
		}
		switch modeAfterRestart(set, w) {
		case istio.NotInMesh:
			p.addLimitation("workload %s has the label %s: %s, so no proxy protects its pods once the sidecar is gone; remove the label",
				w.Name, mesh.LabelDataplaneMode, w.Labels[mesh.LabelDataplaneMode])
		case istio.HasSidecar:
			p.addLimitation("workload %s has an istio-proxy container, which a restart does not remove", w.Name)
		default:
		}
		p.checkNetworkPolicies(w)
	}
}

// checkZtunnelPolicies lists the policies that ztunnel will enforce for the namespace, and
// whose effect depends on the patch release of Istio. The comparison shows only one.
func (p *migrationPlanner) checkZtunnelPolicies() error {
	set, err := p.meshAfter(len(p.Steps))
	if err != nil {
		return err
	}
	isPatchKnown := len(set.Mesh.Releases()) == 1
	if isPatchKnown {
		return nil
	}
	for i := range set.Policies {
		policy := &set.Policies[i].Policy
		changes := set.Mesh.Version.ChangesAtZtunnel(policy, set.TrustDomains())
		if len(changes) == 0 || !p.mayApplyAtZtunnel(set, policy) {
			continue
		}
		p.addLimitation("Istio %v changed how ztunnel enforces %s of AuthorizationPolicy %s/%s, and the comparison assumes %v; "+
			"check the result with \"waypoint authz lint\" before you restart the pods",
			changes[0].Since, changes[0].Subject, policy.Namespace, policy.Name, set.Mesh.Version)
	}
	return nil
}

// mayApplyAtZtunnel reports whether policy may select an ambient pod of the namespace in set.
func (p *migrationPlanner) mayApplyAtZtunnel(set *manifest.Set, policy *istio.Policy) bool {
	if policy.Namespace != p.Namespace && policy.Namespace != set.RootNamespace() {
		return false
	}
	selector := policy.Spec.GetSelector()
	isSelectedPod := func(w *istio.Workload) bool { return w.Mode == istio.Ambient && w.IsSelectedBy(selector) }
	hasSelectedPods := func(s *backedService) bool { return s.selectorCoverage(selector) != selectsNoPods }
	return slices.ContainsFunc(set.Workloads(p.Namespace), isSelectedPod) ||
		slices.ContainsFunc(p.services, hasSelectedPods)
}

func (p *migrationPlanner) checkNetworkPolicies(w *istio.Workload) {
	behindWaypoint := slices.ContainsFunc(p.services, func(s *backedService) bool {
		return s.usesWaypoint && slices.Contains(s.workloads, w)
	})
	for _, n := range p.originalMesh.NetworkPolicies {
		if n.Namespace != p.Namespace || !n.Selector.Selects(w.Labels) {
			continue
		}
		if n.BlocksHBONE {
			p.addLimitation("NetworkPolicy %s/%s does not allow port 15008, which carries all mesh traffic in ambient mode; add that port", n.Namespace, n.Name)
		} else if n.NamesClients && behindWaypoint {
			p.addLimitation("NetworkPolicy %s/%s admits clients by their labels, "+
				"but requests will come from the waypoint's pods, on port 15008; admit those too", n.Namespace, n.Name)
		}
	}
}

// checkRoutes lists the routes that change what the policies of s see. A sidecar
// authorizes a request after routing, but a waypoint does so before.
func (p *migrationPlanner) checkRoutes(s *backedService, sources []sidecarPolicy) {
	set := p.originalMesh
	for _, r := range set.MeshRoutes(s.Object) {
		if !s.usesWaypoint || r.Namespace != p.Namespace {
			p.addLimitation("%s (%s) will not apply to clients in ambient mode, because no waypoint in its namespace serves %s %s",
				r, r.Location, s.Kind, s.Name)
			continue
		}
		for _, rule := range r.Rules {
			var hosts []string
			for _, to := range slices.Concat(rule.Mirrors, rule.Backends) {
				hosts = append(hosts, to.Host)
			}
			for _, host := range hosts {
				if to, inMesh := set.ServiceForHost(host, r.Namespace); inMesh && to != s.Object {
					p.addLimitation("%s (%s) sends requests for Service %s to %s. "+
						"The waypoint applies only the policies of %[3]s to them, and the pods of %[4]s see the waypoint as the client", r, r.Location,
						s.Name, to.Name)
				}
			}
			if rule.ChangesRequest() && s.hasHTTPRules(sources) {
				p.addLimitation("%s (%s) rewrites requests for Service %s. A sidecar's policies see the rewritten request, but a waypoint's see the original",
					r, r.Location, s.Name)
			}
		}
	}
	for _, scope := range []manifest.Scope{manifest.AtService, manifest.AtRouter} {
		for _, u := range set.UnknownsFor(scope, s.Object) {
			p.addLimitation("%s was not compared: %s", u, u.Reason)
		}
	}
}
