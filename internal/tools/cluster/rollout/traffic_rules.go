package rollout

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// This file finds the routes and DestinationRules of a destination, and checks
// that they lead somewhere.

// podSelector returns the labels with which the Istio resource o selects pods.
func (o *kubeObject) podSelector() map[string]string {
	for _, path := range [][]string{
		{"selector", "matchLabels"}, {"workloadSelector", "matchLabels"}, {"workloadSelector", "labels"},
	} {
		if labels := stringsAt(o.spec, path...); len(labels) > 0 {
			return labels
		}
	}
	return nil
}

// parent returns the object that ref, a parentRef of the route o, names.
func (o *kubeObject) parent(ref any) istio.Object { return o.referent(ref, "Gateway") }

// referent returns the object that ref, a reference in the route o, names.
func (o *kubeObject) referent(ref any, defaultKind string) istio.Object {
	return istio.Object{
		Kind:      cmp.Or(stringAt(ref, "kind"), defaultKind),
		Namespace: cmp.Or(stringAt(ref, "namespace"), o.namespace()),
		Name:      stringAt(ref, "name"),
	}
}

func (o *kubeObject) hasParent(parent istio.Object) bool {
	return slices.ContainsFunc(listAt(o.spec, "parentRefs"), func(ref any) bool { return o.parent(ref) == parent })
}

// serviceNamed returns the Service that a host name in the resource o stands for.
// The result ok is false for any other host.
func (o *kubeObject) serviceNamed(host string) (service istio.Object, ok bool) {
	name, namespace, ok := mesh.SplitServiceHost(mesh.Qualify(host, o.namespace()))
	return istio.Object{Kind: "Service", Namespace: namespace, Name: name}, ok && name != "*"
}

// findDestination returns the Service or ServiceEntry d, or nil.
func (sn *Snapshot) findDestination(d istio.Object) *kubeObject {
	if n := sn.in(d.Namespace); n != nil {
		for _, o := range slices.Concat(n.Services, n.entries) {
			if o.Kind == d.Kind && o.Metadata.Name == d.Name {
				return &o
			}
		}
	}
	return nil
}

// rulesFor returns the routes and DestinationRules that a waypoint applies to d.
func (sn *Snapshot) rulesFor(d istio.Object) (rules []kubeObject) {
	destination := sn.findDestination(d)
	if destination == nil {
		return nil
	}
	entryHosts := listAt(destination.spec, "hosts")
	n := sn.in(d.Namespace)
	for _, o := range slices.Concat(n.routing, n.trafficRules) {
		namesDestination := func(host any) bool {
			name, _ := host.(string)
			service, ok := o.serviceNamed(name)
			return (ok && service == d) || slices.Contains(entryHosts, host)
		}
		gateways := listAt(o.spec, "gateways")
		inMesh := len(gateways) == 0 || slices.Contains(gateways, any("mesh"))
		isVirtualService := inMesh && slices.ContainsFunc(listAt(o.spec, "hosts"), namesDestination)
		isDestinationRule := o.podSelector() == nil && namesDestination(lookupPath(o.spec, "host"))
		if o.hasParent(d) || isVirtualService || isDestinationRule {
			rules = append(rules, o)
		}
	}
	return rules
}

// checkRoutes checks the routes of the destinations that the waypoint serves.
func (c *policyChecker) checkRoutes() {
	for _, n := range c.scope {
		if n.routesErr != nil {
			c.report.addNotChecked("route", "the routes of namespace "+n.namespaceName(), n.routesErr)
			return
		}
	}
	for _, d := range c.destinations {
		for _, o := range c.cluster.rulesFor(d) {
			switch {
			case o.Kind == "VirtualService":
				c.checkVirtualService(&o)
			case o.hasParent(d):
				c.checkRouteConditions(&o, d)
			}
		}
	}
}

const missingRouteStatusHint = `If this persists, check the group in the route's parentRefs, which must be "" for a Service. ` +
	"An istiod that is not the default revision may write no status; in that case, check the route yourself."

// checkRouteConditions reports what istiod has found wrong with the Gateway API
// route o for its parent d.
func (c *policyChecker) checkRouteConditions(o *kubeObject, d istio.Object) {
	name := fmt.Sprintf("%s of %s", c.report.describe(o), d)

	conditions := o.currentRouteConditions(d)
	if len(conditions) == 0 {
		// Every istiod applies a route that names no revision. Only the namespace's
		// revision or, if it has none, the default one writes the status. A revision
		// label is no remedy, because the next upgrade would lose the route.
		c.report.addNotChecked("route", "whether "+name+" is accepted and its backends exist",
			errors.New("istiod has written no status for the route's current version"))
		c.report.setLastHint(missingRouteStatusHint)
		return
	}

	for _, condition := range conditions {
		kind := stringAt(condition, "type")
		isRequired := kind == "Accepted" || kind == "ResolvedRefs"
		if !isRequired || stringAt(condition, "status") != "False" {
			continue
		}
		result := Failed
		if kind == "ResolvedRefs" && strings.Contains(o.specJSON(), `"weight":0`) {
			result = Warning // the backend may be one that gets no requests
		}
		c.report.addCheck("route", result, fmt.Sprintf("%s does not work: %s: %s", name,
			stringAt(condition, "reason"), stringAt(condition, "message")), "Correct the route, or create its backend.")
	}
}

// currentRouteConditions returns the status conditions of the Gateway API route o
// for its parent d. It omits those that describe an earlier version of the route.
func (o *kubeObject) currentRouteConditions(d istio.Object) (current []any) {
	route := o.decode()
	generation, _ := lookupPath(route, "metadata", "generation").(float64)

	for _, parent := range listAt(route, "status", "parents") {
		if o.parent(lookupPath(parent, "parentRef")) != d {
			continue
		}
		for _, condition := range listAt(parent, "conditions") {
			observed, _ := lookupPath(condition, "observedGeneration").(float64)
			if observed >= generation {
				current = append(current, condition)
			}
		}
	}
	return current
}

// checkVirtualService reports the destinations of o that have no endpoints. That
// is a failure unless the route needs a match, as one for a preview version does.
func (c *policyChecker) checkVirtualService(o *kubeObject) {
	for _, rule := range slices.Concat(listAt(o.spec, "http"), listAt(o.spec, "tcp"), listAt(o.spec, "tls")) {
		routes := listAt(rule, "route")
		for _, route := range routes {
			weight, _ := lookupPath(route, "weight").(float64)
			service, ok := o.serviceNamed(stringAt(route, "destination", "host"))
			isUnused := weight == 0 && len(routes) > 1
			if !ok || isUnused {
				continue
			}
			problem, certain := c.cluster.whyUnroutable(service, stringAt(route, "destination", "subset"))
			if problem == "" {
				continue
			}
			result := Warning
			if certain && len(listAt(rule, "match")) == 0 {
				result = Failed
			}
			c.report.addCheck("route", result, c.report.describe(o)+" sends requests to "+problem,
				"Correct the destination, or deploy it.")
		}
	}
}

// whyUnroutable describes a Service, or its subset, that cannot receive requests.
// It returns "" if that is not known. The result certain is false if a resource
// that was not read could prove it wrong.
func (sn *Snapshot) whyUnroutable(service istio.Object, subset string) (problem string, certain bool) {
	n, s := sn.in(service.Namespace), sn.findDestination(service)
	switch {
	case n == nil || len(n.unread) > 0:
		return "", false
	case s == nil: // a ServiceEntry can declare any host
		return service.String() + ", which does not exist", len(n.entries) == 0
	case subset == "":
		return "", false
	}
	name := "subset " + subset + " of " + service.String()
	for _, rule := range sn.rulesFor(service) {
		certain = certain || rule.Kind == "DestinationRule"
		for _, defined := range listAt(rule.spec, "subsets") {
			if stringAt(defined, "name") != subset {
				continue
			}
			pods := slices.DeleteFunc(slices.Clone(n.Pods), func(p kubeObject) bool { return !s.selectsPod(&p) })
			mayBeInSubset := func(p kubeObject) bool {
				return p.Kind == "WorkloadEntry" || mesh.Selects(stringsAt(defined, "labels"), p.Metadata.Labels)
			}
			// A Service without pods may be scaled to zero, or have other endpoints.
			if len(pods) == 0 || slices.ContainsFunc(slices.Concat(pods, n.entries), mayBeInSubset) {
				return "", false
			}
			return name + ", which selects no pod", true
		}
	}
	return name + ", which no DestinationRule in its namespace defines", certain
}
