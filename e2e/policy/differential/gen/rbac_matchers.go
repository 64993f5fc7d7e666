package gen

import (
	xdscorev3 "github.com/cncf/xds/go/xds/core/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// headerValueKind returns the kind of value that the named header carries.
func headerValueKind(header string) attributeKind {
	switch header {
	case ":method":
		return kindMethod
	case ":authority", "host":
		return kindHost
	case ":path":
		return kindPath
	}
	return kindHeaderValue
}

// randomHeaderMatcher returns a random header matcher, which may use current or
// deprecated fields.
func (g rbacGenerator) randomHeaderMatcher() *routev3.HeaderMatcher {
	name := pickRandom(g.Generator, headerNames)
	k := headerValueKind(name)
	m := &routev3.HeaderMatcher{Name: name, InvertMatch: g.chanceOneIn(4), TreatMissingHeaderAsEmpty: g.chanceOneIn(4)}
	switch g.IntN(14) {
	case 0:
	case 1, 2:
		m.HeaderMatchSpecifier = &routev3.HeaderMatcher_PresentMatch{PresentMatch: g.chanceOneIn(2)}
	case 3:
		start := int64(g.IntN(12) - 2)
		m.HeaderMatchSpecifier = &routev3.HeaderMatcher_RangeMatch{
			RangeMatch: &typev3.Int64Range{Start: start, End: start + int64(g.IntN(10))},
		}
	case 4:
		m.HeaderMatchSpecifier = &routev3.HeaderMatcher_ExactMatch{ExactMatch: g.randomWord(k)}
	case 5:
		m.HeaderMatchSpecifier = &routev3.HeaderMatcher_PrefixMatch{PrefixMatch: g.randomNonEmptyWord(k)}
	case 6:
		m.HeaderMatchSpecifier = &routev3.HeaderMatcher_SuffixMatch{SuffixMatch: g.randomNonEmptyWord(k)}
	case 7:
		m.HeaderMatchSpecifier = &routev3.HeaderMatcher_ContainsMatch{ContainsMatch: g.randomNonEmptyWord(k)}
	case 8:
		m.HeaderMatchSpecifier = &routev3.HeaderMatcher_SafeRegexMatch{SafeRegexMatch: g.randomRegexMatcher(k)}
	default:
		m.HeaderMatchSpecifier = &routev3.HeaderMatcher_StringMatch{StringMatch: g.randomStringMatcher(k)}
	}
	return m
}

func (g rbacGenerator) randomFilterStateMatcher() *matcherv3.FilterStateMatcher {
	if g.chanceOneIn(4) && !g.forNetworkFilter {
		ranges := randomSlice(g.Generator, 1, 2, func() *xdscorev3.CidrRange {
			r := g.randomCIDR()
			return &xdscorev3.CidrRange{AddressPrefix: r.GetAddressPrefix(), PrefixLen: r.GetPrefixLen()}
		})
		return &matcherv3.FilterStateMatcher{Key: pair.AddressFilterStateKey,
			Matcher: &matcherv3.FilterStateMatcher_AddressMatch{
				AddressMatch: &matcherv3.AddressMatcher{Ranges: ranges, InvertMatch: g.chanceOneIn(3)},
			}}
	}
	key := authz.PeerPrincipal
	if g.chanceOneIn(10) {
		key = "differential.absent"
	}
	return &matcherv3.FilterStateMatcher{
		Key:     key,
		Matcher: &matcherv3.FilterStateMatcher_StringMatch{StringMatch: g.randomStringMatcher(kindPrincipal)},
	}
}

func (g rbacGenerator) randomSourcedMetadataMatcher() *rbacv3.SourcedMetadata {
	m := &rbacv3.SourcedMetadata{MetadataMatcher: g.randomMetadataMatcher()}
	if !g.chanceOneIn(3) {
		m.MetadataSource = rbacv3.MetadataSource_ROUTE
		m.MetadataMatcher.Filter = pair.RouteMetadataNamespace
		m.MetadataMatcher.Path = metadataPath(pickRandom(g.Generator,
			[]string{"tier", "level", "on", "tags", "absent"}))
	}
	return m
}

var claimNames = []string{"iss", "sub", "aud", "azp", "groups", "nested", "level", "ok", "nothing"}

func metadataPath(names ...string) []*matcherv3.MetadataMatcher_PathSegment {
	var all []*matcherv3.MetadataMatcher_PathSegment
	for _, name := range names {
		all = append(all,
			&matcherv3.MetadataMatcher_PathSegment{Segment: &matcherv3.MetadataMatcher_PathSegment_Key{Key: name}})
	}
	return all
}

func (g rbacGenerator) randomMetadataMatcher() *matcherv3.MetadataMatcher {
	m := &matcherv3.MetadataMatcher{
		Filter: pair.JWTMetadataNamespace,
		Invert: g.chanceOneIn(4),
		Value:  g.randomValueMatcher(2),
	}
	switch g.IntN(8) {
	case 0:
		m.Filter = pair.NonJWTMetadataNamespace
		m.Path = metadataPath(pair.NonJWTMetadataKey)
	case 1:
		m.Path = metadataPath(pair.JWTPayloadKey, "nested", pickRandom(g.Generator, claimNames))
	case 2:
		m.Path = metadataPath("a")
		m.Filter = "differential.absent"
	default:
		m.Path = metadataPath(pair.JWTPayloadKey, pickRandom(g.Generator, claimNames))
	}
	return m
}

func (g rbacGenerator) randomValueMatcher(depth int) *matcherv3.ValueMatcher {
	m := &matcherv3.ValueMatcher{}
	n := g.IntN(10)
	switch {
	case depth > 0 && n == 0:
		m.MatchPattern = &matcherv3.ValueMatcher_ListMatch{
			ListMatch: &matcherv3.ListMatcher{
				MatchPattern: &matcherv3.ListMatcher_OneOf{OneOf: g.randomValueMatcher(depth - 1)},
			},
		}
	case depth > 0 && n == 1:
		m.MatchPattern = &matcherv3.ValueMatcher_OrMatch{OrMatch: &matcherv3.OrMatcher{
			ValueMatchers: randomSlice(g.Generator, 2, 3, func() *matcherv3.ValueMatcher {
				return g.randomValueMatcher(depth - 1)
			}),
		}}
	case n == 2:
		m.MatchPattern = &matcherv3.ValueMatcher_NullMatch_{NullMatch: &matcherv3.ValueMatcher_NullMatch{}}
	case n == 3:
		m.MatchPattern = &matcherv3.ValueMatcher_BoolMatch{BoolMatch: g.chanceOneIn(2)}
	case n == 4:
		m.MatchPattern = &matcherv3.ValueMatcher_PresentMatch{PresentMatch: !g.chanceOneIn(3)}
	case n == 5:
		d := &matcherv3.DoubleMatcher{
			MatchPattern: &matcherv3.DoubleMatcher_Exact{Exact: pickRandom(g.Generator, sampleNumbers)},
		}
		if g.chanceOneIn(2) {
			start := pickRandom(g.Generator, sampleNumbers)
			d.MatchPattern = &matcherv3.DoubleMatcher_Range{
				Range: &typev3.DoubleRange{
					Start: start,
					End:   start + pickRandom(g.Generator, []float64{0, 0.5, 1, 100}),
				},
			}
		}
		m.MatchPattern = &matcherv3.ValueMatcher_DoubleMatch{DoubleMatch: d}
	default:
		m.MatchPattern = &matcherv3.ValueMatcher_StringMatch{StringMatch: g.randomStringMatcher(kindClaim)}
	}
	return m
}

var sampleNumbers = []float64{0, 1, 1.5, 2, 3, -1, 1e300, 9007199254740993}

// randomCIDR returns a range around one of sampleAddrs.
func (g Generator) randomCIDR() *corev3.CidrRange {
	addr := pickRandom(g, sampleAddrs)
	m := &corev3.CidrRange{AddressPrefix: addr.String()}
	if !g.chanceOneIn(10) { // an absent length means 0
		m.PrefixLen = wrapperspb.UInt32(uint32(pickRandom(g,
			[]int{0, 1, 7, 8, 9, 15, 16, 24, 31, 32, 33, 48, 64, 96, 104, 112, 127, 128})))
	}
	return m
}
