package istio

import (
	xdscorev3 "github.com/cncf/xds/go/xds/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/authz"
)

// withSourceIPConverter returns a copy of f with the function that converts IP
// ranges to Envoy RBAC principals. The policy field f tests the client's IP
// address.
//
// The principals test the HBONE tunnel's client address, which is stored in
// filter state. The peer of the inner connection is not useful, because it is
// the proxy itself. Older istiod releases test that peer nevertheless, and
// withSourceIPConverter does the same for them.
func (t *ruleTranslator) withSourceIPConverter(f ruleField[*rbacv3.Principal]) ruleField[*rbacv3.Principal] {
	if t.target.Version.readsPeerIP() {
		f.buildFieldMatchers = t.buildHBONEClientIPMatchers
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

// buildHBONEClientIPMatchers converts the IP ranges in f.values and f.notValues
// to Envoy RBAC principals that test the client address of the HBONE tunnel.
//
// The address is read from filter state and may be missing. Envoy's matcher
// then never matches, even if it is inverted. The principals are written to
// fail closed in that case. An ALLOW rule tests "the address is in the ranges",
// which is then false. Other rules test "not (the address is outside the
// ranges)", which is then true.
func (t *ruleTranslator) buildHBONEClientIPMatchers(f *ruleField[*rbacv3.Principal]) ([]*rbacv3.Principal, error) {
	var out []*rbacv3.Principal
	for _, side := range []struct {
		values []string
		inside bool // the address must be in one of the ranges
	}{{f.values, true}, {f.notValues, false}} {
		ranges, err := t.parseCIDRs(f.fieldPath, side.values)
		if err != nil {
			return nil, err
		}
		if len(ranges) == 0 {
			continue
		}
		if t.isAllowPolicy {
			out = append(out, peerAddressPrincipal(ranges, !side.inside))
		} else {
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
