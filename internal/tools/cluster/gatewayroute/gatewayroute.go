// Package gatewayroute finds the HTTPRoute or GRPCRoute that contains a mistake.
//
// A proxy cannot always tell. istiod converts both kinds alike and merges those of
// a Service, and it keeps no trace of the route if a rule has a name of its own.
// Nor does it send an invalid redirectCode, which this package reads from the
// VirtualService.
package gatewayroute

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// A Finder reads the routes of each namespace at most once. It is not safe for
// concurrent use.
type Finder struct {
	Kubectl kubectl.Command
	routes  map[string][]gatewayRoute // by namespace
	// redirectCodes holds the invalid codes of each VirtualService that was read.
	redirectCodes map[string][]string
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
// read, because m then still names the possible kinds. If m is about the
// redirectCode of a VirtualService, Identify adds that code to it.
func (f *Finder) Identify(ctx context.Context, m *problems.Mistake, hosts []string) {
	if m.Detail == configwarning.InvalidRedirectCode {
		f.addRedirectCode(ctx, m)
	}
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

// addRedirectCode adds the invalid redirect codes in the source of m to its detail.
func (f *Finder) addRedirectCode(ctx context.Context, m *problems.Mistake) {
	id, ok := strings.CutPrefix(m.Source, "VirtualService ")
	if !ok {
		return
	}
	codes, known := f.redirectCodes[id]
	if !known {
		codes = f.readInvalidRedirectCodes(ctx, id)
		if f.redirectCodes == nil {
			f.redirectCodes = map[string][]string{}
		}
		f.redirectCodes[id] = codes
	}
	if len(codes) > 0 {
		m.Detail += ", but is " + strings.Join(codes, " and ")
	}
}

// readInvalidRedirectCodes returns nil if the VirtualService with the given
// NAMESPACE/NAME cannot be read.
func (f *Finder) readInvalidRedirectCodes(ctx context.Context, id string) (codes []string) {
	var virtualService struct {
		Spec struct {
			HTTP []struct{ Redirect struct{ RedirectCode int } }
		}
	}
	namespace, name, _ := strings.Cut(id, "/")
	if f.Kubectl.Get(ctx, &virtualService, "virtualservices.networking.istio.io/"+name, "-n", namespace) != nil {
		return nil
	}
	valid := []int{0, 301, 302, 303, 307, 308} // 0 selects the default
	for _, rule := range virtualService.Spec.HTTP {
		code := rule.Redirect.RedirectCode
		if text := strconv.Itoa(code); !slices.Contains(valid, code) && !slices.Contains(codes, text) {
			codes = append(codes, text)
		}
	}
	return codes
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
