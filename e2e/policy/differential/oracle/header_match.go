package oracle

import (
	"slices"
	"strconv"
	"strings"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"
)

// InlineHeaders lists the headers that Envoy 1.40 keeps on one line, appending
// each repeated line to the first after a comma. The lines of all other headers
// stay separate. Headers that Envoy's connection manager removes from a request
// are not listed.
var InlineHeaders = []string{
	"accept", "accept-encoding", "access-control-request-headers", "access-control-request-method",
	"access-control-request-private-network", "authentication", "authorization", "cache-control", "content-encoding",
	"content-type", "expect", "grpc-accept-encoding", "grpc-timeout", "if-match", "if-modified-since", "if-none-match",
	"if-range", "if-unmodified-since", "origin", "pragma", "referer", "user-agent", "via", "x-client-trace-id",
	"x-envoy-attempt-count", "x-envoy-decorator-operation", "x-envoy-downstream-service-cluster",
	"x-envoy-downstream-service-node", "x-envoy-external-address", "x-envoy-is-timeout-retry", "x-envoy-original-host",
	"x-envoy-original-path", "x-forwarded-for", "x-forwarded-host", "x-forwarded-port",
	"x-forwarded-proto", "x-request-id", "cdn-loop", "proxy-status",
}

// headerValues returns the values of the named header or pseudo-header, one for
// each line received.
func (e *evaluator) headerValues(name string) []string {
	if !e.HTTP {
		return nil
	}
	one := func(v string) []string {
		if v == "" {
			return nil
		}
		return []string{v}
	}
	switch name {
	case ":method":
		return one(e.Method)
	case ":scheme":
		return one(e.Scheme)
	case ":path":
		return one(e.Path)
	case ":authority", "host":
		return []string{e.Authority} // Host is required, and may be empty
	}
	var all []string
	for i := 0; ; i++ {
		v, ok := e.Headers.Header(name, i)
		if !ok {
			return all
		}
		all = append(all, v)
	}
}

func (e *evaluator) matchHeader(m *routev3.HeaderMatcher, certain bool) bool {
	name := strings.ToLower(m.GetName())
	values := e.headerValues(name)
	if len(values) == 0 && m.GetTreatMissingHeaderAsEmpty() {
		values = []string{""}
	}
	switch match := m.GetHeaderMatchSpecifier().(type) {
	case nil:
		return (len(values) > 0) != m.GetInvertMatch()
	case *routev3.HeaderMatcher_PresentMatch:
		return (len(values) > 0) == match.PresentMatch != m.GetInvertMatch()
	}
	if len(values) == 0 {
		return false
	}
	invert := m.GetInvertMatch()
	// The matcher only has to possibly match.
	if certain == invert && e.enabledDeviations&DeviationHostCaseInsensitive != 0 &&
		(name == ":authority" || name == "host") {
		m = caseInsensitiveMatcher(m)
	}
	test := func(v string) bool { return matchHeaderValue(m, v) != invert }
	if e.enabledDeviations&DeviationRepeatedHeader == 0 || len(values) == 1 {
		if slices.Contains(InlineHeaders, name) {
			values = []string{joinHeaderValues(name, values)}
		}
		// Inversion applies to the combined result of all lines.
		return slices.ContainsFunc(values, func(v string) bool { return matchHeaderValue(m, v) }) != invert
	}
	joined := test(joinHeaderValues(name, values))
	if certain {
		fails := func(v string) bool { return !test(v) }
		return !slices.ContainsFunc(values, fails) && (joined || !slices.Contains(InlineHeaders, name))
	}
	return slices.ContainsFunc(values, test) || joined
}

// joinHeaderValues joins the values of a repeated header with commas, as Envoy
// does. For the headers that Envoy coalesces into one line, which are listed in
// InlineHeaders, empty values are dropped first.
func joinHeaderValues(name string, values []string) string {
	if slices.Contains(InlineHeaders, name) {
		values = slices.DeleteFunc(slices.Clone(values), func(v string) bool { return v == "" })
	}
	return strings.Join(values, ",")
}

func matchHeaderValue(m *routev3.HeaderMatcher, v string) bool {
	switch match := m.GetHeaderMatchSpecifier().(type) {
	case *routev3.HeaderMatcher_ExactMatch:
		return match.ExactMatch == "" || v == match.ExactMatch
	case *routev3.HeaderMatcher_PrefixMatch:
		return strings.HasPrefix(v, match.PrefixMatch)
	case *routev3.HeaderMatcher_SuffixMatch:
		return strings.HasSuffix(v, match.SuffixMatch)
	case *routev3.HeaderMatcher_ContainsMatch:
		return strings.Contains(v, match.ContainsMatch)
	case *routev3.HeaderMatcher_SafeRegexMatch:
		return matchRegex(match.SafeRegexMatch, v)
	case *routev3.HeaderMatcher_StringMatch:
		return matchString(match.StringMatch, v)
	case *routev3.HeaderMatcher_RangeMatch:
		n, err := strconv.ParseInt(strings.Trim(v, " \t\n\v\f\r"), 10, 64)
		return err == nil && match.RangeMatch.GetStart() <= n && n < match.RangeMatch.GetEnd()
	}
	panic("the oracle does not support this header matcher")
}

// caseInsensitiveMatcher returns a copy of the host matcher m that ignores
// case.
func caseInsensitiveMatcher(m *routev3.HeaderMatcher) *routev3.HeaderMatcher {
	m = proto.Clone(m).(*routev3.HeaderMatcher)
	matcher := &matcherv3.StringMatcher{IgnoreCase: true}
	switch match := m.GetHeaderMatchSpecifier().(type) {
	case *routev3.HeaderMatcher_ExactMatch:
		if match.ExactMatch == "" {
			return m // matches any value
		}
		matcher.MatchPattern = &matcherv3.StringMatcher_Exact{Exact: match.ExactMatch}
	case *routev3.HeaderMatcher_PrefixMatch:
		matcher.MatchPattern = &matcherv3.StringMatcher_Prefix{Prefix: match.PrefixMatch}
	case *routev3.HeaderMatcher_SuffixMatch:
		matcher.MatchPattern = &matcherv3.StringMatcher_Suffix{Suffix: match.SuffixMatch}
	case *routev3.HeaderMatcher_ContainsMatch:
		matcher.MatchPattern = &matcherv3.StringMatcher_Contains{Contains: match.ContainsMatch}
	case *routev3.HeaderMatcher_SafeRegexMatch:
		match.SafeRegexMatch.Regex = "(?i)" + match.SafeRegexMatch.GetRegex()
		return m
	case *routev3.HeaderMatcher_StringMatch:
		match.StringMatch.IgnoreCase = true
		if re := match.StringMatch.GetSafeRegex(); re != nil {
			re.Regex = "(?i)" + re.GetRegex()
		}
		return m
	default:
		return m
	}
	m.HeaderMatchSpecifier = &routev3.HeaderMatcher_StringMatch{StringMatch: matcher}
	return m
}

func (e *evaluator) matchURLPath(m *matcherv3.PathMatcher) bool {
	path, ok := e.pathWithoutQuery()
	return ok && matchString(m.GetPath(), path)
}

func (e *evaluator) pathWithoutQuery() (string, bool) {
	if !e.HTTP || e.Path == "" {
		return "", false
	}
	path, _, _ := strings.Cut(e.Path, "?")
	path, _, _ = strings.Cut(path, "#")
	return path, true
}
