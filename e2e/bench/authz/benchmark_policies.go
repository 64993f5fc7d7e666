package authzbench

import (
	"fmt"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/authz"
)

// PolicyCounts lists the numbers of policies at which the engines are compared.
var PolicyCounts = []int{1, 1_000, 10_000}

// A PortableAllowRule is a policy that all engines can express. It allows
// Principal to use Method on paths that begin with PathPrefix.
type PortableAllowRule struct{ Name, Method, PathPrefix, Principal string }

// GenerateRules returns n policies. Engines that evaluate policies sequentially
// do so in name order, and the policy that allows [LastPolicyRequest] sorts
// last.
func GenerateRules(n int) []PortableAllowRule {
	rules := make([]PortableAllowRule, 0, n)
	for i := range n {
		rules = append(rules, PortableAllowRule{
			Name:       fmt.Sprintf("ns[shop]-policy[p%05d]-rule[0]", n-1-i),
			Method:     "GET",
			PathPrefix: fmt.Sprintf("/service%d/", i),
			Principal:  fmt.Sprintf("spiffe://cluster.local/ns/shop/sa/client%d", i),
		})
	}
	return rules
}

// A Request is the input to a decision, in a form common to all engines.
type Request struct{ Method, Path, Principal string }

// LastPolicyRequest is a benchmark request for the policies from
// [GenerateRules]. Only the last policy in name order allows it, so it is the
// worst case for evaluating the policies one by one.
var LastPolicyRequest = Request{"GET", "/service0/item", "spiffe://cluster.local/ns/shop/sa/client0"}

// RequestsWithExpectedDecisions returns a set of requests and, for each,
// whether every engine must allow it under GenerateRules(n).
func RequestsWithExpectedDecisions(n int) map[Request]bool {
	last := fmt.Sprint(n - 1)
	return map[Request]bool{
		LastPolicyRequest: true,
		{"GET", "/service" + last + "/", "spiffe://cluster.local/ns/shop/sa/client" + last}:                   true,
		{"GET", "/service" + last + "/a/b", "spiffe://cluster.local/ns/shop/sa/client" + last}:                true,
		{"POST", LastPolicyRequest.Path, LastPolicyRequest.Principal}:                                         false,
		{"DELETE", LastPolicyRequest.Path, LastPolicyRequest.Principal}:                                       false,
		{"GET", "/service0", LastPolicyRequest.Principal}:                                                     false,
		{"GET", "/service00/item", LastPolicyRequest.Principal}:                                               false,
		{"GET", "/other/service0/item", LastPolicyRequest.Principal}:                                          false,
		{"GET", LastPolicyRequest.Path, LastPolicyRequest.Principal + "0000"}:                                 false,
		{"GET", LastPolicyRequest.Path, "spiffe://cluster.local/ns/shop/sa/client"}:                           false,
		{"GET", LastPolicyRequest.Path, ""}:                                                                   false,
		{"GET", "/service" + fmt.Sprint(n) + "/", "spiffe://cluster.local/ns/shop/sa/client" + fmt.Sprint(n)}: false,
	}
}

// RulesToRBAC returns rules as an Envoy RBAC configuration, in the form that
// istiod sends.
func RulesToRBAC(rules []PortableAllowRule) *rbacv3.RBAC {
	out := &rbacv3.RBAC{Policies: make(map[string]*rbacv3.Policy, len(rules))}
	for _, r := range rules {
		out.Policies[r.Name] = rbacPolicy(
			headerPermission(":method", exactMatcher(r.Method)),
			pathPermission(&matcherv3.StringMatcher{
				MatchPattern: &matcherv3.StringMatcher_Prefix{Prefix: r.PathPrefix},
			}),
			r.Principal)
	}
	return out
}

// ExactMatchRBAC returns the policy set used by [PerformanceTargets]: n
// policies of ten rules each, with a distinct exact path for each rule and a
// distinct principal for each policy. It also returns a request that the set
// allows.
func ExactMatchRBAC(n int) (rules *rbacv3.RBAC, match Request) {
	rules = &rbacv3.RBAC{Policies: make(map[string]*rbacv3.Policy, 10*n)}
	for i := range n {
		for j := range 10 {
			match = Request{
				"GET", fmt.Sprintf("/service%d/item%d", i, j),
				fmt.Sprintf("spiffe://cluster.local/ns/ns%d/sa/client%d", i%100, i),
			}
			rules.Policies[fmt.Sprintf("ns[ns%d]-policy[p%05d]-rule[%d]", i%100, i, j)] = rbacPolicy(
				headerPermission(":method", exactMatcher("GET")), pathPermission(exactMatcher(match.Path)),
				match.Principal)
		}
	}
	return rules, match
}

// AllowGETOnlyRBAC returns a policy set that allows GET requests from any
// client.
func AllowGETOnlyRBAC() *rbacv3.RBAC {
	return &rbacv3.RBAC{Policies: map[string]*rbacv3.Policy{"ns[default]-policy[allow-get]-rule[0]": {
		Permissions: []*rbacv3.Permission{andPermissions(anyOf(headerPermission(":method", exactMatcher("GET"))))},
		Principals: []*rbacv3.Principal{{Identifier: &rbacv3.Principal_AndIds{AndIds: &rbacv3.Principal_Set{
			Ids: []*rbacv3.Principal{{Identifier: &rbacv3.Principal_Any{Any: true}}}}}}},
	}}}
}

// rbacPolicy returns a policy whose conditions are nested as istiod nests them.
func rbacPolicy(method, path *rbacv3.Permission, principal string) *rbacv3.Policy {
	peer := &rbacv3.Principal{Identifier: &rbacv3.Principal_FilterState{FilterState: &matcherv3.FilterStateMatcher{
		Key:     authz.PeerPrincipal,
		Matcher: &matcherv3.FilterStateMatcher_StringMatch{StringMatch: exactMatcher(principal)},
	}}}
	return &rbacv3.Policy{
		Permissions: []*rbacv3.Permission{andPermissions(anyOf(method), anyOf(path))},
		Principals: []*rbacv3.Principal{{Identifier: &rbacv3.Principal_AndIds{AndIds: &rbacv3.Principal_Set{
			Ids: []*rbacv3.Principal{
				{Identifier: &rbacv3.Principal_OrIds{OrIds: &rbacv3.Principal_Set{Ids: []*rbacv3.Principal{peer}}}},
			}}}}},
	}
}

func andPermissions(parts ...*rbacv3.Permission) *rbacv3.Permission {
	return &rbacv3.Permission{Rule: &rbacv3.Permission_AndRules{AndRules: &rbacv3.Permission_Set{Rules: parts}}}
}

func anyOf(parts ...*rbacv3.Permission) *rbacv3.Permission {
	return &rbacv3.Permission{Rule: &rbacv3.Permission_OrRules{OrRules: &rbacv3.Permission_Set{Rules: parts}}}
}

func headerPermission(name string, m *matcherv3.StringMatcher) *rbacv3.Permission {
	return &rbacv3.Permission{Rule: &rbacv3.Permission_Header{Header: &routev3.HeaderMatcher{
		Name:                 name,
		HeaderMatchSpecifier: &routev3.HeaderMatcher_StringMatch{StringMatch: m},
	}}}
}

func pathPermission(m *matcherv3.StringMatcher) *rbacv3.Permission {
	return &rbacv3.Permission{
		Rule: &rbacv3.Permission_UrlPath{UrlPath: &matcherv3.PathMatcher{Rule: &matcherv3.PathMatcher_Path{Path: m}}},
	}
}

func exactMatcher(s string) *matcherv3.StringMatcher {
	return &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: s}}
}
