package istio

import (
	xdscorev3 "github.com/cncf/xds/go/xds/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/authz"
)

// sourceIPField adds a matcher builder to f, a policy field that tests the
// client's IP address, and returns f. For a request inside an HBONE tunnel, the
// connection's peer is the proxy itself. The matcher therefore tests the
// tunnel's client address, which the tunnel listener stores in filter state.
// For older istiod releases, it tests the connection's peer instead.
func (t *ruleTranslator) sourceIPField(f ruleField[*rbacv3.Principal]) ruleField[*rbacv3.Principal] {
	if t.target.Version.usesHBONEClientAsSourceIP() {
		f.buildFieldMatchers = t.rbacPrincipalsForHBONEClientIP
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

// tunnelPeerPrincipals returns the RBAC principals that test the client address
// of the HBONE tunnel against the IP ranges in f, both values and notValues.
//
// The address is read from filter state, and Envoy's matcher never matches if
// it is missing, even if the matcher is inverted. To fail closed in that case,
// ALLOW rules use "address is in the ranges", and the other actions use "not
// (address is outside the ranges)".
func (t *ruleTranslator) rbacPrincipalsForHBONEClientIP(f *ruleField[*rbacv3.Principal]) ([]*rbacv3.Principal, error) {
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
