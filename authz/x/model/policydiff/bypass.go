package policydiff

import (
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A waypoint enforces the policies of the Service that the client called, and a
// gateway bypasses waypoints. A route can therefore deliver a request that the
// policies of its backend deny. Such a request may be allowed on both sides, so
// its decision does not show the change.

// bypassedWaypoint returns the waypoint of the Service that a route on path leads
// to, if path skips that Service's policies. Otherwise it returns nil.
func (ev *evaluator) bypassedWaypoint(called istio.Object, path *proxypath.ProxySequence) *proxypath.Proxy {
	passesWaypoint := len(path.Proxies) > 0 && path.Proxies[0].Enforcer == istio.ByWaypoint
	switch {
	case path.Backend.Name == "":
		return nil
	case passesWaypoint && (path.Backend == called || isSubset(ev.Manifests, path.Backend, called)):
		return nil
	case !passesWaypoint && !isAtGateway(path.Rules[0]):
		return nil // a sidecar bypasses the waypoint without a route too
	}
	o := ev.pathOptions
	o.TargetName = manifest.ObjectName(path.Backend)
	o.Port = path.BackendPort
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
func (c *comparison) describeNewBypass(q *query.Query) string {
	for _, d := range c.after.deliveries(q) {
		result, err := c.after.EvaluateAt(d.waypoint, d.request)
		if err != nil {
			c.after.err = err
			return ""
		}
		isSame := func(o delivery) bool {
			return o.request.String() == d.request.String() && c.isSameBackend(o.path, d.path)
		}
		if result.Decision() == proxypath.Deny && !slices.ContainsFunc(c.before.deliveries(q), isSame) {
			return fmt.Sprintf("%s sends it to %s, whose policies would deny it (%s) but do not apply on this path",
				d.path.Rules[len(d.path.Rules)-1].Route, manifest.ObjectName(d.path.Backend),
				outcomeOf(proxypath.Deny, &result).DecidedBy)
		}
	}
	return ""
}

// isSameBackend reports whether two paths lead to the same Service, which may have
// been renamed.
func (c *comparison) isSameBackend(before, after *proxypath.ProxySequence) bool {
	return before.Backend == after.Backend ||
		(c.after.Manifests.Service(before.Backend) == nil && c.before.Manifests.Service(after.Backend) == nil)
}

// newBypasses is like [comparison.describeNewBypass] for all requests of class. It pairs each
// path that skips a waypoint with the same path through that waypoint.
func (pr *prover) newBypasses(class *requestClass) (all []*casePair, err error) {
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
	for _, one := range class.cases.Before {
		if pr.before.findsBypasses && pr.before.bypassedWaypoint(pr.before.destination(), one.ProxySequence) != nil {
			key := received(&one).Key()
			old[key] = append(old[key], one)
		}
	}
	for _, one := range class.cases.After {
		waypoint := pr.after.bypassedWaypoint(pr.after.destination(), one.ProxySequence)
		if waypoint == nil {
			continue
		}
		var delivered []solver.Formula
		for _, o := range old[received(&one).Key()] {
			if pr.isSameBackend(o.ProxySequence, one.ProxySequence) {
				delivered = append(delivered, o.When)
			}
		}
		wasDelivered := slices.Contains(delivered, one.When) || !pr.isPossible(one.When, -s.Or(delivered...))
		if wasDelivered {
			continue
		}
		skipped, _, err := pr.after.model.Gate([]proxypath.Proxy{*waypoint}, 0, received(&one))
		if err != nil {
			return nil, err
		}
		guarded := one
		guarded.Gate = s.Join(one.Gate, skipped)
		all = append(all, &casePair{
			class: class,
			cases: Pair[proxypath.Case]{guarded, one},
			when:  s.And(one.When, -s.Or(delivered...), -skipped.Passes(), s.Or(class.members...)),
		})
	}
	return all, nil
}
