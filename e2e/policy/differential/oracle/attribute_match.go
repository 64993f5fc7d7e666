package oracle

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"

	xdscorev3 "github.com/cncf/xds/go/xds/core/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	uritemplatev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/path/match/uri_template/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

func matchString(m *matcherv3.StringMatcher, v string) bool {
	lower := func(s string) string {
		if m.GetIgnoreCase() {
			return asciiLower(s)
		}
		return s
	}
	switch match := m.GetMatchPattern().(type) {
	case *matcherv3.StringMatcher_Exact:
		return lower(v) == lower(match.Exact)
	case *matcherv3.StringMatcher_Prefix:
		return strings.HasPrefix(lower(v), lower(match.Prefix))
	case *matcherv3.StringMatcher_Suffix:
		return strings.HasSuffix(lower(v), lower(match.Suffix))
	case *matcherv3.StringMatcher_Contains:
		return strings.Contains(lower(v), lower(match.Contains))
	case *matcherv3.StringMatcher_SafeRegex:
		return matchRegex(match.SafeRegex, v)
	}
	panic("the oracle does not support this string matcher")
}

func asciiLower(s string) string {
	b := []byte(s)
	for i, c := range b {
		if 'A' <= c && c <= 'Z' {
			b[i] = c | 0x20
		}
	}
	return string(b)
}

var regexCache sync.Map // maps string to *regexp.Regexp

// matchRegex reports whether the regular expression m matches the whole string
// v, as it would in Envoy.
//
// Envoy's RE2 runs in Latin-1 mode and treats each byte as one character. To
// imitate that with Go's regexp, each byte is converted to a rune up to U+00FF.
// In that mode, RE2 ignores case only for ASCII. For a (?i) expression,
// non-ASCII bytes are therefore converted to private-use runes, which have no
// case.
func matchRegex(m *matcherv3.RegexMatcher, v string) bool {
	runeOffset := rune(0)
	expr, fold := strings.CutPrefix(m.GetRegex(), "(?i)")
	if fold {
		runeOffset = privateUseRuneBase
		expr = "(?i)" + nonASCIIToCaselessReplacer.Replace(expr)
	}
	re, ok := regexCache.Load(m.GetRegex())
	if !ok {
		re, _ = regexCache.LoadOrStore(m.GetRegex(), regexp.MustCompile(`\A(?:`+decodeLatin1(expr, runeOffset)+`)\z`))
	}
	return re.(*regexp.Regexp).MatchString(decodeLatin1(v, runeOffset))
}

const privateUseRuneBase = 0xe000

// nonASCIIToCaselessReplacer rewrites the non-ASCII escapes in generated
// regular expressions, such as \x{e9}, to Unicode private-use characters. Those
// have no upper or lower case, so Go's (?i) then folds only ASCII, as Envoy's
// RE2 does.
var nonASCIIToCaselessReplacer = strings.NewReplacer(`\x{e9}`, `\x{e0e9}`, `\pL`,
	`[a-zA-Z\x{e0aa}\x{e0b5}\x{e0ba}\x{e0c0}-\x{e0d6}\x{e0d8}-\x{e0f6}\x{e0f8}-\x{e0ff}]`)

// decodeLatin1 returns a UTF-8 string with one rune for each byte of s. An
// ASCII byte keeps its value. A byte b of 0x80 or more becomes the rune
// b+runeOffset, so an offset of 0 gives plain Latin-1 decoding.
func decodeLatin1(s string, runeOffset rune) string {
	all := make([]rune, len(s))
	for i := range len(s) {
		all[i] = rune(s[i])
		if s[i] >= 0x80 {
			all[i] += runeOffset
		}
	}
	return string(all)
}

// cidrRange abstracts over the CidrRange messages of the Envoy and xDS protobuf
// packages.
type cidrRange interface {
	GetAddressPrefix() string
	GetPrefixLen() *wrapperspb.UInt32Value
}

func (e *evaluator) matchCIDR(addr netip.Addr, m cidrRange, certain bool) bool {
	if !addr.IsValid() {
		return e.matchUnknownAddr(certain)
	}
	prefix := netip.MustParseAddr(m.GetAddressPrefix())
	bits := min(int(m.GetPrefixLen().GetValue()), prefix.BitLen())
	rng := netip.PrefixFrom(prefix, bits).Masked()
	return rng.Contains(addr) ||
		(e.enabledDeviations&DeviationIPv4MappedAddress != 0 && !certain && rng.Contains(addr.Unmap()))
}

// matchUnknownAddr returns the result of an IP address or port condition when
// the request's address is unknown. In Envoy, the result is always false.
//
// With DeviationUnknownAddress enabled, the function models package authz,
// which fails closed. certain is true if the condition must be true for every
// possible address, as in an ALLOW rule; the result is then false. If one
// possible address is enough, as in a DENY rule, the result is true.
func (e *evaluator) matchUnknownAddr(certain bool) bool {
	return e.enabledDeviations&DeviationUnknownAddress != 0 && !certain
}

func (e *evaluator) matchPortRange(from, to int32, certain bool) bool {
	if !e.Destination.IsValid() {
		return e.matchUnknownAddr(certain)
	}
	port := int32(e.Destination.Port())
	return from <= port && port < to
}

func (e *evaluator) matchAuthenticated(m *rbacv3.Principal_Authenticated) bool {
	if e.Peer == nil {
		// The connection has no TLS, or TLS without a client certificate. In
		// the second case, Envoy sees a peer without names.
		return e.Scheme == "https" && e.enabledDeviations&DeviationNoCertificate == 0 &&
			(m.GetPrincipalName() == nil || matchString(m.GetPrincipalName(), ""))
	}
	if m.GetPrincipalName() == nil {
		return true
	}
	names := slices.Concat(e.Peer.URISANs, e.Peer.DNSSANs, []string{e.Peer.Subject})
	return slices.ContainsFunc(names, func(name string) bool { return matchString(m.GetPrincipalName(), name) })
}

func (e *evaluator) matchFilterState(m *matcherv3.FilterStateMatcher, certain bool) bool {
	v, ok := e.FilterState.FilterState(m.GetKey())
	if m.GetKey() == istioname.PeerDirectRemoteIP {
		v = e.DirectRemoteIP.String()
		ok = e.DirectRemoteIP.IsValid()
	}
	if !ok {
		return false
	}
	if m.GetStringMatch() != nil {
		return matchString(m.GetStringMatch(), v)
	}
	addr, err := netip.ParseAddr(v)
	if err != nil { // the value is not an address
		return e.matchUnknownAddr(certain)
	}
	invert := m.GetAddressMatch().GetInvertMatch()
	in := slices.ContainsFunc(m.GetAddressMatch().GetRanges(), func(r *xdscorev3.CidrRange) bool {
		return e.matchCIDR(addr, r, certain != invert)
	})
	return in != invert
}

func (e *evaluator) matchMetadata(m *matcherv3.MetadataMatcher, from authz.MetadataSource) bool {
	if from == authz.RouteMetadata && !e.HTTP {
		return false // no route, so false even if inverted
	}
	var v *structpb.Value
	if e.Metadata != nil {
		fields := e.Metadata.Metadata(from, m.GetFilter()).GetFields()
		for _, segment := range m.GetPath() {
			v = fields[segment.GetKey()]
			fields = v.GetStructValue().GetFields()
		}
	}
	return matchValue(m.GetValue(), v) != m.GetInvert()
}

func matchValue(m *matcherv3.ValueMatcher, v *structpb.Value) bool {
	switch match := m.GetMatchPattern().(type) {
	case *matcherv3.ValueMatcher_NullMatch_:
		_, ok := v.GetKind().(*structpb.Value_NullValue)
		return ok
	case *matcherv3.ValueMatcher_BoolMatch:
		b, ok := v.GetKind().(*structpb.Value_BoolValue)
		return ok && b.BoolValue == match.BoolMatch
	case *matcherv3.ValueMatcher_StringMatch:
		s, ok := v.GetKind().(*structpb.Value_StringValue)
		return ok && matchString(match.StringMatch, s.StringValue)
	case *matcherv3.ValueMatcher_DoubleMatch:
		n, ok := v.GetKind().(*structpb.Value_NumberValue)
		if !ok {
			return false
		}
		if r := match.DoubleMatch.GetRange(); r != nil {
			return r.GetStart() <= n.NumberValue && n.NumberValue < r.GetEnd()
		}
		return n.NumberValue == match.DoubleMatch.GetExact()
	case *matcherv3.ValueMatcher_PresentMatch:
		return match.PresentMatch && v.GetKind() != nil
	case *matcherv3.ValueMatcher_ListMatch:
		return slices.ContainsFunc(v.GetListValue().GetValues(), func(one *structpb.Value) bool {
			return matchValue(match.ListMatch.GetOneOf(), one)
		})
	case *matcherv3.ValueMatcher_OrMatch:
		return slices.ContainsFunc(match.OrMatch.GetValueMatchers(), func(one *matcherv3.ValueMatcher) bool {
			return matchValue(one, v)
		})
	}
	panic("the oracle does not support this value matcher")
}

// matchTemplate reports whether the request's path matches the URI template in
// m. It converts the template to a regular expression, which makes it
// independent of the implementation of authz.Template.
func (e *evaluator) matchTemplate(m *corev3.TypedExtensionConfig) bool {
	var config uritemplatev3.UriTemplateMatchConfig
	if err := m.GetTypedConfig().UnmarshalTo(&config); err != nil {
		panic(err)
	}
	path, ok := e.pathWithoutQuery()
	return ok && templateRegex(config.GetPathTemplate()).MatchString(path)
}

var templateVariableRegexp = regexp.MustCompile(`\{[a-zA-Z][a-zA-Z0-9_]*(=([^}]*))?\}`)

// templateRegex returns the regular expression that is equivalent to the path
// template text.
func templateRegex(text string) *regexp.Regexp {
	if re, ok := regexCache.Load("template " + text); ok {
		return re.(*regexp.Regexp)
	}
	plain := templateVariableRegexp.ReplaceAllStringFunc(text, func(v string) string {
		if form := templateVariableRegexp.FindStringSubmatch(v)[2]; form != "" {
			return form
		}
		return "*"
	})
	const char = `[a-zA-Z0-9\-._~%!$&'()*+,;:@=]`
	quoted := regexp.QuoteMeta(plain)
	quoted = strings.ReplaceAll(quoted, `\*\*`, `(?:`+char+`|/)*`)
	quoted = strings.ReplaceAll(quoted, `\*`, char+`+`)
	re := regexp.MustCompile(`\A` + quoted + `\z`)
	regexCache.Store("template "+text, re)
	return re
}
