package rbac

import (
	"errors"
	"fmt"
	"net/netip"

	xdsmatcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/xdsmatch"
)

func translateStringMatcher(m *matcherv3.StringMatcher) (authz.Pattern, error) {
	pattern, err := xdsmatch.String(m)
	switch {
	case m.GetCustom() != nil:
		return pattern, unsupportedFieldError("custom", "extension "+m.GetCustom().GetTypedConfig().GetTypeUrl())
	case errors.Is(err, xdsmatch.ErrUnsupported):
		return pattern, errors.New("match_pattern: missing or unsupported type")
	case m.GetSafeRegex() != nil && m.GetIgnoreCase():
		return authz.Pattern{}, wrapFieldError("ignore_case",
			errors.New("cannot be used with safe_regex (Envoy rejects it too); use (?i) in the expression instead"))
	}
	return pattern, wrapFieldError("safe_regex", err)
}

// translateXDSStringMatcher translates the StringMatcher that matcher trees
// use. It is a different message from Envoy's StringMatcher but has the same
// fields.
func translateXDSStringMatcher(m *xdsmatcherv3.StringMatcher) (authz.Pattern, error) {
	same := &matcherv3.StringMatcher{IgnoreCase: m.GetIgnoreCase()}
	switch match := m.GetMatchPattern().(type) {
	case *xdsmatcherv3.StringMatcher_Exact:
		same.MatchPattern = &matcherv3.StringMatcher_Exact{Exact: match.Exact}
	case *xdsmatcherv3.StringMatcher_Prefix:
		same.MatchPattern = &matcherv3.StringMatcher_Prefix{Prefix: match.Prefix}
	case *xdsmatcherv3.StringMatcher_Suffix:
		same.MatchPattern = &matcherv3.StringMatcher_Suffix{Suffix: match.Suffix}
	case *xdsmatcherv3.StringMatcher_Contains:
		same.MatchPattern = &matcherv3.StringMatcher_Contains{Contains: match.Contains}
	case *xdsmatcherv3.StringMatcher_SafeRegex:
		same.MatchPattern = &matcherv3.StringMatcher_SafeRegex{
			SafeRegex: &matcherv3.RegexMatcher{Regex: match.SafeRegex.GetRegex()},
		}
	case *xdsmatcherv3.StringMatcher_Custom:
		return authz.Pattern{}, unsupportedFieldError("custom", "extension "+match.Custom.GetTypedConfig().GetTypeUrl())
	}
	return translateStringMatcher(same)
}

// translateRegex compiles the expression in m. It ignores engine_type, because
// RE2 is the only engine.
func translateRegex(m *matcherv3.RegexMatcher) (authz.Pattern, error) {
	return authz.Regex(m.GetRegex())
}

func translateHeaderMatcher(m *routev3.HeaderMatcher) (authz.Clause, error) {
	h := &authz.Header{
		Name:           m.GetName(),
		Invert:         m.GetInvertMatch(),
		MissingIsEmpty: m.GetTreatMissingHeaderAsEmpty(),
	}
	switch match := m.GetHeaderMatchSpecifier().(type) {
	case nil: // a name without a matcher tests presence
		h.Test = authz.HeaderPresent
		h.Present = true
	case *routev3.HeaderMatcher_PresentMatch:
		h.Test = authz.HeaderPresent
		h.Present = match.PresentMatch
	case *routev3.HeaderMatcher_RangeMatch:
		h.Test = authz.HeaderInRange
		h.From = match.RangeMatch.GetStart()
		h.To = match.RangeMatch.GetEnd()
	case *routev3.HeaderMatcher_ExactMatch:
		h.Pattern = authz.Exact(match.ExactMatch)
		// In this deprecated field, unlike in string_match, "" matches any
		// value.
		if match.ExactMatch == "" {
			h.Pattern = authz.Prefix("")
		}
	case *routev3.HeaderMatcher_PrefixMatch:
		h.Pattern = authz.Prefix(match.PrefixMatch)
	case *routev3.HeaderMatcher_SuffixMatch:
		h.Pattern = authz.Suffix(match.SuffixMatch)
	case *routev3.HeaderMatcher_ContainsMatch:
		h.Pattern = authz.Contains(match.ContainsMatch)
	case *routev3.HeaderMatcher_SafeRegexMatch:
		pattern, err := translateRegex(match.SafeRegexMatch)
		if err != nil {
			return nil, wrapFieldError("safe_regex_match", err)
		}
		h.Pattern = pattern
	case *routev3.HeaderMatcher_StringMatch:
		pattern, err := translateStringMatcher(match.StringMatch)
		if err != nil {
			return nil, wrapFieldError("string_match", err)
		}
		h.Pattern = pattern
	default:
		return nil, errors.New("header_match_specifier: unsupported type")
	}
	return h, nil
}

func translatePathMatcher(m *matcherv3.PathMatcher) (authz.Clause, error) {
	pattern, err := translateStringMatcher(m.GetPath())
	return &authz.Path{Pattern: pattern}, wrapFieldError("path", err)
}

func translateIPRange(of authz.Address, r *corev3.CidrRange) (authz.Clause, error) {
	prefix, err := parseCIDR(r.GetAddressPrefix(), r.GetPrefixLen())
	return &authz.IP{Of: of, Range: prefix}, err
}

// parseCIDR parses an address range as Envoy does. A missing prefix length is
// 0, which matches every address of the family. A prefix length that exceeds
// the size of the address is reduced to that size.
func parseCIDR(address string, length *wrapperspb.UInt32Value) (netip.Prefix, error) {
	addr, err := netip.ParseAddr(address)
	if err != nil {
		return netip.Prefix{}, fmt.Errorf("address_prefix: %w", err)
	}
	bits := min(int(min(length.GetValue(), 128)), addr.BitLen())
	prefix := netip.PrefixFrom(addr, bits)
	if addr.Zone() != "" || !prefix.IsValid() {
		return netip.Prefix{}, fmt.Errorf("address_prefix %q: must be an IP address without a zone", address)
	}
	return prefix.Masked(), nil
}

func translateSourcedMetadata(m *rbacv3.SourcedMetadata) (authz.Clause, error) {
	from := authz.DynamicMetadata
	switch m.GetMetadataSource() {
	case rbacv3.MetadataSource_DYNAMIC:
	case rbacv3.MetadataSource_ROUTE:
		from = authz.RouteMetadata
	default:
		return nil, wrapFieldError("metadata_source", fmt.Errorf("unknown value %d", m.GetMetadataSource()))
	}
	c, err := translateMetadataMatcher(m.GetMetadataMatcher(), from)
	return c, wrapFieldError("metadata_matcher", err)
}

func translateMetadataMatcher(m *matcherv3.MetadataMatcher, from authz.MetadataSource) (authz.Clause, error) {
	c := &authz.MetadataIs{From: from, Filter: m.GetFilter(), Invert: m.GetInvert()}
	for i, segment := range m.GetPath() {
		key, ok := segment.GetSegment().(*matcherv3.MetadataMatcher_PathSegment_Key)
		if !ok {
			return nil, wrapFieldError(fmt.Sprintf("path[%d]", i),
				errors.New("each metadata path segment must have a key"))
		}
		c.Path = append(c.Path, key.Key)
	}
	var err error
	c.Value, err = translateValueMatcher(m.GetValue())
	return c, wrapFieldError("value", err)
}

func translateValueMatcher(m *matcherv3.ValueMatcher) (authz.ValueTest, error) {
	switch match := m.GetMatchPattern().(type) {
	case *matcherv3.ValueMatcher_NullMatch_:
		return authz.ValueNull{}, nil
	case *matcherv3.ValueMatcher_BoolMatch:
		return authz.ValueBool(match.BoolMatch), nil
	case *matcherv3.ValueMatcher_PresentMatch:
		return authz.ValuePresent(match.PresentMatch), nil
	case *matcherv3.ValueMatcher_StringMatch:
		pattern, err := translateStringMatcher(match.StringMatch)
		return &authz.ValueString{Pattern: pattern}, wrapFieldError("string_match", err)
	case *matcherv3.ValueMatcher_DoubleMatch:
		switch number := match.DoubleMatch.GetMatchPattern().(type) {
		case *matcherv3.DoubleMatcher_Exact:
			return authz.ValueNumberExact(number.Exact), nil
		case *matcherv3.DoubleMatcher_Range:
			return &authz.ValueNumber{From: number.Range.GetStart(), To: number.Range.GetEnd()}, nil
		}
		return nil, wrapFieldError("double_match", errors.New("match_pattern: missing or unsupported type"))
	case *matcherv3.ValueMatcher_ListMatch:
		element, err := translateValueMatcher(match.ListMatch.GetOneOf())
		return &authz.ValueListHas{Element: element}, wrapFieldError("list_match.one_of", err)
	case *matcherv3.ValueMatcher_OrMatch:
		var tests authz.ValueAnyOf
		for i, one := range match.OrMatch.GetValueMatchers() {
			test, err := translateValueMatcher(one)
			if err != nil {
				return nil, wrapFieldError(fmt.Sprintf("or_match.value_matchers[%d]", i), err)
			}
			tests = append(tests, test)
		}
		return tests, nil
	}
	return nil, errors.New("match_pattern: missing or unsupported type")
}
