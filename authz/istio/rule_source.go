package istio

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// peerPrincipalKey is the filter state key under which a waypoint stores the
// client's SPIFFE identity. Filter state is needed because the certificate is
// presented on the outer connection, while policies are evaluated inside the
// tunnel.
const peerPrincipalKey = "io.istio.peer_principal"

const (
	jwtFilterName = "envoy.filters.http.jwt_authn"
	jwtPayloadKey = "payload"
)

// sourceFields returns the fields of s, the source of a "from" entry, in the
// order in which istiod generates them.
func (t *ruleTranslator) sourceFields(path string, s *securityv1beta1.Source) []ruleField[*rbacv3.Principal] {
	return []ruleField[*rbacv3.Principal]{
		{
			fieldPath:         path + ".principals",
			values:            t.expandAliases(s.GetPrincipals()),
			notValues:         t.expandAliases(s.GetNotPrincipals()),
			buildValueMatcher: t.identityPrincipal,
		},
		{
			fieldPath:        path + ".requestPrincipals",
			values:           s.GetRequestPrincipals(),
			notValues:        s.GetNotRequestPrincipals(),
			httpOnly:         true,
			buildListMatcher: jwtPrincipal,
		},
		{
			fieldPath:         path + ".serviceAccounts",
			values:            s.GetServiceAccounts(),
			notValues:         s.GetNotServiceAccounts(),
			buildValueMatcher: t.serviceAccountPrincipal,
		},
		{
			fieldPath:         path + ".trustDomains",
			values:            expandTrustDomains(s.GetTrustDomains(), t.target.TrustDomains),
			notValues:         expandTrustDomains(s.GetNotTrustDomains(), t.target.TrustDomains),
			buildValueMatcher: t.trustDomainPrincipal,
		},
		{
			fieldPath:         path + ".namespaces",
			values:            s.GetNamespaces(),
			notValues:         s.GetNotNamespaces(),
			buildValueMatcher: t.namespacePrincipal,
		},
		{
			fieldPath:         path + ".remoteIpBlocks",
			values:            s.GetRemoteIpBlocks(),
			notValues:         s.GetNotRemoteIpBlocks(),
			buildValueMatcher: remoteIPPrincipal,
		},
		t.withSourceIPConverter(ruleField[*rbacv3.Principal]{
			fieldPath: path + ".ipBlocks",
			values:    s.GetIpBlocks(),
			notValues: s.GetNotIpBlocks(),
		}),
	}
}

// translatePrincipalCondition translates the "when" condition c, whose
// attribute Envoy tests with an RBAC principal, such as the client's identity
// or a request header. It returns false if istiod does not recognize the
// attribute.
func (t *ruleTranslator) translatePrincipalCondition(
	path string, c *securityv1beta1.Condition,
) (f ruleField[*rbacv3.Principal], ok bool) {
	f = ruleField[*rbacv3.Principal]{fieldPath: path, values: c.GetValues(), notValues: c.GetNotValues()}
	key := c.GetKey()
	switch {
	case key == "source.ip":
		f = t.withSourceIPConverter(f)
	case key == "remote.ip":
		f.buildValueMatcher = remoteIPPrincipal
	case key == "source.namespace":
		f.buildValueMatcher = t.namespacePrincipal
	case key == "source.serviceAccount" && t.target.Version.supportsServiceAccounts():
		f.buildValueMatcher = t.serviceAccountPrincipal
	case key == "source.trustDomain" && t.target.Version.supportsTrustDomains():
		f.buildValueMatcher = t.trustDomainPrincipal
		f.values = expandTrustDomains(f.values, t.target.TrustDomains)
		f.notValues = expandTrustDomains(f.notValues, t.target.TrustDomains)
	case key == "source.principal":
		f.buildValueMatcher = t.identityPrincipal
		f.values = t.expandAliases(f.values)
		f.notValues = t.expandAliases(f.notValues)
	case key == "request.auth.principal":
		f.httpOnly = true
		f.buildListMatcher = jwtPrincipal
	case key == "request.auth.audiences":
		f.buildListMatcher = claimPrincipalBuilder(fixedJWTClaimPath("aud"))
		f.httpOnly = true
	case key == "request.auth.presenter":
		f.buildListMatcher = claimPrincipalBuilder(fixedJWTClaimPath("azp"))
		f.httpOnly = true
	case strings.HasPrefix(key, "request.headers"):
		f.buildValueMatcher = t.newHeaderToPrincipalFunc(strings.TrimPrefix(key, "request.headers"))
		f.httpOnly = true
	case strings.HasPrefix(key, "request.auth.claims"):
		f.buildListMatcher = claimPrincipalBuilder(func() ([]string, error) {
			return parseClaimPath(strings.TrimPrefix(key, "request.auth.claims"))
		})
		f.httpOnly = true
	default:
		return f, false
	}
	return f, true
}

// newHeaderToPrincipalFunc returns a function that builds an Envoy RBAC
// principal matching one value of a request header. bracketed is the header
// name in square brackets, as in request.headers[name].
func (t *ruleTranslator) newHeaderToPrincipalFunc(bracketed string) func(string) (*rbacv3.Principal, error) {
	return func(v string) (*rbacv3.Principal, error) {
		name, err := trimEnclosingSquareBrackets(bracketed)
		if err != nil {
			return nil, err
		}
		m := headerMatcher(name, v)
		switch strings.ToLower(name) {
		case "host", ":authority": // Envoy treats these as the same header
			if t.target.Version.ignoresHostCase() {
				m = withIgnoreCase(m)
			}
		case ":method":
			if t.target.Version.ignoresMethodCase() {
				m = withIgnoreCase(m)
			}
		}
		return &rbacv3.Principal{Identifier: &rbacv3.Principal_Header{Header: m}}, nil
	}
}

// claimPrincipalBuilder returns a function that converts a list of policy
// values to an Envoy RBAC principal. The principal matches requests whose JWT
// claim has one of the values. The claim may be a string or a list of strings.
// The callback path returns the claim's name, with one element per nesting
// level.
func claimPrincipalBuilder(path func() ([]string, error)) func([]string) (*rbacv3.Principal, error) {
	return func(values []string) (*rbacv3.Principal, error) {
		names, err := path()
		if err != nil {
			return nil, err
		}
		return metadataPrincipal(append([]string{jwtPayloadKey}, names...), claimValueMatcher(values)), nil
	}
}

func fixedJWTClaimPath(names ...string) func() ([]string, error) {
	return func() ([]string, error) { return names, nil }
}

// trimEnclosingSquareBrackets returns the name in a string of the form
// "[name]". Inner brackets are part of the name.
func trimEnclosingSquareBrackets(s string) (string, error) {
	if !strings.HasPrefix(s, "[") || !strings.HasSuffix(s, "]") {
		return "", fmt.Errorf("%q must be a name in square brackets", s)
	}
	return strings.TrimPrefix(strings.TrimSuffix(s, "]"), "["), nil
}

// parseClaimPath parses the path of a nested claim, such as "[a][b]". Any
// string that does not have this form is parsed as a single bracketed name.
func parseClaimPath(s string) ([]string, error) {
	var out []string
	for rest := s; rest != ""; {
		end := strings.IndexByte(rest, ']')
		if rest[0] != '[' || end < 0 || strings.Contains(rest[1:end], "[") {
			name, err := trimEnclosingSquareBrackets(s)
			return []string{name}, err
		}
		out = append(out, rest[1:end])
		rest = rest[end+1:]
	}
	return out, nil
}

func peerIdentityPrincipal(m *matcherv3.StringMatcher) (*rbacv3.Principal, error) {
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_FilterState{FilterState: &matcherv3.FilterStateMatcher{
		Key:     peerPrincipalKey,
		Matcher: &matcherv3.FilterStateMatcher_StringMatch{StringMatch: m},
	}}}, nil
}

// policyValueAsRegex prepares the policy value v for insertion into a regular
// expression, in the same way as istiod. If escapesValues is true, it returns v
// with its metacharacters escaped.
//
// Otherwise it returns v unchanged, as older istiod releases do, so "." and "|"
// act as operators (CVE-2026-39350). If v contains such characters, it also
// records a warning that recommends upgrading to one of fixedReleases.
func (t *ruleTranslator) policyValueAsRegex(v string, escapesValues bool, fixedReleases string) string {
	q := regexp.QuoteMeta(v)
	if q == v || escapesValues {
		return q
	}
	note := fmt.Sprintf("istiod %s does not escape %q in the regular expression it generates, "+
		"so the value also matches other identities; avoid characters such as \".\", or upgrade to istiod %s or later",
		t.target.Version, v, fixedReleases)
	if !slices.Contains(t.broadValues, note) {
		t.broadValues = append(t.broadValues, note)
	}
	return v
}

// identityPrincipal returns an Envoy RBAC principal that matches the client
// identity v, such as "cluster.local/ns/shop/sa/web". The scheme spiffe:// is
// prepended to v. A value with a leading wildcard, such as "*/sa/web", becomes
// a regular expression, because a suffix matcher could not check the scheme.
func (t *ruleTranslator) identityPrincipal(v string) (*rbacv3.Principal, error) {
	switch {
	case v == "*":
		return peerIdentityPrincipal(regexMatcher(".+"))
	case strings.HasPrefix(v, "*"):
		return peerIdentityPrincipal(regexMatcher(istioname.Scheme + ".*" +
			t.policyValueAsRegex(v[1:], t.target.Version.escapesIdentitiesInRegex(),
				releasesEscapingNamesInRegex)))
	case strings.HasSuffix(v, "*"):
		return peerIdentityPrincipal(prefixMatcher(istioname.Scheme + v[:len(v)-1]))
	}
	return peerIdentityPrincipal(exactMatcher(istioname.Scheme + v))
}

func (t *ruleTranslator) namespacePrincipal(v string) (*rbacv3.Principal, error) {
	parts := strings.Split(v, "*")
	hasOneOuterWildcard := len(parts) == 2 && slices.Contains(parts, "")
	if t.target.isZtunnel() && !hasOneOuterWildcard {
		// ztunnel takes any other wildcard literally.
		return peerIdentityPrincipal(regexMatcher(".*/ns/" + regexp.QuoteMeta(v) + "/.*"))
	}
	for i := range parts {
		parts[i] = t.policyValueAsRegex(parts[i], t.target.Version.escapesIdentitiesInRegex(),
			releasesEscapingNamesInRegex)
	}
	return peerIdentityPrincipal(regexMatcher(".*/ns/" + strings.Join(parts, ".*") + "/.*"))
}

// serviceAccountPrincipal returns a principal that matches the service account
// v. The value is either "namespace/name", or "name" for an account in the
// policy's own namespace.
func (t *ruleTranslator) serviceAccountPrincipal(v string) (*rbacv3.Principal, error) {
	if !t.target.Version.supportsServiceAccounts() {
		return nil, unsupportedFieldErrorf("not supported by istiod %s; requires 1.25 or later", t.target.Version)
	}
	ns, sa, ok := strings.Cut(v, "/")
	if !ok {
		ns = t.policyNamespace
		sa = v
	}
	ns = t.policyValueAsRegex(ns, t.target.Version.escapesServiceAccounts(), releasesEscapingServiceAccounts)
	sa = t.policyValueAsRegex(sa, t.target.Version.escapesServiceAccounts(), releasesEscapingServiceAccounts)
	return peerIdentityPrincipal(regexMatcher("spiffe://.+/ns/" + ns + "/(.+/|)sa/" + sa + "(/.+)?"))
}

func (t *ruleTranslator) trustDomainPrincipal(v string) (*rbacv3.Principal, error) {
	if !t.target.Version.supportsTrustDomains() {
		return nil, unsupportedFieldErrorf("not supported by istiod %s; requires 1.30.2 or later", t.target.Version)
	}
	if v == "*" {
		return peerIdentityPrincipal(prefixMatcher(istioname.Scheme))
	}
	before, after, ok := strings.Cut(v, "*")
	if !ok {
		return peerIdentityPrincipal(prefixMatcher(istioname.Scheme + v + "/"))
	}
	return peerIdentityPrincipal(regexMatcher(istioname.Scheme + regexp.QuoteMeta(before) + "[^/]*" +
		regexp.QuoteMeta(after) + "/.*"))
}

func remoteIPPrincipal(v string) (*rbacv3.Principal, error) {
	c, err := parseCIDR(v)
	if err != nil {
		return nil, err
	}
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_RemoteIp{RemoteIp: c}}, nil
}

// jwtPrincipal returns a principal that matches a JWT against any of values,
// which have the form "issuer/subject". A value is split at its last slash,
// because the issuer may be a URL.
func jwtPrincipal(values []string) (*rbacv3.Principal, error) {
	anything := regexMatcher(".+")
	var out []*rbacv3.Principal
	for _, v := range values {
		issuer, subject := v, ""
		i := strings.LastIndexByte(v, '/')
		if i >= 0 {
			issuer = v[:i]
			subject = v[i+1:]
		}
		iss, sub := exactMatcher(issuer), exactMatcher(subject)
		switch {
		case v == "*":
			iss = anything
			sub = anything
		case strings.HasPrefix(v, "*") && i < 0:
			iss = anything
			sub = suffixMatcher(v[1:])
		case issuer == "*":
			iss = anything
		case strings.HasPrefix(v, "*"):
			iss = suffixMatcher(issuer[1:])
		case strings.HasSuffix(v, "*") && i < 0:
			iss = prefixMatcher(strings.TrimSuffix(v, "*"))
			sub = anything
		case subject == "*":
			sub = anything
		case strings.HasSuffix(v, "*"):
			sub = prefixMatcher(strings.TrimSuffix(subject, "*"))
		}
		out = append(out, &rbacv3.Principal{
			Identifier: &rbacv3.Principal_AndIds{AndIds: &rbacv3.Principal_Set{Ids: []*rbacv3.Principal{
				metadataPrincipal([]string{jwtPayloadKey, "iss"}, stringValueMatcher(iss)),
				metadataPrincipal([]string{jwtPayloadKey, "sub"}, stringValueMatcher(sub)),
			}}},
		})
	}
	if len(out) == 1 {
		return out[0], nil
	}
	return orPrincipals(out), nil
}

// claimValueMatcher returns a matcher for a claim that is one of values, or a
// list that contains one of them.
func claimValueMatcher(values []string) *matcherv3.ValueMatcher {
	var list []*matcherv3.ValueMatcher
	for _, v := range values {
		list = append(list, wildcardValueMatcher(v))
	}
	one := orValueMatcher(list)
	return orValueMatcher([]*matcherv3.ValueMatcher{listElementMatcher(one), one})
}

func metadataPrincipal(path []string, v *matcherv3.ValueMatcher) *rbacv3.Principal {
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_Metadata{Metadata: metadataMatcher(jwtFilterName, path, v)}}
}
