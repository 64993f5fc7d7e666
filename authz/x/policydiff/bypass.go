package policydiff

import (
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/solver"
)

// A waypoint enforces the policies of the Service that the client called, and a
// gateway bypasses waypoints. A route can therefore deliver a request that the
// policies of its backend deny. Such a request may be allowed on both sides, so
// its decision does not show the change.

// bypassedWaypoint returns the waypoint of the Service that a route on w leads
// to, if w skips that Service's policies. Otherwise it returns nil.
func (ev *evaluator) bypassedWaypoint(called istio.Object, w *proxypath.ProxySequence) *proxypath.Proxy {
	passesWaypoint := len(w.Proxies) > 0 && w.Proxies[0].Enforcer == istio.ByWaypoint
	switch {
	case w.Backend.Name == "":
		return nil
	case passesWaypoint && (w.Backend == called || isSubset(ev.Manifests, w.Backend, called)):
		return nil
	case !passesWaypoint && !isAtGateway(w.Rules[0]):
		return nil // a sidecar bypasses the waypoint without a route too
	}
	o := ev.pathOptions
	o.TargetName = manifest.ObjectName(w.Backend)
	o.Port = w.BackendPort
	o.Waypoint = ""
	o.Anonymous = false
	plan, err := ev.PossibleProxyPaths(o)
	if err != nil {
		return nil // the backend's own comparison reports the error
	}
	for _, own := range plan.Paths {
		if len(own.Proxies) > 0 && own.Proxies[0].Enforcer == istio.ByWaypoint {
			return &own.Proxies[0]
		}
	}
	return nil
}

// isSubset reports whether the Service of selects all pods of the Service part,
// as it does for a Service that stands for one version.
func isSubset(set *manifest.Set, part, of istio.Object) bool {
	a, b := set.Service(part), set.Service(of)
	return a != nil && b != nil && a.Namespace == b.Namespace && len(b.Selector) > 0 &&
		mesh.Selects(b.Selector, a.Selector)
}

// bypassedPolicies returns the policies that some route skips.
func (ev *evaluator) bypassedPolicies() []istio.Policy {
	var out []istio.Policy
	seen := map[*proxypath.Proxy]bool{nil: true}
	for _, plan := range ev.plans {
		for i := range plan.Paths {
			p := ev.bypassedWaypoint(plan.Destination, &plan.Paths[i])
			if seen[p] {
				continue
			}
			seen[p] = true
			for _, policy := range ev.Manifests.PoliciesFor(&p.Target.Target) {
				if p.Target.IsSelectedBy(policy.Namespace, policy.Spec) && !containsPolicy(out, &policy) {
					out = append(out, policy)
				}
			}
		}
	}
	return out
}

func containsPolicy(all []istio.Policy, p *istio.Policy) bool {
	return slices.ContainsFunc(all, func(o istio.Policy) bool { return o.Namespace == p.Namespace && o.Name == p.Name })
}

// A delivery is an allowed request that a route sends past a waypoint.
type delivery struct {
	path     *proxypath.ProxySequence
	waypoint *proxypath.Proxy
	request  query.Query // as the backend receives it
}

func (ev *evaluator) deliveries(q *query.Query) []delivery {
	if !ev.findsBypasses {
		return nil
	}
	result, err := ev.Evaluate(ev.pathOptions, q)
	if err != nil {
		ev.err = err
		return nil
	}
	var out []delivery
	for i := range result.Paths {
		d := delivery{path: &result.Paths[i], request: *q}
		decider := proxypath.DecidingResult(result.Results[i])
		if decider != nil && decider.Decision() == proxypath.Deny {
			continue
		}
		d.waypoint = ev.bypassedWaypoint(result.Destination, d.path)
		if d.waypoint == nil {
			continue
		}
		for _, rule := range d.path.Rules {
			d.request = rule.Apply(d.request)
		}
		out = append(out, d)
	}
	return out
}

// describeNewBypass returns how q reaches a Service that would deny it, or "" if
// it does not, or if it did so before.
func describeNewBypass(q *query.Query, was, is *evaluator) string {
	for _, d := range is.deliveries(q) {
		result, err := is.EvaluateAt(d.waypoint, d.request)
		if err != nil {
			is.err = err
			return ""
		}
		isSame := func(o delivery) bool {
			return o.request.String() == d.request.String() && isSameBackend(was, is, o.path, d.path)
		}
		if result.Decision() == proxypath.Deny && !slices.ContainsFunc(was.deliveries(q), isSame) {
			return fmt.Sprintf("%s sends it to %s, whose policies would deny it (%s) but do not apply on this path",
				d.path.Rules[len(d.path.Rules)-1].Route, manifest.ObjectName(d.path.Backend),
				outcomeOf(proxypath.Deny, &result).DecidedBy)
		}
	}
	return ""
}

// isSameBackend reports whether two paths lead to the same Service, which may have
// been renamed.
func isSameBackend(was, is *evaluator, before, after *proxypath.ProxySequence) bool {
	return before.Backend == after.Backend ||
		(is.Manifests.Service(before.Backend) == nil && was.Manifests.Service(after.Backend) == nil)
}

// newBypasses is like [describeNewBypass] for all requests of f. It contrasts each
// path that skips a waypoint with the same path through that waypoint.
func (pr *prover) newBypasses(f *flow) (all []*contrast, err error) {
	if !pr.bypasses {
		return nil, nil
	}
	s := pr.solver
	received := func(one *proxypath.Case) (v solver.View) {
		for _, rule := range one.Rules {
			v = rule.ApplyToView(v)
		}
		return v
	}
	old := map[string][]proxypath.Case{}
	for _, one := range f.cases[oldSide] {
		if pr.was.findsBypasses && pr.was.bypassedWaypoint(pr.was.plans[0].Destination, one.ProxySequence) != nil {
			key := fmt.Sprint(received(&one))
			old[key] = append(old[key], one)
		}
	}
	for _, one := range f.cases[newSide] {
		waypoint := pr.is.bypassedWaypoint(pr.is.plans[0].Destination, one.ProxySequence)
		if waypoint == nil {
			continue
		}
		var delivered []solver.Formula
		for _, o := range old[fmt.Sprint(received(&one))] {
			if isSameBackend(pr.was, pr.is, o.ProxySequence, one.ProxySequence) {
				delivered = append(delivered, o.When)
			}
		}
		wasDelivered := slices.Contains(delivered, one.When) || !pr.isPossible(one.When, -s.Or(delivered...))
		if wasDelivered {
			continue
		}
		skipped, _, err := pr.is.model.Gate([]proxypath.Proxy{*waypoint}, 0, received(&one))
		if err != nil {
			return nil, err
		}
		guarded := one
		guarded.Gate = s.Join(one.Gate, skipped)
		all = append(all, &contrast{
			flow:  f,
			cases: [2]proxypath.Case{guarded, one},
			when:  s.And(one.When, -s.Or(delivered...), -skipped.Passes(), s.Or(f.senders...)),
		})
	}
	return all, nil
}
