package istio

import (
	xdscorev3 "github.com/cncf/xds/go/xds/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/authz"
)

// sourceIPField completes f, a policy field that tests the client's IP address,
// with the function that builds its Envoy matcher, and returns f. Inside a
// tunnel, the connection's peer is the proxy itself. istiod therefore matches
// the tunnel's peer, which the tunnel listener stores in filter state. Older
// releases match the connection's peer.
func (t *ruleTranslator) sourceIPField(f ruleField[*rbacv3.Principal]) ruleField[*rbacv3.Principal] {
	if t.target.Version.matchesIPBlocksOnTunnelPeer() {
		f.buildFieldMatchers = t.tunnelPeerPrincipals
	} else {
		f.buildValueMatcher = directRemoteIPPrincipal
	}
	return f
}

func directRemoteIPPrincipal(v string) (*rbacv3.Principal, error) {
	c, err := parseCIDR(v)
	if err != nil {
		return nil, err
	}
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_DirectRemoteIp{DirectRemoteIp: c}}, nil
}

// tunnelPeerPrincipals returns the principals that match the tunnel's peer
// address against the values and notValues of f. They are constructed so that a
// missing address fails closed. A filter state matcher never matches a missing
// object, even if it is inverted. ALLOW therefore uses the matcher directly,
// and the other actions use the negation of the inverse matcher.
func (t *ruleTranslator) tunnelPeerPrincipals(f *ruleField[*rbacv3.Principal]) ([]*rbacv3.Principal, error) {
	var out []*rbacv3.Principal
	for _, side := range []struct {
		values []string
		inside bool // the address must be in one of the ranges
	}{{f.values, true}, {f.notValues, false}} {
		ranges, err := t.parseCIDRs(f.fieldPath, side.values)
		if err != nil {
			return nil, err
		}
		switch {
		case len(ranges) == 0:
		case t.isAllowPolicy:
			out = append(out, peerAddressPrincipal(ranges, !side.inside))
		default:
			out = append(out, notPrincipal(peerAddressPrincipal(ranges, side.inside)))
		}
	}
	return out, nil
}

func (t *ruleTranslator) parseCIDRs(path string, values []string) ([]*xdscorev3.CidrRange, error) {
	var out []*xdscorev3.CidrRange
	for _, v := range values {
		c, err := parseCIDR(v)
		if err != nil {
			if err := t.recordDroppedValue(path, err); err != nil {
				return nil, err
			}
			continue
		}
		out = append(out, &xdscorev3.CidrRange{AddressPrefix: c.GetAddressPrefix(), PrefixLen: c.GetPrefixLen()})
	}
	return out, nil
}

func peerAddressPrincipal(ranges []*xdscorev3.CidrRange, invert bool) *rbacv3.Principal {
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_FilterState{FilterState: &matcherv3.FilterStateMatcher{
		Key: authz.PeerDirectRemoteIP,
		Matcher: &matcherv3.FilterStateMatcher_AddressMatch{
			AddressMatch: &matcherv3.AddressMatcher{Ranges: ranges, InvertMatch: invert},
		},
	}}}
}
