package rbac

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
)

// readsServerName reports whether the decision of the network filter c may
// depend on the SNI. It assumes so for a matcher tree, which istiod does not
// generate.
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
		return true // an extension might read the SNI
	}
	return false
}

// authorizeSNIForms returns the decision of set for r. If the SNI ends in a
// dot, r must be allowed both with and without the dot. TLS clients should not
// send a trailing dot (RFC 6066, section 3). Envoy treats such a name as
// different, but many servers treat it as the same name.
func authorizeSNIForms(set *authz.PolicySet, r *authz.Request) authz.Decision {
	d := set.Decide(r)
	if d.Allowed && strings.HasSuffix(r.ServerName, ".") {
		name := r.ServerName
		r.ServerName = name[:len(name)-1]
		if other := set.Decide(r); !other.Allowed {
			// Leave r without the dot, so that the explanation matches this
			// decision.
			return other
		}
		r.ServerName = name
	}
	return d
}
