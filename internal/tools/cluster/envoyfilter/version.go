// Package envoyfilter finds the EnvoyFilter patches that depend on the Istio
// version that a waypoint reports.
//
// Envoy reports the version of the Istio release that it came with, and
// gowaypoint reports its own constant. istiod silently omits a patch whose
// proxyVersion does not match, so a filter that authenticates requests can
// disappear when the image changes.
package envoyfilter

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// A Waypoint identifies the waypoint that EnvoyFilters may apply to.
type Waypoint struct {
	Namespace, Gateway string
	PodLabels          map[string]string
}

// A Condition is the version match of one or more patches of an EnvoyFilter.
type Condition struct {
	Filter     string // namespace/name
	Expression string // the regular expression for the version

	pattern *regexp.Regexp
}

// Matches reports whether istiod applies the patches to a proxy that reports
// the given version.
func (c Condition) Matches(version string) bool { return c.pattern.MatchString(version) }

// Differs reports whether istiod applies the patches to only one of Envoy and
// gowaypoint, which report the given versions. If Envoy's version is empty, it
// reports whether gowaypoint lacks patches that some supported release gets.
func (c Condition) Differs(envoy, gowaypoint string) bool {
	if envoy != "" {
		return c.Matches(envoy) != c.Matches(gowaypoint)
	}
	// These bounds cover all releases for years.
	for minor := 24; minor < 50; minor++ {
		for patch := range 20 {
			if c.Matches(fmt.Sprintf("1.%d.%d", minor, patch)) {
				return !c.Matches(gowaypoint)
			}
		}
	}
	return false
}

// envoyFilter holds the fields of an EnvoyFilter that select proxies.
type envoyFilter struct {
	Metadata struct{ Name, Namespace string }
	Spec     struct {
		TargetRefs       []struct{ Kind, Name string }
		WorkloadSelector struct{ Labels map[string]string }
		ConfigPatches    []struct {
			Match struct {
				Context string
				Proxy   struct {
					ProxyVersion string
					Metadata     map[string]string
				}
			}
		}
	}
}

// A Set holds the EnvoyFilters that can apply to the waypoints of a namespace.
// The zero value is empty.
type Set struct {
	istio   *installation.Istio
	filters []envoyFilter
}

// Read returns the EnvoyFilters of a namespace and of the root namespace. If it
// cannot read all of them, it returns an error along with those that it found.
func Read(ctx context.Context, k kubectl.Command, istio *installation.Istio, namespace string) (Set, error) {
	s := Set{istio: istio}
	failure := istio.MeshErr // the root namespace may be a different one
	for _, namespace := range slices.Compact([]string{namespace, istio.RootNamespace}) {
		var list struct{ Items []envoyFilter }
		err := k.Get(ctx, &list, "envoyfilters.networking.istio.io", "-n", namespace)
		failure = cmp.Or(failure, err)
		s.filters = append(s.filters, list.Items...)
	}
	return s, failure
}

// Conditions returns the version conditions of the filters that apply to w.
func (s Set) Conditions(w Waypoint) (all []Condition) {
	for _, f := range s.filters {
		if f.appliesTo(w, s.istio) {
			all = append(all, f.conditions()...)
		}
	}
	return all
}

func (f *envoyFilter) appliesTo(w Waypoint, istio *installation.Istio) bool {
	// Istio 1.24 ignores targetRefs, and selects waypoints like other proxies.
	if istio.OlderThan(25) {
		for name, value := range f.Spec.WorkloadSelector.Labels {
			if w.PodLabels[name] != value {
				return false
			}
		}
		return true
	}
	for _, ref := range f.Spec.TargetRefs {
		if (ref.Kind == "Gateway" && ref.Name == w.Gateway && f.Metadata.Namespace == w.Namespace) ||
			(ref.Kind == "GatewayClass" && ref.Name == "istio-waypoint" && f.Metadata.Namespace == istio.RootNamespace) {
			return true
		}
	}
	return false
}

func (f *envoyFilter) conditions() []Condition {
	var expressions []string
	for _, p := range f.Spec.ConfigPatches {
		if p.Match.Context == "GATEWAY" { // for ingress and egress gateways
			continue
		}
		expressions = append(expressions, p.Match.Proxy.ProxyVersion)
		if version, ok := p.Match.Proxy.Metadata["ISTIO_VERSION"]; ok {
			expressions = append(expressions, "^"+regexp.QuoteMeta(version)+"$")
		}
	}
	slices.Sort(expressions)
	var out []Condition
	for _, e := range slices.Compact(expressions) {
		// istiod treats an invalid expression like an empty one.
		if pattern, err := regexp.Compile(e); err == nil && e != "" {
			out = append(out, Condition{f.Metadata.Namespace + "/" + f.Metadata.Name, e, pattern})
		}
	}
	return out
}
