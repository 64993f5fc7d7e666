package manifests

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	networkingv1 "istio.io/api/networking/v1alpha3"
)

// appliesToMesh reports whether a VirtualService or match with the given list
// of gateways applies to requests inside the mesh.
func appliesToMesh(gateways []string) bool {
	return len(gateways) == 0 || slices.Contains(gateways, "mesh")
}

func (r *meshReader) readVirtualService(d *manifestDocument) error {
	spec := &networkingv1.VirtualService{}
	if err := d.DecodeProtoSpec(spec); err != nil {
		return err
	}
	if !appliesToMesh(spec.GetGateways()) {
		r.warnf(d, "skipped because it applies only to the gateway %s", strings.Join(spec.GetGateways(), ", "))
		return nil
	}
	route := &Route{
		Namespace: d.Namespace, Name: d.Name, IsVirtualService: true, sourceManifest: d, exportTo: spec.GetExportTo(),
	}
	for _, host := range spec.GetHosts() {
		if suffix, ok := wildcardSuffix(host); ok {
			route.wildcardHostSuffixes = append(route.wildcardHostSuffixes, suffix)
		} else if namespace, name, ok := r.parseHost(d, host); ok {
			route.Parents = append(route.Parents, RouteParent{Namespace: namespace, Name: name})
		} else {
			r.warnf(d, "skipped for the host %q, which is not a Service", host)
		}
	}
	if len(spec.GetHosts()) == 0 {
		r.warnf(d, "skipped because the demo does not simulate delegation")
	}
	if len(route.Parents) == 0 && len(route.wildcardHostSuffixes) == 0 {
		return nil
	}
	r.warnUnsupportedFields(d, "spec", spec, "hosts", "http", "gateways", "exportTo")
	for i, in := range spec.GetHttp() {
		rule, err := r.convertHTTPRule(route, fmt.Sprintf("spec.http[%d]", i), in)
		if err != nil {
			return err
		}
		route.Rules = append(route.Rules, rule)
	}
	if len(route.Rules) > 0 {
		r.mesh.Routes = append(r.mesh.Routes, route)
	}
	return nil
}

// GRPCStatus returns the gRPC code with the given name, such as UNAVAILABLE. It
// returns false if there is none.
func GRPCStatus(name string) (codes.Code, bool) {
	var code codes.Code
	err := code.UnmarshalJSON([]byte(strconv.Quote(name)))
	return code, err == nil
}

// convertHTTPRule converts the rule at path in the VirtualService route. The
// result has no matches if the demo skips the rule.
func (r *meshReader) convertHTTPRule(route *Route, path string, in *networkingv1.HTTPRoute) (RouteRule, error) {
	d := route.sourceManifest
	out := RouteRule{Name: in.GetName(), Timeout: in.GetTimeout().AsDuration(), Retries: in.GetRetries()}
	if in.GetDelegate() != nil {
		return out, d.Errorf(path+".delegate", unsupportedAuthzFeatureMessage)
	}
	r.warnUnsupportedFields(d, path, in, "name", "match", "route", "redirect", "rewrite", "timeout",
		"retries", "headers",
		"fault", "directResponse")
	r.warnUnsupportedFields(d, path+".retries", in.GetRetries(), "attempts", "perTryTimeout", "retryOn", "backoff")
	r.warnUnsupportedFields(d, path+".fault.delay", in.GetFault().GetDelay(), "fixedDelay", "percentage")
	if other := unsupportedFields(in.GetFault().GetAbort(), "httpStatus", "grpcStatus", "percentage"); len(other) > 0 {
		return out, d.Errorf(path+".fault.abort."+other[0], unsupportedAuthzFeatureMessage)
	}
	if name := in.GetFault().GetAbort().GetGrpcStatus(); name != "" {
		if _, ok := GRPCStatus(name); !ok {
			return out, d.Errorf(path+".fault.abort.grpcStatus",
				"invalid gRPC status %q; expected a name such as UNAVAILABLE", name)
		}
	}
	if len(in.GetMatch()) == 0 {
		out.Matches = []RouteMatch{{}}
	}
	for i, m := range in.GetMatch() {
		at := fmt.Sprintf("%s.match[%d]", path, i)
		other := unsupportedFields(m, "name", "uri", "method", "scheme", "authority", "headers",
			"withoutHeaders", "queryParams",
			"ignoreUriCase", "port", "gateways", "statPrefix")
		if slices.ContainsFunc(sortedKeys(m.GetHeaders()), func(name string) bool {
			return strings.HasPrefix(name, "@")
		}) {
			other = append(other, "headers") // a match on JWT claims
		}
		switch {
		case !appliesToMesh(m.GetGateways()):
			r.warnf(d, "%s is skipped because it applies only to a gateway", at)
		case len(other) == 0:
			out.Matches = append(out.Matches, convertHTTPMatch(m))
		case len(in.GetRoute()) == 0 || in.GetFault().GetAbort() != nil:
			// The rule keeps requests from reaching the backend.
			return out, d.Errorf(at+"."+other[0], unsupportedAuthzFeatureMessage)
		default:
			r.warnf(d, "%s is skipped because the demo does not simulate its %s", at, other[0])
			// istiod also drops a match with sourceLabels for a waypoint.
			route.HasUnsupportedMatchRules = route.HasUnsupportedMatchRules || len(m.GetSourceLabels()) == 0
		}
	}
	for i, to := range in.GetRoute() {
		r.warnUnsupportedFields(d, fmt.Sprintf("%s.route[%d]", path, i), to, "destination", "weight")
		namespace, name, _ := r.parseHost(d, to.GetDestination().GetHost())
		weight := uint32(max(to.GetWeight(), 0))
		if len(in.GetRoute()) == 1 {
			weight = 1
		}
		out.Backends = append(out.Backends, Backend{
			Namespace: namespace, Name: name, Port: uint16(to.GetDestination().GetPort().GetNumber()),
			Weight: weight, Subset: to.GetDestination().GetSubset(),
		})
	}
	if h := in.GetHeaders(); h != nil {
		out.Filters = append(out.Filters, RouteFilter{RequestHeaderModifier: convertHeaderOperations(h.GetRequest())},
			RouteFilter{ResponseHeaderModifier: convertHeaderOperations(h.GetResponse())})
	}
	if w := in.GetRewrite(); w != nil {
		r.warnUnsupportedFields(d, path+".rewrite", w, "uri", "authority")
		rewrite := &Rewrite{Hostname: w.GetAuthority()}
		if w.GetUri() != "" {
			rewrite.Path = &PathModifier{Type: "Literal", ReplacePrefixMatch: w.GetUri()}
		}
		out.Filters = append(out.Filters, RouteFilter{Rewrite: rewrite})
	}
	if x := in.GetRedirect(); x != nil {
		r.warnUnsupportedFields(d, path+".redirect", x, "uri", "authority", "scheme", "port", "redirectCode")
		redirect := &Redirect{
			Scheme: x.GetScheme(), Hostname: x.GetAuthority(), Port: uint16(x.GetPort()),
			StatusCode: int(cmp.Or(x.GetRedirectCode(), 301)),
		} // a port fits in a uint16
		if x.GetUri() != "" {
			redirect.Path = &PathModifier{Type: "ReplaceFullPath", ReplaceFullPath: x.GetUri()}
		}
		out.Filters = append(out.Filters, RouteFilter{Redirect: redirect})
	}
	out.Fault, out.DirectResponse = in.GetFault(), in.GetDirectResponse()
	return out, nil
}

func convertHeaderOperations(h *networkingv1.Headers_HeaderOperations) *HeaderModifier {
	if h == nil {
		return nil
	}
	out := &HeaderModifier{Remove: h.GetRemove()}
	for _, name := range sortedKeys(h.GetSet()) {
		out.Set = append(out.Set, Header{name, h.GetSet()[name]})
	}
	for _, name := range sortedKeys(h.GetAdd()) {
		out.Add = append(out.Add, Header{name, h.GetAdd()[name]})
	}
	return out
}

func convertHTTPMatch(in *networkingv1.HTTPMatchRequest) RouteMatch {
	out := RouteMatch{Name: in.GetName(), IgnorePathCase: in.GetIgnoreUriCase(), Port: uint16(in.GetPort())}
	if u := in.GetUri(); u != nil {
		kind, value := convertStringMatch(u)
		if kind == "Prefix" {
			kind = "TextPrefix" // /ab matches /abc, unlike a PathPrefix
		}
		out.Path = &PathMatch{Type: kind, Value: value}
	}
	pseudoHeaders := map[string]*networkingv1.StringMatch{
		":method": in.GetMethod(), ":scheme": in.GetScheme(), ":authority": in.GetAuthority(),
	}
	maps.DeleteFunc(pseudoHeaders, func(_ string, m *networkingv1.StringMatch) bool { return m == nil })
	out.Headers = append(valueMatches(pseudoHeaders), valueMatches(in.GetHeaders())...)
	out.WithoutHeaders, out.Query = valueMatches(in.GetWithoutHeaders()), valueMatches(in.GetQueryParams())
	return out
}

// valueMatches converts a VirtualService's header or query parameter matches to
// a list that is sorted by name.
func valueMatches(byName map[string]*networkingv1.StringMatch) []HeaderOrQueryParamMatch {
	var out []HeaderOrQueryParamMatch
	for _, name := range sortedKeys(byName) {
		kind, value := convertStringMatch(byName[name])
		out = append(out, HeaderOrQueryParamMatch{kind, name, value})
	}
	return out
}

// convertStringMatch returns the match type and value of m. A match without a
// value only requires presence, and becomes a regular expression that matches
// any value.
func convertStringMatch(m *networkingv1.StringMatch) (kind, value string) {
	switch x := m.GetMatchType().(type) {
	case *networkingv1.StringMatch_Exact:
		return "Exact", x.Exact
	case *networkingv1.StringMatch_Prefix:
		return "Prefix", x.Prefix
	case *networkingv1.StringMatch_Regex:
		return "RegularExpression", x.Regex
	}
	return "RegularExpression", ".*"
}

// sortedKeys returns the keys of m in sorted order.
func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
