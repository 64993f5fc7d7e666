package controlplane

import (
	"maps"
	"net/http"
	"slices"

	"google.golang.org/protobuf/types/known/wrapperspb"
	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	commonfaultv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/common/fault/v3"
	faultv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/fault/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// routeMatch translates m. With segments, a prefix must end at a path segment.
func routeMatch(m *networkingv1.HTTPMatchRequest, segments bool) *routev3.RouteMatch {
	out := &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: "/"}}
	if m == nil {
		return out
	}
	out.CaseSensitive = wrapperspb.Bool(!m.GetIgnoreUriCase())
	switch uri := m.GetUri().GetMatchType().(type) {
	case *networkingv1.StringMatch_Exact:
		out.PathSpecifier = &routev3.RouteMatch_Path{Path: uri.Exact}
	case *networkingv1.StringMatch_Regex:
		out.PathSpecifier = &routev3.RouteMatch_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: uri.Regex}}
	case *networkingv1.StringMatch_Prefix:
		out.PathSpecifier = &routev3.RouteMatch_Prefix{Prefix: uri.Prefix}
		if segments && uri.Prefix != "/" {
			out.PathSpecifier = &routev3.RouteMatch_PathSeparatedPrefix{PathSeparatedPrefix: uri.Prefix}
		}
	}
	pseudo := map[string]*networkingv1.StringMatch{
		":method": m.GetMethod(), ":scheme": m.GetScheme(), ":authority": m.GetAuthority(),
	}
	maps.DeleteFunc(pseudo, func(_ string, m *networkingv1.StringMatch) bool { return m == nil })
	out.Headers = slices.Concat(headerMatches(pseudo, false), headerMatches(m.GetHeaders(), false),
		headerMatches(m.GetWithoutHeaders(), true))
	for _, name := range slices.Sorted(maps.Keys(m.GetQueryParams())) {
		q := &routev3.QueryParameterMatcher{Name: name}
		q.QueryParameterMatchSpecifier = &routev3.QueryParameterMatcher_PresentMatch{PresentMatch: true}
		if value := stringMatcher(m.GetQueryParams()[name]); value != nil {
			q.QueryParameterMatchSpecifier = &routev3.QueryParameterMatcher_StringMatch{StringMatch: value}
		}
		out.QueryParameters = append(out.QueryParameters, q)
	}
	return out
}

func headerMatches(byName map[string]*networkingv1.StringMatch, invert bool) []*routev3.HeaderMatcher {
	var out []*routev3.HeaderMatcher
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		h := &routev3.HeaderMatcher{Name: name, InvertMatch: invert}
		h.HeaderMatchSpecifier = &routev3.HeaderMatcher_PresentMatch{PresentMatch: true}
		if value := stringMatcher(byName[name]); value != nil {
			h.HeaderMatchSpecifier = &routev3.HeaderMatcher_StringMatch{StringMatch: value}
			h.TreatMissingHeaderAsEmpty = invert
		}
		out = append(out, h)
	}
	return out
}

// stringMatcher translates m. It returns nil if m only requires presence.
func stringMatcher(m *networkingv1.StringMatch) *matcherv3.StringMatcher {
	out := &matcherv3.StringMatcher{}
	switch m := m.GetMatchType().(type) {
	case *networkingv1.StringMatch_Exact:
		out.MatchPattern = &matcherv3.StringMatcher_Exact{Exact: m.Exact}
	case *networkingv1.StringMatch_Prefix:
		out.MatchPattern = &matcherv3.StringMatcher_Prefix{Prefix: m.Prefix}
	case *networkingv1.StringMatch_Regex:
		out.MatchPattern = &matcherv3.StringMatcher_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: m.Regex}}
	}
	if out.GetMatchPattern() == nil || m.GetRegex() == "*" {
		return nil
	}
	return out
}

// headerChanges translates h, except for the host, which needs a rewrite.
func headerChanges(h *networkingv1.Headers_HeaderOperations) (add []*corev3.HeaderValueOption, remove []string) {
	convert := func(byName map[string]string, action corev3.HeaderValueOption_HeaderAppendAction) {
		for _, name := range slices.Sorted(maps.Keys(byName)) {
			if !manifests.IsHostHeader(name) {
				add = append(add, &corev3.HeaderValueOption{
					Header:       &corev3.HeaderValue{Key: name, Value: byName[name]},
					AppendAction: action,
				})
			}
		}
	}
	convert(h.GetSet(), corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD)
	convert(h.GetAdd(), corev3.HeaderValueOption_APPEND_IF_EXISTS_OR_ADD)
	return add, slices.DeleteFunc(slices.Clone(h.GetRemove()), manifests.IsHostHeader)
}

var redirectCodes = map[uint32]routev3.RedirectAction_RedirectResponseCode{
	http.StatusFound:             routev3.RedirectAction_FOUND,
	http.StatusSeeOther:          routev3.RedirectAction_SEE_OTHER,
	http.StatusTemporaryRedirect: routev3.RedirectAction_TEMPORARY_REDIRECT,
	http.StatusPermanentRedirect: routev3.RedirectAction_PERMANENT_REDIRECT,
}

// redirectAction translates the redirect of requests to the given Service port.
func redirectAction(in *networkingv1.HTTPRedirect, port uint16) *routev3.RedirectAction {
	out := &routev3.RedirectAction{
		HostRedirect:         in.GetAuthority(),
		PortRedirect:         in.GetPort(),
		ResponseCode:         redirectCodes[in.GetRedirectCode()],
		PathRewriteSpecifier: &routev3.RedirectAction_PathRedirect{PathRedirect: in.GetUri()},
	}
	if in.GetPrefixRewrite() != "" {
		out.PathRewriteSpecifier = &routev3.RedirectAction_PrefixRewrite{PrefixRewrite: in.GetPrefixRewrite()}
	}
	if in.GetScheme() != "" {
		out.SchemeRewriteSpecifier = &routev3.RedirectAction_SchemeRedirect{SchemeRedirect: in.GetScheme()}
	}
	if in.GetDerivePort() == networkingv1.HTTPRedirect_FROM_REQUEST_PORT {
		out.PortRedirect = uint32(port)
	}
	https := in.GetScheme() == "https"
	if (out.GetPortRedirect() == 80 && !https) || (out.GetPortRedirect() == 443 && https) {
		out.PortRedirect = 0
	}
	return out
}

// faultConfig converts a VirtualService's fault injection to the configuration
// of Envoy's fault filter.
func faultConfig(in *networkingv1.HTTPFaultInjection) *faultv3.HTTPFault {
	out := &faultv3.HTTPFault{}
	if d := in.GetDelay(); d.GetFixedDelay() != nil {
		percent := d.GetPercentage().GetValue()
		if d.GetPercentage() == nil {
			percent = float64(d.GetPercent()) //nolint:staticcheck // deprecated, but istiod honors it
		}
		out.Delay = &commonfaultv3.FaultDelay{
			FaultDelaySecifier: &commonfaultv3.FaultDelay_FixedDelay{FixedDelay: d.GetFixedDelay()},
			Percentage:         fractionalPercent(percent),
		}
	}
	if a := in.GetAbort(); a.GetErrorType() != nil {
		out.Abort = &faultv3.FaultAbort{
			ErrorType:  &faultv3.FaultAbort_HttpStatus{HttpStatus: uint32(a.GetHttpStatus())},
			Percentage: fractionalPercent(a.GetPercentage().GetValue()),
		}
		if code, ok := manifests.GRPCStatus(a.GetGrpcStatus()); ok {
			out.Abort.ErrorType = &faultv3.FaultAbort_GrpcStatus{GrpcStatus: uint32(code)}
		}
	}
	return out
}

func fractionalPercent(percent float64) *typev3.FractionalPercent {
	const million = 10_000 // parts per million in one percent
	return &typev3.FractionalPercent{
		Numerator:   uint32(percent * million),
		Denominator: typev3.FractionalPercent_MILLION,
	}
}

func directResponse(d *networkingv1.HTTPDirectResponse) *routev3.DirectResponseAction {
	out := &routev3.DirectResponseAction{Status: d.GetStatus()}
	switch b := d.GetBody().GetSpecifier().(type) {
	case *networkingv1.HTTPBody_String_:
		out.Body = inlineString(b.String_)
	case *networkingv1.HTTPBody_Bytes:
		out.Body = &corev3.DataSource{Specifier: &corev3.DataSource_InlineBytes{InlineBytes: b.Bytes}}
	}
	return out
}
