package route

import (
	"errors"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/authz/x/xdsmatch"
)

// compileMatch compiles the RouteMatch m into out. If m has an unsupported
// condition, that condition is dropped and the route fails closed. The route
// then matches, and rejects, every request that the full condition could have
// matched.
func (c *compiler) compileMatch(out *Match, m *routev3.RouteMatch, path string) error {
	*out = Match{
		IgnoreCase:    !xdsvalue.ValueOr(m.GetCaseSensitive(), true),
		GRPC:          m.GetGrpc() != nil,
		CertPresented: optionalBool(m.GetTlsContext().GetPresented()),
		CertValidated: optionalBool(m.GetTlsContext().GetValidated()),
	}
	switch p := m.GetPathSpecifier().(type) {
	case *routev3.RouteMatch_Prefix:
		out.Kind = PathPrefix
		out.Path = p.Prefix
	case *routev3.RouteMatch_Path:
		out.Kind = PathExact
		out.Path = p.Path
	case *routev3.RouteMatch_PathSeparatedPrefix:
		out.Kind = PathSeparatedPrefix
		out.Path = p.PathSeparatedPrefix
	case *routev3.RouteMatch_ConnectMatcher_:
		out.Kind = PathConnect
	case *routev3.RouteMatch_SafeRegex:
		re, err := compileRegexMatcher(p.SafeRegex.GetRegex())
		if err != nil {
			return wrapFieldError("safe_regex", err)
		}
		out.Kind = PathRegex
		out.Path = p.SafeRegex.GetRegex()
		out.regex = re
	default: // checkFields has failed the route
		out.Kind = PathAny
	}
	if m.GetRuntimeFraction() != nil {
		out.Fraction = c.compileFraction(m.GetRuntimeFraction(), path+".runtime_fraction")
	}
	var errs [4]error
	out.Headers, errs[0] = compileMatchConditions(c, path, "headers", m.GetHeaders(), compileHeaderMatch)
	out.Query, errs[1] = compileMatchConditions(c, path, "query_parameters", m.GetQueryParameters(), compileQueryMatch)
	out.Cookies, errs[2] = compileMatchConditions(c, path, "cookies", m.GetCookies(), compileCookieMatch)
	out.Metadata, errs[3] = compileMatchConditions(c, path, "dynamic_metadata", m.GetDynamicMetadata(),
		CompileMetadataMatch)
	return errors.Join(errs[:]...)
}

// compileMatchConditions compiles a repeated field of a RouteMatch. An
// unsupported condition is omitted and makes the route fail closed. Other
// errors are returned.
func compileMatchConditions[M, C any](
	c *compiler, path, field string, list []M, compile func(M) (C, error),
) (out []C, fatal error) {
	for i, m := range list {
		if one, err := compile(m); err == nil {
			out = append(out, one)
		} else {
			fatal = errors.Join(fatal,
				wrapFieldError(indexedField(field, i),
					c.failUnsupported(path+"."+indexedField(field, i), err)))
		}
	}
	return out, fatal
}

func optionalBool(b *wrapperspb.BoolValue) *bool {
	if b == nil {
		return nil
	}
	return new(b.GetValue())
}

func compileHeaderMatch(m *routev3.HeaderMatcher) (h HeaderMatch, err error) {
	h = newHeaderMatch(strings.ToLower(m.GetName()))
	h.Invert = m.GetInvertMatch()
	h.TreatMissingAsEmpty = m.GetTreatMissingHeaderAsEmpty()
	switch s := m.GetHeaderMatchSpecifier().(type) {
	case nil: // a bare name tests for presence
		h.presentMatch = new(true)
	case *routev3.HeaderMatcher_PresentMatch:
		h.presentMatch = new(s.PresentMatch)
	case *routev3.HeaderMatcher_RangeMatch:
		h.intRange = s.RangeMatch
	case *routev3.HeaderMatcher_ExactMatch:
		h.valueMatcher = exactMatcher(s.ExactMatch)
		// In this deprecated field, unlike in string_match, "" matches any
		// value.
		if s.ExactMatch == "" {
			h.valueMatcher = prefixMatcher("")
		}
	case *routev3.HeaderMatcher_PrefixMatch:
		h.valueMatcher = prefixMatcher(s.PrefixMatch)
	case *routev3.HeaderMatcher_SuffixMatch:
		h.valueMatcher.Pattern = authz.Suffix(s.SuffixMatch)
	case *routev3.HeaderMatcher_ContainsMatch:
		h.valueMatcher.Pattern = authz.Contains(s.ContainsMatch)
	case *routev3.HeaderMatcher_SafeRegexMatch:
		h.valueMatcher, err = compileRegexMatcher(s.SafeRegexMatch.GetRegex())
		err = wrapFieldError("safe_regex_match", err)
	case *routev3.HeaderMatcher_StringMatch:
		h.valueMatcher, err = compileStringMatcher(s.StringMatch)
		err = wrapFieldError("string_match", err)
	default:
		err = wrapFieldError("header_match_specifier", errUnsupported)
	}
	return h, err
}

// compileStringMatcher compiles m, with the hints that speed up routing.
func compileStringMatcher(m *matcherv3.StringMatcher) (t stringMatcher, err error) {
	if re := m.GetSafeRegex(); re != nil {
		t, err = compileRegexMatcher(re.GetRegex())
		return t, wrapFieldError("safe_regex", err)
	}
	if t.Pattern, err = xdsmatch.String(m); err != nil {
		return t, wrapFieldError("custom", errUnsupported)
	}
	t.requiredPrefix = m.GetExact() + m.GetPrefix()
	_, t.isExactMatch = m.GetMatchPattern().(*matcherv3.StringMatcher_Exact)
	return t, nil
}

func compileQueryMatch(m *routev3.QueryParameterMatcher) (q QueryMatch, err error) {
	q.Name = m.GetName()
	if s := m.GetStringMatch(); s != nil {
		q.valueMatcher = new(stringMatcher)
		*q.valueMatcher, err = compileStringMatcher(s)
	}
	return q, wrapFieldError("string_match", err)
}

func compileCookieMatch(m *routev3.CookieMatcher) (CookieMatch, error) {
	t, err := compileStringMatcher(m.GetStringMatch())
	return CookieMatch{Name: m.GetName(), Invert: m.GetInvertMatch(), valueMatcher: t},
		wrapFieldError("string_match", err)
}

// CompileMetadataMatch compiles a MetadataMatcher from a route or a filter
// configuration.
func CompileMetadataMatch(m *matcherv3.MetadataMatcher) (*MetadataMatch, error) {
	mm := &MetadataMatch{Namespace: m.GetFilter(), Invert: m.GetInvert()}
	for _, segment := range m.GetPath() {
		mm.Path = append(mm.Path, segment.GetKey())
	}
	var err error
	mm.valueMatcher, err = compileValueMatcher(m.GetValue())
	return mm, wrapFieldError("value", err)
}

func compileValueMatcher(m *matcherv3.ValueMatcher) (valuePredicate, error) {
	switch s := m.GetMatchPattern().(type) {
	case *matcherv3.ValueMatcher_NullMatch_:
		return func(v *structpb.Value) bool {
			_, ok := v.GetKind().(*structpb.Value_NullValue)
			return ok
		}, nil
	case *matcherv3.ValueMatcher_PresentMatch:
		// As in Envoy, false never matches.
		return func(v *structpb.Value) bool { return s.PresentMatch && v.GetKind() != nil }, nil
	case *matcherv3.ValueMatcher_BoolMatch:
		return func(v *structpb.Value) bool {
			b, ok := v.GetKind().(*structpb.Value_BoolValue)
			return ok && b.BoolValue == s.BoolMatch
		}, nil
	case *matcherv3.ValueMatcher_StringMatch:
		t, err := compileStringMatcher(s.StringMatch)
		return func(v *structpb.Value) bool {
			str, ok := v.GetKind().(*structpb.Value_StringValue)
			return ok && t.match(str.StringValue)
		}, wrapFieldError("string_match", err)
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
		one, err := compileValueMatcher(s.ListMatch.GetOneOf())
		return func(v *structpb.Value) bool {
			return slices.ContainsFunc(v.GetListValue().GetValues(), one)
		}, wrapFieldError("list_match.one_of", err)
	case *matcherv3.ValueMatcher_OrMatch:
		tests, err := compileEachListElement("or_match.value_matchers", s.OrMatch.GetValueMatchers(), compileValueMatcher)
		return func(v *structpb.Value) bool {
			return slices.ContainsFunc(tests, func(t valuePredicate) bool { return t(v) })
		}, err
	}
	return nil, wrapFieldError("match_pattern", errUnsupported)
}
