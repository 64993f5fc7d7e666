package mesh

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// understood lists the kinds of Istio and the Gateway API that the model
// understands. For each kind, it lists the fields of the spec that the model
// evaluates or that cannot affect an authorization decision. An entry covers
// the fields below it, "*" covers the whole spec, and "field=value" covers one
// value. Everything else in these API groups is unknown.
var understood = map[string][]string{
	// These are evaluated in full.
	"AuthorizationPolicy":   {"*"},
	"RequestAuthentication": {"*"},
	"PeerAuthentication":    {"*"},
	"ServiceEntry":          {"*"},

	// A decision assumes that the fields that it does not evaluate suit the policies.
	// A comparison names those that change.
	"Gateway":        {"*"},
	"IstioOperator":  {"*"},
	"ProxyConfig":    {"*"},
	"GatewayClass":   {"*"},
	"ReferenceGrant": {"*"},

	// These cannot affect a decision.
	"Telemetry":     {"*"},
	"WorkloadGroup": {"*"},

	"HTTPRoute": {
		"hostnames", "parentRefs", "rules.name", "rules.matches", "rules.timeouts", "rules.retry",
		"rules.sessionPersistence", "rules.backendRefs.name", "rules.backendRefs.namespace", "rules.backendRefs.port",
		"rules.backendRefs.weight", "rules.backendRefs.group", "rules.backendRefs.kind=Service",
		"rules.backendRefs.kind=Hostname", "rules.filters.type", "rules.filters.urlRewrite",
		"rules.filters.requestRedirect", "rules.filters.requestHeaderModifier", "rules.filters.responseHeaderModifier",
		"rules.filters.requestMirror", "rules.filters.cors",
	},
	"VirtualService": {
		"hosts", "gateways", "exportTo=*", "http.name", "http.match.name", "http.match.statPrefix", "http.match.uri",
		"http.match.ignoreUriCase", "http.match.method", "http.match.authority", "http.match.headers",
		"http.match.withoutHeaders", "http.match.queryParams", "http.match.port", "http.match.gateways",
		"http.route.destination", "http.route.weight", "http.route.headers.response", "http.redirect",
		"http.directResponse", "http.rewrite", "http.headers", "http.timeout", "http.retries", "http.fault",
		"http.mirror", "http.mirrors", "http.mirrorPercent", "http.mirrorPercentage", "http.corsPolicy",
	},
	"DestinationRule": slices.Concat([]string{"host", "exportTo", "workloadSelector", "subsets.name", "subsets.labels"},
		trafficPolicy("trafficPolicy."), trafficPolicy("trafficPolicy.portLevelSettings."),
		trafficPolicy("subsets.trafficPolicy."), trafficPolicy("subsets.trafficPolicy.portLevelSettings.")),
	"Sidecar": {"workloadSelector", "outboundTrafficPolicy.mode", "inboundConnectionPool", "egress.hosts"},
}

// trafficPolicy returns the understood fields of a traffic policy at prefix.
func trafficPolicy(prefix string) []string {
	fields := []string{
		"port", "connectionPool", "loadBalancer", "outlierDetection", "retryBudget", "tls.mode=ISTIO_MUTUAL",
	}
	for i := range fields {
		fields[i] = prefix + fields[i]
	}
	return fields
}

// IsMeshGroup reports whether the objects of an API group configure the mesh's
// proxies.
func IsMeshGroup(group string) bool {
	return strings.HasSuffix(group, ".istio.io") || group == "gateway.networking.k8s.io"
}

// Understands reports whether the model understands any part of kind, which
// belongs to a group for which [IsMeshGroup] is true.
func Understands(kind string) bool { return understood[kind] != nil }

// UnknownFields returns the fields of spec that the model does not understand,
// sorted and without list indexes. spec is the decoded JSON of an object of the
// given kind.
func UnknownFields(kind string, spec any) []string {
	known := understood[kind]
	unknown := map[string]bool{}
	var walk func(path string, value any)
	walk = func(path string, value any) {
		if value == nil || slices.Contains(known, path) {
			return
		}
		switch v := value.(type) {
		case []any:
			for _, item := range v {
				walk(path, item)
			}
		case map[string]any:
			if path != "" && !slices.ContainsFunc(known,
				func(k string) bool { return strings.HasPrefix(k, path+".") }) {
				unknown[path] = true
				return
			}
			for name, member := range v {
				walk(strings.TrimPrefix(path+"."+name, "."), member)
			}
		default:
			if !slices.Contains(known, fmt.Sprint(path, "=", v)) {
				unknown[path] = true
			}
		}
	}
	if !slices.Contains(known, "*") {
		walk("", spec)
	}
	return slices.Sorted(maps.Keys(unknown))
}
