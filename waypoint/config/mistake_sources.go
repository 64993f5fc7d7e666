package config

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// This file names the Kubernetes object that caused an error.

// envoyFilterSource is the source of whatever istiod does not generate by itself.
// The configuration does not show which EnvoyFilter has patched it.
const envoyFilterSource = "an EnvoyFilter"

// envoyNames matches the parts of an error that say where it is in a listener.
var envoyNames = lazyregexp.New(
	`(route "[^"]*" of virtual host|a route of VirtualService|route_config|route configuration|virtual host|route) "[^"]*": ` +
		`|filter_chains\[\d+\]\.(filters\[\d+\]\.typed_config\.)?`)

// withoutEnvoyNames returns the text of an error on one line, and without
// [envoyNames].
func withoutEnvoyNames(text string) string {
	return strings.ReplaceAll(envoyNames().ReplaceAllString(text, ""), "\n", "; ")
}

func newMistake(source string, err error) problems.Mistake {
	return problems.Mistake{
		Source:      source,
		Detail:      withoutEnvoyNames(err.Error()),
		Unsupported: configwarning.MentionsSupport(err.Error()),
	}
}

// routeMistake describes err, an invalid value in the match, the action or the
// headers of r. At a waypoint, EnvoyFilters patch only the routes that istiod adds
// by default, so a route that names its source has the value from there.
func routeMistake(r *route.Route, err error) problems.Mistake {
	m := newMistake(envoyFilterSource, err)
	m.Unsupported = false
	converted, ok := diagnosis.ConfigSource(r.Metadata)
	if !ok {
		return m
	}
	if !diagnosis.IsSynthetic(converted) {
		m.Source = converted.Kind + " " + converted.Namespace + "/" + converted.Name
		return m
	}
	m.Rule = problems.RouteRule{Namespace: converted.Namespace, Name: r.Name}
	m.Source = "the GRPCRoute or HTTPRoute with the rule " + r.Name + " in namespace " + converted.Namespace
	if o := diagnosis.RouteSource(r); o.Namespace == converted.Namespace {
		m.Source = "GRPCRoute or HTTPRoute " + o.Namespace + "/" + o.Name
	}
	return m
}

// failedRouteMistakes describes why r fails closed.
func failedRouteMistakes(r *route.Route) (mistakes []problems.Mistake) {
	for _, err := range r.Mistakes() {
		if err.Filter == "" {
			mistakes = append(mistakes, routeMistake(r, err))
		} else {
			mistakes = append(mistakes, newMistake(envoyFilterSource, err))
		}
	}
	if mistakes == nil {
		mistakes = append(mistakes, newMistake(envoyFilterSource, r.ConfigErr))
	}
	return mistakes
}

// extensionMistake describes why the extension with the given name cannot run.
// istiod names it "extensions.istio.io/KIND/NAMESPACE.NAME", and appends a marker if
// it has converted a WasmPlugin to a TrafficExtension.
func extensionMistake(filterName string, err error) problems.Mistake {
	path, isFromIstio := strings.CutPrefix(filterName, "extensions.istio.io/")
	if !isFromIstio {
		return newMistake(envoyFilterSource+" with the filter "+filterName, err)
	}
	resource, id, _ := strings.Cut(path, "/")
	id, _, isConverted := strings.Cut(id, "~")
	kind := "TrafficExtension"
	if resource == "wasmplugin" || isConverted {
		kind = "WasmPlugin"
	}
	m := newMistake(kind+" "+strings.Replace(id, ".", "/", 1), err)
	m.Detail = strings.TrimPrefix(m.Detail, `plugin "`+id+`": `)
	return m
}

// clusterMistake describes err, an error in the cluster for host. metadata is that
// of the cluster, or nil.
func clusterMistake(host string, metadata *corev3.Metadata, err error) problems.Mistake {
	o, ok := diagnosis.ConfigSource(metadata)
	if !ok || diagnosis.IsSynthetic(o) {
		return newMistake("an EnvoyFilter or the DestinationRule for "+host, err)
	}
	m := newMistake(o.Kind+" "+o.Namespace+"/"+o.Name, err)
	m.Action = "If the DestinationRule does not have that setting, check the EnvoyFilters that patch its cluster."
	return m
}

// sourcesByKeyword lists what istiod generates the parts of a filter chain from,
// other than routes. A keyword occurs in the part's name or in its errors.
var sourcesByKeyword = []struct{ keyword, source string }{
	{"jwt_authn", "a RequestAuthentication"},
	{"rbac", "an AuthorizationPolicy"},
	{"ext_authz", "an extension provider in MeshConfig"},
	{"access_log", "an extension provider in MeshConfig"},
	{"extensions.istio.io/", "a WasmPlugin or TrafficExtension"},
}

// otherMistake describes err, which fails ch and is in no single route or extension.
func (ch *compiledChain) otherMistake(err error) problems.Mistake {
	evidence := []string{err.Error()}
	for _, v := range ch.filters {
		if v.stats.invalid || checkUnsafeFields(v.stats) != nil {
			evidence = append(evidence, v.name)
		}
	}
	text := strings.Join(evidence, " ")
	m := newMistake(envoyFilterSource, err)
	for _, s := range sourcesByKeyword {
		if strings.Contains(text, s.keyword) && !strings.Contains(m.Source, s.source) {
			m.Source = s.source + " or " + m.Source
		}
	}
	m.Unsupported = m.Unsupported || checkUnsafeFields(ch.xdsFieldStats...) != nil
	return m
}
