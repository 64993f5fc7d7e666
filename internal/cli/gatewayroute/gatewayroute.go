// Package gatewayroute finds the HTTPRoute or GRPCRoute that contains a mistake.
//
// A proxy cannot always tell. istiod converts both kinds alike and merges those of
// a Service, and it keeps no trace of the route if a rule has a name of its own.
package gatewayroute

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// A Finder reads the routes of each namespace at most once. It is not safe for
// concurrent use.
type Finder struct {
	Kubectl kubectl.Command
	routes  map[string][]gatewayRoute // by namespace
}

type gatewayRoute struct {
	Kind     string
	Metadata struct{ Name, Namespace string }
	Spec     struct {
		ParentRefs []parentRef
		Rules      []struct{ Name string }
	}
}

type parentRef struct{ Kind, Name, Namespace string }

// Identify sets the source of m to the route that has its rule and applies to one
// of hosts. It changes nothing if m is in no such route, or if the routes cannot be
// read, because m then still names the possible kinds.
func (f *Finder) Identify(ctx context.Context, m *problems.Mistake, hosts []string) {
	if m.Rule.Name == "" {
		return
	}
	var names []string
	for _, r := range f.read(ctx, m.Rule.Namespace) {
		if r.hasRule(m.Rule.Name) && r.mayApplyTo(hosts) {
			names = append(names, r.Kind+" "+r.Metadata.Namespace+"/"+r.Metadata.Name)
		}
	}
	if len(names) > 0 {
		m.Source = strings.Join(names, " or ")
	}
}

func (f *Finder) read(ctx context.Context, namespace string) []gatewayRoute {
	routes, known := f.routes[namespace]
	if known {
		return routes
	}
	// A cluster may lack one of the kinds.
	for _, resource := range []string{"httproutes", "grpcroutes"} {
		var list struct{ Items []gatewayRoute }
		if f.Kubectl.Get(ctx, &list, resource+".gateway.networking.k8s.io", "-n", namespace) == nil {
			routes = append(routes, list.Items...)
		}
	}
	if f.routes == nil {
		f.routes = map[string][]gatewayRoute{}
	}
	f.routes[namespace] = routes
	return routes
}

// hasRule reports whether istiod gives that name to a rule of r.
func (r *gatewayRoute) hasRule(name string) bool {
	for i, rule := range r.Spec.Rules {
		generated := fmt.Sprintf("%s.%s.%d", r.Metadata.Namespace, r.Metadata.Name, i)
		if cmp.Or(rule.Name, generated) == name {
			return true
		}
	}
	return false
}

// mayApplyTo reports whether a parent of r is the Service of one of hosts, or a
// ServiceEntry, whose name does not show its hosts.
func (r *gatewayRoute) mayApplyTo(hosts []string) bool {
	return slices.ContainsFunc(r.Spec.ParentRefs, func(parent parentRef) bool {
		prefix := parent.Name + "." + cmp.Or(parent.Namespace, r.Metadata.Namespace) + ".svc."
		isAffected := slices.ContainsFunc(hosts, func(host string) bool { return strings.HasPrefix(host, prefix) })
		return parent.Kind == "ServiceEntry" || (parent.Kind == "Service" && isAffected)
	})
}
