package gen

import (
	"fmt"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	uritemplatev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/path/match/uri_template/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// RandomRBACPolicySet returns a set of RBAC protobufs that no control plane
// would generate, with any matcher in any position and with nesting. If network
// is true, it omits HTTP matchers, which Envoy's network filter rejects.
func (g Generator) RandomRBACPolicySet(network bool) *pair.ChainPolicies {
	p := &pair.ChainPolicies{IsNetworkFilter: network}
	r := rbacGenerator{g, network}
	for range pickRandom(g, []int{1, 1, 1, 2, 3, pair.MaxRBACFilters}) {
		var f pair.RBACFilter
		if !g.chanceOneIn(8) {
			f.Rules = r.randomRules()
		}
		if g.chanceOneIn(3) {
			f.ShadowRules = r.randomRules()
		}
		p.Filters = append(p.Filters, f)
	}
	return p
}

type rbacGenerator struct {
	Generator
	forNetworkFilter bool
}

// policyNames lists tricky names for randomly generated RBAC policies. Some
// test the sort order, such as "10" and "9". Others contain characters that
// Envoy replaces in its response code details, such as spaces. The empty name
// is not used, because Envoy's output for it looks as if no policy had matched.
var policyNames = []string{
	"ns[shop]-policy[p]-rule[0]", "ns[shop]-policy[p]-rule[2]", "ns[shop]-policy[p]-rule[10]", "a", "B", "b", "a b",
	"a\tb", "é", "ø",
	"\u2028", `q"uote\`, "10", "9", "none", "Z", "zz", "<x>", "a\u00a0b", "\U0001F600", "\uffff", "a]b", "%41",
}

func (g rbacGenerator) randomRules() *rbacv3.RBAC {
	m := &rbacv3.RBAC{
		Action: pickRandom(g.Generator, []rbacv3.RBAC_Action{
			rbacv3.RBAC_ALLOW, rbacv3.RBAC_ALLOW, rbacv3.RBAC_DENY, rbacv3.RBAC_DENY, rbacv3.RBAC_LOG,
		}),
		Policies: map[string]*rbacv3.Policy{},
	}
	for range pickRandom(g.Generator, []int{0, 1, 1, 2, 2, 3, 5}) {
		m.Policies[pickRandom(g.Generator, policyNames)] = &rbacv3.Policy{
			Permissions: randomSlice(g.Generator, 1, 2, func() *rbacv3.Permission { return g.randomPermission(2) }),
			Principals:  randomSlice(g.Generator, 1, 2, func() *rbacv3.Principal { return g.randomPrincipal(2) }),
		}
	}
	return m
}

func (g rbacGenerator) randomPermission(depth int) *rbacv3.Permission {
	set := func() *rbacv3.Permission_Set {
		return &rbacv3.Permission_Set{
			Rules: randomSlice(g.Generator, 1, 3, func() *rbacv3.Permission { return g.randomPermission(depth - 1) }),
		}
	}
	m := &rbacv3.Permission{}
	if depth > 0 && g.chanceOneIn(2) {
		switch g.IntN(3) {
		case 0:
			m.Rule = &rbacv3.Permission_AndRules{AndRules: set()}
		case 1:
			m.Rule = &rbacv3.Permission_OrRules{OrRules: set()}
		default:
			m.Rule = &rbacv3.Permission_NotRule{NotRule: g.randomPermission(depth - 1)}
		}
		return m
	}
	n := g.IntN(14)
	if g.forNetworkFilter && n < 8 {
		n = 8 + g.IntN(6)
	}
	switch n {
	case 0, 1, 2:
		m.Rule = &rbacv3.Permission_Header{Header: g.randomHeaderMatcher()}
	case 3, 4, 5:
		m.Rule = &rbacv3.Permission_UrlPath{UrlPath: g.randomPathMatcher()}
	case 6, 7:
		m.Rule = &rbacv3.Permission_UriTemplate{UriTemplate: g.randomURITemplateMatcher()}
	case 8:
		m.Rule = &rbacv3.Permission_DestinationIp{DestinationIp: g.randomCIDR()}
	case 9:
		m.Rule = &rbacv3.Permission_DestinationPort{DestinationPort: uint32(g.randomPort())}
	case 10:
		start := int32(g.randomPort())
		m.Rule = &rbacv3.Permission_DestinationPortRange{
			DestinationPortRange: &typev3.Int32Range{Start: start, End: start + 1 + int32(g.IntN(65536-int(start)))},
		}
	case 11:
		m.Rule = &rbacv3.Permission_RequestedServerName{RequestedServerName: g.randomStringMatcher(kindServerName)}
	case 12:
		if g.chanceOneIn(2) {
			m.Rule = &rbacv3.Permission_Metadata{Metadata: g.randomMetadataMatcher()}
		} else {
			m.Rule = &rbacv3.Permission_SourcedMetadata{SourcedMetadata: g.randomSourcedMetadataMatcher()}
		}
	default:
		m.Rule = &rbacv3.Permission_Any{Any: true}
	}
	return m
}

func (g rbacGenerator) randomPrincipal(depth int) *rbacv3.Principal {
	set := func() *rbacv3.Principal_Set {
		return &rbacv3.Principal_Set{
			Ids: randomSlice(g.Generator, 1, 3, func() *rbacv3.Principal { return g.randomPrincipal(depth - 1) }),
		}
	}
	m := &rbacv3.Principal{}
	if depth > 0 && g.chanceOneIn(2) {
		switch g.IntN(3) {
		case 0:
			m.Identifier = &rbacv3.Principal_AndIds{AndIds: set()}
		case 1:
			m.Identifier = &rbacv3.Principal_OrIds{OrIds: set()}
		default:
			m.Identifier = &rbacv3.Principal_NotId{NotId: g.randomPrincipal(depth - 1)}
		}
		return m
	}
	n := g.IntN(14)
	if g.forNetworkFilter && n < 4 {
		n = 4 + g.IntN(10)
	}
	switch n {
	case 0, 1, 2:
		m.Identifier = &rbacv3.Principal_Header{Header: g.randomHeaderMatcher()}
	case 3:
		m.Identifier = &rbacv3.Principal_UrlPath{UrlPath: g.randomPathMatcher()}
	case 4:
		m.Identifier = &rbacv3.Principal_SourceIp{SourceIp: g.randomCIDR()}
	case 5:
		m.Identifier = &rbacv3.Principal_DirectRemoteIp{DirectRemoteIp: g.randomCIDR()}
	case 6:
		m.Identifier = &rbacv3.Principal_RemoteIp{RemoteIp: g.randomCIDR()}
	case 7:
		a := &rbacv3.Principal_Authenticated{}
		if !g.chanceOneIn(4) {
			a.PrincipalName = g.randomStringMatcher(pickRandom(g.Generator,
				[]attributeKind{kindPrincipal, kindSubject}))
		}
		m.Identifier = &rbacv3.Principal_Authenticated_{Authenticated: a}
	case 8, 9:
		m.Identifier = &rbacv3.Principal_FilterState{FilterState: g.randomFilterStateMatcher()}
	case 10, 11:
		m.Identifier = &rbacv3.Principal_Metadata{Metadata: g.randomMetadataMatcher()}
	case 12:
		m.Identifier = &rbacv3.Principal_SourcedMetadata{SourcedMetadata: g.randomSourcedMetadataMatcher()}
	default:
		m.Identifier = &rbacv3.Principal_Any{Any: true}
	}
	return m
}

func (g rbacGenerator) randomPathMatcher() *matcherv3.PathMatcher {
	return &matcherv3.PathMatcher{Rule: &matcherv3.PathMatcher_Path{Path: g.randomStringMatcher(kindPath)}}
}

var pathTemplates = []string{
	"/*", "/**", "/admin/*", "/admin/**", "/*/b/*", "/api/{version}/items/{id}", "/api/{rest=**}", "/public/*.html",
	"/{a=*}/x/{b=**}", "/a/b/c",
	"/a/**/c", "/**/c.html", "/api/{v=v1/*}/1", "/{x}/{y}.json", "/~a/*", "/a%2fb/*", "/*/**",
}

func (g rbacGenerator) randomURITemplateMatcher() *corev3.TypedExtensionConfig {
	a, err := anypb.New(&uritemplatev3.UriTemplateMatchConfig{PathTemplate: pickRandom(g.Generator, pathTemplates)})
	if err != nil {
		panic(fmt.Sprint("marshalling a template: ", err)) // cannot happen
	}
	return &corev3.TypedExtensionConfig{Name: "envoy.path.match.uri_template.uri_template_matcher", TypedConfig: a}
}
