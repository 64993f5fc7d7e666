package rbac

import (
	"errors"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/peeraddress"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

func translatePrincipal(p *rbacv3.Principal, l rbacFilterKind) (authz.Clause, error) {
	switch id := peeraddress.Unguarded(p).GetIdentifier().(type) {
	case *rbacv3.Principal_AndIds:
		parts, err := translateClauseList("and_ids.ids", id.AndIds.GetIds(), l, translatePrincipal)
		return authz.And(parts), err
	case *rbacv3.Principal_OrIds:
		parts, err := translateClauseList("or_ids.ids", id.OrIds.GetIds(), l, translatePrincipal)
		return authz.Or(parts), err
	case *rbacv3.Principal_NotId:
		inner, err := translatePrincipal(id.NotId, l)
		if outside, ok := inner.(*authz.Not); ok && err == nil && peeraddress.Matcher(id.NotId) != nil {
			// In a DENY, istiod expresses "in these ranges" as "not outside
			// these ranges".
			return outside.Clause, nil
		}
		return &authz.Not{Clause: inner}, wrapFieldError("not_id", err)
	case *rbacv3.Principal_Any:
		return translateMatchAny(id.Any)
	case *rbacv3.Principal_Authenticated_:
		c, err := translateAuthenticated(id.Authenticated)
		return c, wrapFieldError("authenticated", err)
	case *rbacv3.Principal_SourceIp:
		c, err := translateIPRange(authz.SourceIP, id.SourceIp)
		return c, wrapFieldError("source_ip", err)
	case *rbacv3.Principal_DirectRemoteIp:
		c, err := translateIPRange(authz.DirectRemoteIP, id.DirectRemoteIp)
		return c, wrapFieldError("direct_remote_ip", err)
	case *rbacv3.Principal_RemoteIp:
		c, err := translateIPRange(authz.RemoteIP, id.RemoteIp)
		return c, wrapFieldError("remote_ip", err)
	case *rbacv3.Principal_Header:
		return translateHTTPOnlyMatcher("header", l, id.Header, translateHeaderMatcher)
	case *rbacv3.Principal_UrlPath:
		c, err := translatePathMatcher(id.UrlPath)
		return c, wrapFieldError("url_path", err)
	case *rbacv3.Principal_Metadata:
		c, err := translateMetadataMatcher(id.Metadata, authz.DynamicMetadata)
		return c, wrapFieldError("metadata", err)
	case *rbacv3.Principal_SourcedMetadata:
		c, err := translateSourcedMetadata(id.SourcedMetadata)
		return c, wrapFieldError("sourced_metadata", err)
	case *rbacv3.Principal_FilterState:
		c, err := translateFilterState(id.FilterState)
		return c, wrapFieldError("filter_state", err)
	case *rbacv3.Principal_Custom:
		c, err := translateCustomPrincipal(id.Custom.GetTypedConfig())
		return c, wrapFieldError("custom", err)
	}
	return nil, errors.New("identifier: missing or unsupported type")
}

func translateAuthenticated(a *rbacv3.Principal_Authenticated) (authz.Clause, error) {
	if a.GetPrincipalName() == nil {
		return &authz.Authenticated{}, nil
	}
	pattern, err := translateStringMatcher(a.GetPrincipalName())
	return &authz.Authenticated{Pattern: &pattern}, wrapFieldError("principal_name", err)
}

func translateFilterState(m *matcherv3.FilterStateMatcher) (authz.Clause, error) {
	switch match := m.GetMatcher().(type) {
	case *matcherv3.FilterStateMatcher_StringMatch:
		pattern, err := translateStringMatcher(match.StringMatch)
		return &authz.FilterStateIs{Key: m.GetKey(), Pattern: pattern}, wrapFieldError("string_match", err)
	case *matcherv3.FilterStateMatcher_AddressMatch:
		c := &authz.FilterStateIP{Key: m.GetKey(), Invert: match.AddressMatch.GetInvertMatch()}
		for _, r := range match.AddressMatch.GetRanges() {
			prefix, err := parseCIDR(r.GetAddressPrefix(), r.GetPrefixLen())
			if err != nil {
				return nil, wrapFieldError("address_match.ranges", err)
			}
			c.Ranges = append(c.Ranges, prefix)
		}
		if m.GetKey() == istioname.PeerDirectRemoteIP {
			return toDirectRemoteIPClause(c), nil
		}
		return c, nil
	}
	return nil, errors.New("matcher: missing or unsupported type")
}

// toDirectRemoteIPClause rewrites a test of the HBONE client's IP address in
// filter state as an equivalent test of [authz.DirectRemoteIP]. The new clause
// has two advantages: the policy index can look it up, and explanations
// identify it as an address test.
//
// The rewritten clause still fails closed if the address is missing, because an
// unknown address matches every DENY rule and no ALLOW rule.
func toDirectRemoteIPClause(c *authz.FilterStateIP) authz.Clause {
	var in authz.Or
	for _, r := range c.Ranges {
		in = append(in, &authz.IP{Of: authz.DirectRemoteIP, Range: r})
	}
	if c.Invert {
		return &authz.Not{Clause: in}
	}
	return in
}
