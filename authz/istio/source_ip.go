package istio

import (
	xdscorev3 "github.com/cncf/xds/go/xds/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/authz/internal/peeraddress"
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
	switch {
	case t.target.Version.readsPeerIP():
		f.buildFieldMatchers = t.buildHBONEClientIPMatchers
	case t.target.HasInternalPeer:
		f.buildValueMatcher = internalPeerPrincipal
	default:
		f.buildValueMatcher = directRemoteIPPrincipal
	}
	return f
}

// internalPeerKey stands for the peer's IP address at a target with HasInternalPeer. No
// request has this key in its filter state, so explanations show it as absent.
const internalPeerKey = "source.ip"

// internalPeerPrincipal is like directRemoteIPPrincipal, but matches no request, because an
// internal address is in no range.
func internalPeerPrincipal(v string) (*rbacv3.Principal, error) {
	if _, err := parseCIDR(v); err != nil {
		return nil, err
	}
	state := &matcherv3.FilterStateMatcher{
		Key:     internalPeerKey,
		Matcher: &matcherv3.FilterStateMatcher_StringMatch{StringMatch: exactMatcher(v)},
	}
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_FilterState{FilterState: state}}, nil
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
// The address is read from filter state and may be missing. The principals fail
// closed in that case: they do not match in an ALLOW rule, and do in any other.
func (t *ruleTranslator) buildHBONEClientIPMatchers(f *ruleField[*rbacv3.Principal]) ([]*rbacv3.Principal, error) {
	listed, err := t.parseCIDRs(f.fieldPath, f.values)
	if err != nil {
		return nil, err
	}
	excluded, err := t.parseCIDRs(f.fieldPath, f.notValues)
	if err != nil {
		return nil, err
	}

	isGuarded := !t.target.Version.invertsPeerIP()
	var out []*rbacv3.Principal
	switch {
	case len(listed) == 0:
	case t.isAllowPolicy:
		out = append(out, peeraddress.Inside(listed))
	default:
		out = append(out, peeraddress.InsideOrMissing(listed, isGuarded))
	}
	switch {
	case len(excluded) == 0:
	case t.isAllowPolicy:
		out = append(out, peeraddress.Outside(excluded, isGuarded))
	default:
		out = append(out, peeraddress.OutsideOrMissing(excluded))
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
