// Package peeraddress builds and recognizes the RBAC principals with which
// istiod tests the address of an HBONE tunnel's client.
//
// The address is in filter state, and may be missing. Envoy's matcher then never
// matches, even if it is inverted. Since Istio 1.32, istiod relies on that. Earlier
// releases also configure versions of Envoy that ignore invert_match, so they use a
// guard instead, which tests whether there is an address:
//
//	Meaning                           Inverted form    Guarded form
//	present and outside the ranges    inverted         and(guard, not(inside))
//	missing or inside the ranges      not(inverted)    or(inside, not(guard))
package peeraddress

import (
	xdscorev3 "github.com/cncf/xds/go/xds/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// Matcher returns the address matcher of p, or nil if p does not test the client's
// address in filter state.
func Matcher(p *rbacv3.Principal) *matcherv3.AddressMatcher {
	if p.GetFilterState().GetKey() != istioname.PeerDirectRemoteIP {
		return nil
	}
	return p.GetFilterState().GetAddressMatch()
}

// Inside returns a principal that matches if the address is present and in one of
// the ranges.
func Inside(ranges []*xdscorev3.CidrRange) *rbacv3.Principal {
	return principal(&matcherv3.AddressMatcher{Ranges: ranges})
}

// Outside returns a principal that matches if the address is present and in none of
// the ranges.
func Outside(ranges []*xdscorev3.CidrRange, isGuarded bool) *rbacv3.Principal {
	if !isGuarded {
		return principal(&matcherv3.AddressMatcher{Ranges: ranges, InvertMatch: true})
	}
	both := &rbacv3.Principal_Set{Ids: []*rbacv3.Principal{guard(), not(Inside(ranges))}}
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_AndIds{AndIds: both}}
}

// InsideOrMissing returns a principal that matches unless [Outside] does.
func InsideOrMissing(ranges []*xdscorev3.CidrRange, isGuarded bool) *rbacv3.Principal {
	if !isGuarded {
		return not(Outside(ranges, false))
	}
	either := &rbacv3.Principal_Set{Ids: []*rbacv3.Principal{Inside(ranges), not(guard())}}
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_OrIds{OrIds: either}}
}

// OutsideOrMissing returns a principal that matches unless [Inside] does. It is the
// same in all releases.
func OutsideOrMissing(ranges []*xdscorev3.CidrRange) *rbacv3.Principal {
	return not(Inside(ranges))
}

// Unguarded returns the inverted form of p if p is in the guarded form, and p itself
// otherwise. Readers of RBAC therefore need to know only one form.
func Unguarded(p *rbacv3.Principal) *rbacv3.Principal {
	if ids := p.GetAndIds().GetIds(); len(ids) == 2 {
		ranges := Matcher(ids[1].GetNotId()).GetRanges()
		if ranges != nil && proto.Equal(p, Outside(ranges, true)) {
			return Outside(ranges, false)
		}
	}
	if ids := p.GetOrIds().GetIds(); len(ids) == 2 {
		ranges := Matcher(ids[0]).GetRanges()
		if ranges != nil && proto.Equal(p, InsideOrMissing(ranges, true)) {
			return InsideOrMissing(ranges, false)
		}
	}
	return p
}

// guard returns a principal that matches every address.
func guard() *rbacv3.Principal {
	return Inside([]*xdscorev3.CidrRange{
		{AddressPrefix: "0.0.0.0", PrefixLen: wrapperspb.UInt32(0)},
		{AddressPrefix: "::", PrefixLen: wrapperspb.UInt32(0)},
	})
}

func principal(m *matcherv3.AddressMatcher) *rbacv3.Principal {
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_FilterState{FilterState: &matcherv3.FilterStateMatcher{
		Key:     istioname.PeerDirectRemoteIP,
		Matcher: &matcherv3.FilterStateMatcher_AddressMatch{AddressMatch: m},
	}}}
}

func not(p *rbacv3.Principal) *rbacv3.Principal {
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_NotId{NotId: p}}
}
