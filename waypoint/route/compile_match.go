package route

import (
	"errors"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// match compiles a RouteMatch. A condition that is not supported is left out, so that the route, which is refused for it, stands
// before all requests that it could be meant for.
func (c *compiler) match(out *Match, m *routev3.RouteMatch, path string) error {
	*out = Match{
		IgnoreCase: !xdsvalue.Or(m.GetCaseSensitive(), true),
		GRPC:       m.GetGrpc() != nil,
		Presented:  optional(m.GetTlsContext().GetPresented()),
		Validated:  optional(m.GetTlsContext().GetValidated()),
	}
	switch p := m.GetPathSpecifier().(type) {
	case *routev3.RouteMatch_Prefix:
		out.Kind, out.Path = PathPrefix, p.Prefix
	case *routev3.RouteMatch_Path:
		out.Kind, out.Path = PathExact, p.Path
	case *routev3.RouteMatch_PathSeparatedPrefix:
		out.Kind, out.Path = PathSeparatedPrefix, p.PathSeparatedPrefix
	case *routev3.RouteMatch_ConnectMatcher_:
		out.Kind = PathConnect
	case *routev3.RouteMatch_SafeRegex:
		re, err := expression(p.SafeRegex.GetRegex())
		if err != nil {
			return at("safe_regex", err)
		}
		out.Kind, out.Path, out.regex = PathRegex, p.SafeRegex.GetRegex(), re
	default: // refused by the audit: whatever the path is
		out.Kind = PathAny
	}
	if m.GetRuntimeFraction() != nil {
		out.Fraction = c.fraction(m.GetRuntimeFraction(), path+".runtime_fraction")
	}
	var errs [4]error
	out.Headers, errs[0] = conditions(c, path, "headers", m.GetHeaders(), headerMatch)
	out.Query, errs[1] = conditions(c, path, "query_parameters", m.GetQueryParameters(), queryMatch)
	out.Cookies, errs[2] = conditions(c, path, "cookies", m.GetCookies(), cookieMatch)
	out.Metadata, errs[3] = conditions(c, path, "dynamic_metadata", m.GetDynamicMetadata(), CompileMetadataMatch)
	return errors.Join(errs[:]...)
}

// conditions compiles the list that a field of a RouteMatch is. One that is not supported is left out.
func conditions[M, C any](c *compiler, path, field string, list []M, compile func(M) (C, error)) (out []C, fatal error) {
	for i, m := range list {
		if one, err := compile(m); err == nil {
			out = append(out, one)
		} else {
			fatal = errors.Join(fatal, at(index(field, i), c.spare(path+"."+index(field, i), err)))
		}
	}
	return out, fatal
}

func optional(b *wrapperspb.BoolValue) *bool {
	if b == nil {
		return nil
	}
	return new(b.GetValue())
}

func headerMatch(m *routev3.HeaderMatcher) (h HeaderMatch, err error) {
	h = headerNamed(strings.ToLower(m.GetName()))
	h.Invert, h.TreatMissingAsEmpty = m.GetInvertMatch(), m.GetTreatMissingHeaderAsEmpty()
	switch s := m.GetHeaderMatchSpecifier().(type) {
	case nil: // a name alone asks for presence
		h.presence = new(true)
	case *routev3.HeaderMatcher_PresentMatch:
		h.presence = new(s.PresentMatch)
	case *routev3.HeaderMatcher_RangeMatch:
		h.numbers = s.RangeMatch
	case *routev3.HeaderMatcher_ExactMatch:
		h.value = exactly(s.ExactMatch)
		if s.ExactMatch == "" { // in this deprecated field, unlike in string_match, "" matches any value
			h.value = prefixed("")
		}
	case *routev3.HeaderMatcher_PrefixMatch:
		h.value = prefixed(s.PrefixMatch)
	case *routev3.HeaderMatcher_SuffixMatch:
		h.value.Pattern = authz.Suffix(s.SuffixMatch)
	case *routev3.HeaderMatcher_ContainsMatch:
		h.value.Pattern = authz.Contains(s.ContainsMatch)
	case *routev3.HeaderMatcher_SafeRegexMatch:
		h.value, err = expression(s.SafeRegexMatch.GetRegex())
		err = at("safe_regex_match", err)
	case *routev3.HeaderMatcher_StringMatch:
		h.value, err = stringMatch(s.StringMatch)
		err = at("string_match", err)
	default:
		err = at("header_match_specifier", errUnsupported)
	}
	return h, err
}

// stringMatch compiles a StringMatcher. ignore_case has no effect on an expression.
func stringMatch(m *matcherv3.StringMatcher) (t text, err error) {
	switch s := m.GetMatchPattern().(type) {
	case *matcherv3.StringMatcher_Exact:
		t = exactly(s.Exact)
	case *matcherv3.StringMatcher_Prefix:
		t = prefixed(s.Prefix)
	case *matcherv3.StringMatcher_Suffix:
		t.Pattern = authz.Suffix(s.Suffix)
	case *matcherv3.StringMatcher_Contains:
		t.Pattern = authz.Contains(s.Contains)
	case *matcherv3.StringMatcher_SafeRegex:
		t, err = expression(s.SafeRegex.GetRegex())
		return t, at("safe_regex", err)
	default:
		return t, at("custom", errUnsupported)
	}
	if m.GetIgnoreCase() {
		t.Pattern = t.IgnoreCase()
	}
	return t, nil
}

func queryMatch(m *routev3.QueryParameterMatcher) (q QueryMatch, err error) {
	q.Name = m.GetName()
	if s := m.GetStringMatch(); s != nil {
		q.value = new(text)
		*q.value, err = stringMatch(s)
	}
	return q, at("string_match", err)
}

func cookieMatch(m *routev3.CookieMatcher) (CookieMatch, error) {
	t, err := stringMatch(m.GetStringMatch())
	return CookieMatch{Name: m.GetName(), Invert: m.GetInvertMatch(), value: t}, at("string_match", err)
}

// CompileMetadataMatch compiles a MetadataMatcher, of a route or of a filter's configuration.
func CompileMetadataMatch(m *matcherv3.MetadataMatcher) (*MetadataMatch, error) {
	mm := &MetadataMatch{Namespace: m.GetFilter(), Invert: m.GetInvert()}
	for _, segment := range m.GetPath() {
		mm.Path = append(mm.Path, segment.GetKey())
	}
	var err error
	mm.value, err = valueMatch(m.GetValue())
	return mm, at("value", err)
}

func valueMatch(m *matcherv3.ValueMatcher) (valueTest, error) {
	switch s := m.GetMatchPattern().(type) {
	case *matcherv3.ValueMatcher_NullMatch_:
		return func(v *structpb.Value) bool {
			_, ok := v.GetKind().(*structpb.Value_NullValue)
			return ok
		}, nil
	case *matcherv3.ValueMatcher_PresentMatch:
		return func(v *structpb.Value) bool { return s.PresentMatch && v.GetKind() != nil }, nil // as in Envoy, false never holds
	case *matcherv3.ValueMatcher_BoolMatch:
		return func(v *structpb.Value) bool {
			b, ok := v.GetKind().(*structpb.Value_BoolValue)
			return ok && b.BoolValue == s.BoolMatch
		}, nil
	case *matcherv3.ValueMatcher_StringMatch:
		t, err := stringMatch(s.StringMatch)
		return func(v *structpb.Value) bool {
			str, ok := v.GetKind().(*structpb.Value_StringValue)
			return ok && t.match(str.StringValue)
		}, at("string_match", err)
	case *matcherv3.ValueMatcher_DoubleMatch:
		from, to := s.DoubleMatch.GetRange().GetStart(), s.DoubleMatch.GetRange().GetEnd()
		exact, isExact := s.DoubleMatch.GetMatchPattern().(*matcherv3.DoubleMatcher_Exact)
		return func(v *structpb.Value) bool {
			n, ok := v.GetKind().(*structpb.Value_NumberValue)
			if !ok || isExact {
				return ok && n.NumberValue == exact.Exact
			}
			return from <= n.NumberValue && n.NumberValue < to
		}, nil
	case *matcherv3.ValueMatcher_ListMatch:
		one, err := valueMatch(s.ListMatch.GetOneOf())
		return func(v *structpb.Value) bool {
			return slices.ContainsFunc(v.GetListValue().GetValues(), one)
		}, at("list_match.one_of", err)
	case *matcherv3.ValueMatcher_OrMatch:
		tests, err := all("or_match.value_matchers", s.OrMatch.GetValueMatchers(), valueMatch)
		return func(v *structpb.Value) bool {
			return slices.ContainsFunc(tests, func(t valueTest) bool { return t(v) })
		}, err
	}
	return nil, at("match_pattern", errUnsupported)
}
