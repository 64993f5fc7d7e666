// Package shrink minimizes a pair on which two implementations disagree, so
// that only the cause of the disagreement remains.
package shrink

import (
	"net/http"
	"slices"
	"strings"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// A PolicyRequestPair is a policy set and a request.
type PolicyRequestPair struct {
	PolicySet *pair.ChainPolicies
	Request   *pair.Request
}

// Shrink minimizes a failing test case. It repeatedly replaces p with a smaller
// policy set and request that still fail, and returns the last such pair. The
// callback findFailing tests a batch of candidates and returns the index of a
// failing one, or -1 if there is none. A batch has at most limit candidates;
// batching is used because the fixed cost of a call exceeds the cost per
// candidate.
func Shrink(
	p PolicyRequestPair, limit int, findFailing func([]PolicyRequestPair) (int, error),
) (PolicyRequestPair, error) {
	return Minimize(p, shrinkOnce, limit, findFailing)
}

// Minimize is like [Shrink] for any type of test case. The callback smaller
// returns the candidates that are one step simpler than its argument.
func Minimize[T any](p T, smaller func(T) []T, limit int, findFailing func([]T) (int, error)) (T, error) {
	for {
		candidates := smaller(p)
		found := -1
		for chunk := range slices.Chunk(candidates, limit) {
			i, err := findFailing(chunk)
			if err != nil {
				return p, err
			}
			if i >= 0 {
				p = chunk[i]
				found = i
				break
			}
		}
		if found < 0 {
			return p, nil
		}
	}
}

// shrinkOnce returns candidates for minimizing the failing test case p, which
// consists of a policy set and a request. Each candidate is a copy of p with
// one part, such as a filter, removed or simplified. Candidates with larger
// reductions are listed first.
func shrinkOnce(p PolicyRequestPair) []PolicyRequestPair {
	var out []PolicyRequestPair
	set := func(filters []pair.RBACFilter) {
		s := *p.PolicySet
		s.Filters = filters
		out = append(out, PolicyRequestPair{&s, p.Request})
	}
	filters := p.PolicySet.Filters
	for i := range filters {
		if len(filters) > 1 {
			set(slices.Delete(slices.Clone(filters), i, i+1))
		}
	}
	for i, f := range filters {
		with := func(f pair.RBACFilter) {
			all := slices.Clone(filters)
			all[i] = f
			set(all)
		}
		if f.Rules != nil && f.ShadowRules != nil {
			with(pair.RBACFilter{Rules: f.Rules})
			with(pair.RBACFilter{ShadowRules: f.ShadowRules})
		}
		for _, rules := range simplerRBACConfigs(f.Rules) {
			with(pair.RBACFilter{Rules: rules, ShadowRules: f.ShadowRules})
		}
		for _, rules := range simplerRBACConfigs(f.ShadowRules) {
			with(pair.RBACFilter{Rules: f.Rules, ShadowRules: rules})
		}
	}
	for _, r := range shrinkRequestByOneStep(p.Request) {
		out = append(out, PolicyRequestPair{p.PolicySet, r})
	}
	return out
}

func simplerRBACConfigs(rules *rbacv3.RBAC) []*rbacv3.RBAC {
	var out []*rbacv3.RBAC
	for name, policy := range rules.GetPolicies() {
		without := proto.Clone(rules).(*rbacv3.RBAC)
		delete(without.Policies, name)
		out = append(out, without)
		with := func(p *rbacv3.Policy) {
			smaller := proto.Clone(rules).(*rbacv3.RBAC)
			smaller.Policies[name] = p
			out = append(out, smaller)
		}
		for _, list := range shrinkListByOneElement(policy.GetPermissions(), shrinkRBACPermission) {
			with(&rbacv3.Policy{Permissions: list, Principals: policy.GetPrincipals()})
		}
		for _, list := range shrinkListByOneElement(policy.GetPrincipals(), shrinkRBACPrincipal) {
			with(&rbacv3.Policy{Permissions: policy.GetPermissions(), Principals: list})
		}
	}
	return out
}

// shrinkListByOneElement returns every variant of list in which one element is
// removed or simplified, for minimizing a failing test case. The callback
// smaller returns the simplified versions of an element. The last remaining
// element is never removed, because Envoy's API does not allow empty lists.
func shrinkListByOneElement[M any](list []M, smaller func(M) []M) [][]M {
	var out [][]M
	for i, m := range list {
		if len(list) > 1 {
			out = append(out, slices.Delete(slices.Clone(list), i, i+1))
		}
		for _, one := range smaller(m) {
			next := slices.Clone(list)
			next[i] = one
			out = append(out, next)
		}
	}
	return out
}

func shrinkRBACPermission(m *rbacv3.Permission) []*rbacv3.Permission {
	nothing := &rbacv3.Permission{Rule: &rbacv3.Permission_Any{Any: true}}
	out := []*rbacv3.Permission{nothing}
	switch rule := m.GetRule().(type) {
	case *rbacv3.Permission_Any:
		return nil
	case *rbacv3.Permission_AndRules:
		out = append(out, rule.AndRules.GetRules()...)
		for _, list := range shrinkListByOneElement(rule.AndRules.GetRules(), shrinkRBACPermission) {
			out = append(out, &rbacv3.Permission{
				Rule: &rbacv3.Permission_AndRules{AndRules: &rbacv3.Permission_Set{Rules: list}},
			})
		}
	case *rbacv3.Permission_OrRules:
		out = append(out, rule.OrRules.GetRules()...)
		for _, list := range shrinkListByOneElement(rule.OrRules.GetRules(), shrinkRBACPermission) {
			out = append(out, &rbacv3.Permission{
				Rule: &rbacv3.Permission_OrRules{OrRules: &rbacv3.Permission_Set{Rules: list}},
			})
		}
	case *rbacv3.Permission_NotRule:
		out = append(out, rule.NotRule)
		for _, one := range shrinkRBACPermission(rule.NotRule) {
			out = append(out, &rbacv3.Permission{Rule: &rbacv3.Permission_NotRule{NotRule: one}})
		}
	}
	return out
}

func shrinkRBACPrincipal(m *rbacv3.Principal) []*rbacv3.Principal {
	nothing := &rbacv3.Principal{Identifier: &rbacv3.Principal_Any{Any: true}}
	out := []*rbacv3.Principal{nothing}
	switch id := m.GetIdentifier().(type) {
	case *rbacv3.Principal_Any:
		return nil
	case *rbacv3.Principal_AndIds:
		out = append(out, id.AndIds.GetIds()...)
		for _, list := range shrinkListByOneElement(id.AndIds.GetIds(), shrinkRBACPrincipal) {
			out = append(out, &rbacv3.Principal{
				Identifier: &rbacv3.Principal_AndIds{AndIds: &rbacv3.Principal_Set{Ids: list}},
			})
		}
	case *rbacv3.Principal_OrIds:
		out = append(out, id.OrIds.GetIds()...)
		for _, list := range shrinkListByOneElement(id.OrIds.GetIds(), shrinkRBACPrincipal) {
			out = append(out, &rbacv3.Principal{
				Identifier: &rbacv3.Principal_OrIds{OrIds: &rbacv3.Principal_Set{Ids: list}},
			})
		}
	case *rbacv3.Principal_NotId:
		out = append(out, id.NotId)
		for _, one := range shrinkRBACPrincipal(id.NotId) {
			out = append(out, &rbacv3.Principal{Identifier: &rbacv3.Principal_NotId{NotId: one}})
		}
	}
	return out
}

func shrinkRequestByOneStep(r *pair.Request) []*pair.Request {
	var out []*pair.Request
	with := func(change func(*pair.Request)) {
		next := *r
		next.HeaderLines = slices.Clone(r.HeaderLines)
		change(&next)
		out = append(out, &next)
	}
	if r.Principal != "" {
		with(func(r *pair.Request) { r.Principal = "" })
	}
	if r.FilterStateAddress != "" {
		with(func(r *pair.Request) { r.FilterStateAddress = "" })
	}
	if r.Claims != nil {
		with(func(r *pair.Request) { r.Claims = nil })
	}
	if r.NonJWTMetadata != nil {
		with(func(r *pair.Request) { r.NonJWTMetadata = nil })
	}
	if !r.IsHTTP {
		return out
	}
	for i := range r.HeaderLines {
		with(func(r *pair.Request) { r.HeaderLines = slices.Delete(r.HeaderLines, i, i+1) })
	}
	if r.Method != http.MethodGet {
		with(func(r *pair.Request) { r.Method = http.MethodGet })
	}
	if r.Host != "h" {
		with(func(r *pair.Request) { r.Host = "h" })
	}
	if r.RequestTarget != "/" {
		with(func(r *pair.Request) { r.RequestTarget = "/" })
		if path, _, ok := strings.Cut(r.RequestTarget, "?"); ok {
			with(func(r *pair.Request) { r.RequestTarget = path })
		}
		for i := 1; i < min(len(r.RequestTarget), 100); i++ {
			with(func(r *pair.Request) { r.RequestTarget = r.RequestTarget[:i] + r.RequestTarget[i+1:] })
		}
	}
	for i, l := range r.HeaderLines {
		for k := range min(len(l.Value), 20) {
			with(func(r *pair.Request) { r.HeaderLines[i].Value = strings.Trim(l.Value[:k]+l.Value[k+1:], " ") })
		}
		if n := len(l.Value); n > 20 {
			with(func(r *pair.Request) { r.HeaderLines[i].Value = strings.Trim(l.Value[:n/2], " ") })
		}
	}
	return out
}
