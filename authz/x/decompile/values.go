package decompile

import (
	"net/netip"
	"strconv"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	uritemplatev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/path/match/uri_template/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// An attributeValues lists the AuthorizationPolicy values from which istiod
// could have generated one RBAC matcher. It maps an attribute name, such as
// source.principal, to the value as written in a policy. There are several
// entries if istiod generates the same matcher for different attributes.
type attributeValues map[string]string

// These constants are attribute names and other fixed strings that are needed
// to recover policies from istiod's RBAC output. The names "hosts", "methods"
// and "paths" are fields of an operation and cannot be used as keys of a "when"
// condition.
const (
	hostsFieldKey           = "hosts"
	methodsFieldKey         = "methods"
	pathsFieldKey           = "paths"
	portConditionKey        = "destination.port"
	jwtFilter               = "envoy.filters.http.jwt_authn"
	claimConditionKeyPrefix = "request.auth.claims"
)

// stringMatcherPattern returns m in the pattern notation of policies. It
// returns false if policies cannot express m.
func stringMatcherPattern(m *matcherv3.StringMatcher) (string, bool) {
	switch p := m.GetMatchPattern().(type) {
	case *matcherv3.StringMatcher_Exact:
		return p.Exact, p.Exact != "" && !strings.HasPrefix(p.Exact, "*") && !strings.HasSuffix(p.Exact, "*")
	case *matcherv3.StringMatcher_Prefix:
		return p.Prefix + "*", p.Prefix != ""
	case *matcherv3.StringMatcher_Suffix:
		return "*" + p.Suffix, p.Suffix != ""
	case *matcherv3.StringMatcher_SafeRegex:
		return "*", p.SafeRegex.GetRegex() == ".+"
	}
	return "", false
}

func headerMatcherPattern(h *routev3.HeaderMatcher) (string, bool) {
	if h.GetPresentMatch() && !h.GetInvertMatch() {
		return "*", true
	}
	return stringMatcherPattern(h.GetStringMatch())
}

func formatCIDR(c *corev3.CidrRange) (string, bool) {
	a, err := netip.ParseAddr(c.GetAddressPrefix())
	if err != nil {
		return "", false
	}
	if bits := int(c.GetPrefixLen().GetValue()); bits != a.BitLen() {
		return a.String() + "/" + strconv.Itoa(bits), true
	}
	return a.String(), true
}

func singleEntry(key, value string, ok bool) attributeValues {
	if !ok {
		return nil
	}
	return attributeValues{key: value}
}

func policyValuesFromPermission(p *rbacv3.Permission) attributeValues {
	switch r := p.GetRule().(type) {
	case *rbacv3.Permission_Header:
		value, ok := headerMatcherPattern(r.Header)
		switch r.Header.GetName() {
		case ":authority":
			return singleEntry(hostsFieldKey, value, ok)
		case ":method":
			return singleEntry(methodsFieldKey, value, ok)
		}
	case *rbacv3.Permission_UrlPath:
		value, ok := stringMatcherPattern(r.UrlPath.GetPath())
		return singleEntry(pathsFieldKey, value, ok)
	case *rbacv3.Permission_UriTemplate:
		var t uritemplatev3.UriTemplateMatchConfig
		if err := r.UriTemplate.GetTypedConfig().UnmarshalTo(&t); err != nil {
			return nil
		}
		parts := strings.Split(t.GetPathTemplate(), "/")
		for i, part := range parts {
			if part == "*" || part == "**" {
				parts[i] = "{" + part + "}"
			}
		}
		return attributeValues{pathsFieldKey: strings.Join(parts, "/")}
	case *rbacv3.Permission_DestinationPort:
		return attributeValues{portConditionKey: strconv.Itoa(int(r.DestinationPort))}
	case *rbacv3.Permission_DestinationIp:
		value, ok := formatCIDR(r.DestinationIp)
		return singleEntry("destination.ip", value, ok)
	case *rbacv3.Permission_RequestedServerName:
		value, ok := stringMatcherPattern(r.RequestedServerName)
		return singleEntry("connection.sni", value, ok)
	case *rbacv3.Permission_Metadata:
		if path := metadataPath(r.Metadata); len(path) == 1 && !r.Metadata.GetInvert() {
			value, ok := metadataValuePattern(r.Metadata.GetValue())
			return singleEntry("experimental."+r.Metadata.GetFilter()+"["+path[0]+"]", value, ok)
		}
	}
	return nil
}

// metadataValuePattern converts an Envoy matcher for one metadata value to the
// string that an AuthorizationPolicy would use for it. It does not handle an
// or_match of several values, which parsePermission splits first.
func metadataValuePattern(v *matcherv3.ValueMatcher) (string, bool) {
	if l := v.GetListMatch(); l != nil {
		value, ok := stringMatcherPattern(l.GetOneOf().GetStringMatch())
		return "[" + value + "]", ok
	}
	return stringMatcherPattern(v.GetStringMatch())
}

func metadataPath(m *matcherv3.MetadataMatcher) []string {
	var out []string
	for _, s := range m.GetPath() {
		out = append(out, s.GetKey())
	}
	return out
}

var (
	namespacePattern       = lazyregexp.New(`^\.\*/ns/(.*)/\.\*$`)
	serviceAccountPattern  = lazyregexp.New(`^spiffe://\.\+/ns/([^/]*)/\(\.\+/\|\)sa/([^/]*)\(/\.\+\)\?$`)
	trustDomainPattern     = lazyregexp.New(`^spiffe://(.*)/\.\*$`)
	principalSuffixPattern = lazyregexp.New(`^spiffe://\.\*(.*)$`)
	escapedCharPattern     = lazyregexp.New(`\\(.)`)
)

func policyValuesFromPrincipal(p *rbacv3.Principal) attributeValues {
	switch id := p.GetIdentifier().(type) {
	case *rbacv3.Principal_FilterState:
		if id.FilterState.GetKey() == authz.PeerPrincipal {
			return identityValues(id.FilterState.GetStringMatch())
		}
	case *rbacv3.Principal_DirectRemoteIp:
		value, ok := formatCIDR(id.DirectRemoteIp)
		return singleEntry("source.ip", value, ok)
	case *rbacv3.Principal_RemoteIp:
		value, ok := formatCIDR(id.RemoteIp)
		return singleEntry("remote.ip", value, ok)
	case *rbacv3.Principal_Header:
		value, ok := headerMatcherPattern(id.Header)
		return singleEntry("request.headers["+id.Header.GetName()+"]", value, ok)
	case *rbacv3.Principal_AndIds:
		return requestPrincipalValues(id.AndIds.GetIds())
	}
	return nil
}

// identityValues converts an Envoy string matcher for a client identity back to
// the AuthorizationPolicy value that produced it. The value may be a principal,
// a namespace, a service account or a trust domain.
//
// Only some istiod versions escape names in regular expressions, so the
// function simply removes any escaping. The recovered policy is later
// recompiled to confirm that it is correct.
func identityValues(m *matcherv3.StringMatcher) attributeValues {
	plain := func(s string) string {
		return escapedCharPattern().ReplaceAllString(strings.ReplaceAll(s, ".*", "*"), "$1")
	}
	expr := m.GetSafeRegex().GetRegex()
	switch p := m.GetMatchPattern().(type) {
	case *matcherv3.StringMatcher_Exact:
		value, ok := strings.CutPrefix(p.Exact, istioname.Scheme)
		return singleEntry("source.principal", value, ok)
	case *matcherv3.StringMatcher_Prefix:
		value, ok := strings.CutPrefix(p.Prefix, istioname.Scheme)
		out := singleEntry("source.principal", value+"*", ok && value != "")
		domain, end := strings.CutSuffix(value, "/")
		switch {
		case ok && value == "":
			return attributeValues{"source.trustDomain": "*"}
		case ok && end && !strings.Contains(domain, "/"):
			out["source.trustDomain"] = domain
		}
		return out
	case *matcherv3.StringMatcher_SafeRegex:
		if expr == ".+" {
			return attributeValues{"source.principal": "*"}
		}
		if f := serviceAccountPattern().FindStringSubmatch(expr); f != nil {
			return attributeValues{"source.serviceAccount": plain(f[1]) + "/" + plain(f[2])}
		}
		if f := namespacePattern().FindStringSubmatch(expr); f != nil {
			return attributeValues{"source.namespace": plain(f[1])}
		}
		out := attributeValues{}
		if f := trustDomainPattern().FindStringSubmatch(expr); f != nil {
			out["source.trustDomain"] = escapedCharPattern().ReplaceAllString(strings.ReplaceAll(f[1], "[^/]*", "*"),
				"$1")
		}
		if f := principalSuffixPattern().FindStringSubmatch(expr); f != nil {
			out["source.principal"] = "*" + plain(f[1])
		}
		return out
	}
	return nil
}

// requestPrincipalValues decodes a request principal from its issuer and
// subject matchers.
func requestPrincipalValues(ids []*rbacv3.Principal) attributeValues {
	if len(ids) != 2 {
		return nil
	}
	claim := func(p *rbacv3.Principal, name string) (*matcherv3.StringMatcher, bool) {
		path := metadataPath(p.GetMetadata())
		return p.GetMetadata().GetValue().GetStringMatch(),
			len(path) == 2 && path[1] == name && p.GetMetadata().GetFilter() == jwtFilter
	}
	issMatcher, okIss := claim(ids[0], "iss")
	subMatcher, okSub := claim(ids[1], "sub")
	iss, plainIss := stringMatcherPattern(issMatcher)
	sub, plainSub := stringMatcherPattern(subMatcher)
	if !okIss || !okSub || !plainIss || !plainSub {
		return nil
	}
	const key = "request.auth.principal"
	switch {
	case iss == "*" && sub == "*":
		return attributeValues{key: "*"}
	case iss == "*" && strings.HasPrefix(sub, "*"):
		return attributeValues{key: sub}
	case sub == "*" && strings.HasSuffix(iss, "*"):
		return attributeValues{key: iss}
	}
	return attributeValues{key: iss + "/" + sub}
}

// policyValuesFromClaimMatcher decodes a condition on a JWT claim, for which
// istiod puts all values in one matcher. It returns an empty key if m is not
// such a condition.
func policyValuesFromClaimMatcher(m *matcherv3.MetadataMatcher) (key string, list []string) {
	path := metadataPath(m)
	if m.GetFilter() != jwtFilter || m.GetInvert() || len(path) < 2 {
		return "", nil
	}
	both := m.GetValue().GetOrMatch().GetValueMatchers() // matches a list element or a string
	if len(both) != 2 {
		return "", nil
	}
	all := []*matcherv3.ValueMatcher{both[1]}
	if many := both[1].GetOrMatch(); many != nil {
		all = many.GetValueMatchers()
	}
	for _, v := range all {
		value, ok := stringMatcherPattern(v.GetStringMatch())
		if !ok {
			return "", nil
		}
		list = append(list, value)
	}
	names := path[1:]
	switch {
	case len(names) == 1 && names[0] == "aud":
		return "request.auth.audiences", list
	case len(names) == 1 && names[0] == "azp":
		return "request.auth.presenter", list
	default:
		return claimConditionKeyPrefix + "[" + strings.Join(names, "][") + "]", list
	}
}
