package rbac

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
)

// readsServerName tells whether a network filter's decision may depend on the SNI. Of a matcher tree, which istiod does not make, it is assumed.
func readsServerName(c *networkv3.RBAC) bool {
	if c.GetMatcher() != nil || c.GetShadowMatcher() != nil {
		return true
	}
	for _, rules := range []*rbacv3.RBAC{c.GetRules(), c.GetShadowRules()} {
		for _, policy := range rules.GetPolicies() {
			if policy.GetCondition() != nil || policy.GetCheckedCondition() != nil ||
				slices.ContainsFunc(policy.GetPermissions(), permissionReadsServerName) {
				return true
			}
		}
	}
	return false
}

func permissionReadsServerName(p *rbacv3.Permission) bool {
	switch rule := p.GetRule().(type) {
	case *rbacv3.Permission_RequestedServerName:
		return true
	case *rbacv3.Permission_AndRules:
		return slices.ContainsFunc(rule.AndRules.GetRules(), permissionReadsServerName)
	case *rbacv3.Permission_OrRules:
		return slices.ContainsFunc(rule.OrRules.GetRules(), permissionReadsServerName)
	case *rbacv3.Permission_NotRule:
		return permissionReadsServerName(rule.NotRule)
	case *rbacv3.Permission_Matcher:
		return true // an extension
	}
	return false
}

// decideByName decides. A name with a dot at its end, which no TLS client should send (RFC 6066, 3), is another one to Envoy and the same to many
// servers: it has to pass both with and without its dot.
func decideWithSNIVariants(set *authz.PolicySet, r *authz.Request) authz.Decision {
	d := set.Decide(r)
	if d.Allowed && strings.HasSuffix(r.ServerName, ".") {
		name := r.ServerName
		r.ServerName = name[:len(name)-1]
		if other := set.Decide(r); !other.Allowed {
			return other // and r is what the reason is about
		}
		r.ServerName = name
	}
	return d
}
