package conformance

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// loadedRules holds the RBAC filters that istiod generated from policies.
type loadedRules struct {
	chain         authz.Chain
	namespaces    map[string]bool // of the policies
	foreignFilter string          // the name of some other RBAC filter

	// A CUSTOM rule counts as a test of both attributes, because its provider
	// gets them.
	testsPath, testsRemoteIP bool
	// testsInternalIP lists the policies, as namespace/name, whose rules take the
	// source IP from the connection inside the proxy, as older releases have it.
	testsInternalIP []string
}

// ruleSets returns the enforced rules and the shadow rules of f. Each may be nil.
func ruleSets(f *manifest.EnvoyFilterConfig) (enforced, shadow *rbacv3.RBAC) {
	enforced = cmp.Or(f.HTTPRBAC.GetRules(), f.NetworkRBAC.GetRules())
	shadow = cmp.Or(f.HTTPRBAC.GetShadowRules(), f.NetworkRBAC.GetShadowRules())
	return enforced, shadow
}

// customRulePrefix starts the name that istiod gives a rule of a CUSTOM policy.
const customRulePrefix = "istio-ext-authz"

func compileLoadedRules(chain *manifest.FilterChain) (*loadedRules, error) {
	switch {
	case chain.OverriddenFilter != "":
		return nil, fmt.Errorf("an EnvoyFilter overrides the filter %q on some routes", chain.OverriddenFilter)
	case chain.MissingRoutes != "":
		return nil, errors.New("its routes could override the filters, and the dump lacks them")
	}
	l := &loadedRules{namespaces: map[string]bool{}}
	own := *chain
	own.Filters = nil
	callsProvider := false
	for _, f := range chain.Filters {
		callsProvider = callsProvider || f.Role() == manifest.RoleExtAuthz
		if f.Role() != manifest.RoleRBAC && !strings.Contains(f.Name, string(manifest.RoleRBAC)) {
			continue
		}
		isGenerated, isForeign := l.readRuleNames(&f)
		switch {
		case isForeign && isGenerated:
			return nil, fmt.Errorf("an EnvoyFilter has changed the RBAC filter %q", f.Name)
		case isForeign:
			l.foreignFilter = cmp.Or(f.Name, f.TypeName)
		default:
			own.Filters = append(own.Filters, f)
			l.readAttributes(&f)
		}
	}
	var err error
	if l.chain, err = own.Compile(); err != nil {
		return nil, err
	}
	for i := range l.chain {
		stage := &l.chain[i]
		// The rules must be right as written, which is how Envoy applies them.
		stage.Enforced.KeepHostCase()
		stage.Shadow.KeepHostCase()
		if !callsProvider {
			stage.Provider = ""
		}
	}
	slices.Sort(l.testsInternalIP)
	l.testsInternalIP = slices.Compact(l.testsInternalIP)
	return l, nil
}

// readRuleNames adds the namespaces of the rules in f to l. It reports whether f
// has parts that istiod generated, and whether it has others.
func (l *loadedRules) readRuleNames(f *manifest.EnvoyFilterConfig) (isGenerated, isForeign bool) {
	hasMatcher := cmp.Or(f.HTTPRBAC.GetMatcher(), f.NetworkRBAC.GetMatcher()) != nil
	hasIstioName := strings.HasPrefix(f.Name, "envoy.filters.")
	isForeign = f.Disabled || f.TypeName == "" || !hasIstioName || hasMatcher
	enforced, shadow := ruleSets(f)
	for _, rules := range []*rbacv3.RBAC{enforced, shadow} {
		for name := range rules.GetPolicies() {
			source, ok := authz.ParseSource(name)
			l.namespaces[source.Namespace] = true
			isGenerated = isGenerated || ok
			isForeign = isForeign || !ok
		}
	}
	return isGenerated, isForeign
}

// readAttributes records the attributes on which the decisions of f depend.
func (l *loadedRules) readAttributes(f *manifest.EnvoyFilterConfig) {
	enforced, shadow := ruleSets(f)
	deciding := enforced.GetPolicies()
	if enforced.GetAction() == rbacv3.RBAC_LOG {
		return
	}
	if hasCustomRules(shadow) {
		l.testsPath = true
		l.testsRemoteIP = true
		deciding = shadow.GetPolicies()
	}
	for name, rule := range deciding {
		if slices.ContainsFunc(rule.GetPermissions(), permissionTestsPath) {
			l.testsPath = true
		}
		visitPrincipals(rule.GetPrincipals(), func(p *rbacv3.Principal) {
			l.testsPath = l.testsPath || p.GetHeader().GetName() == pathHeader
			l.testsRemoteIP = l.testsRemoteIP || p.GetRemoteIp() != nil
			if p.GetDirectRemoteIp() != nil {
				source, _ := authz.ParseSource(name) // istiod generated it
				l.testsInternalIP = append(l.testsInternalIP, source.Namespace+"/"+source.Name)
			}
		})
	}
}

func hasCustomRules(rules *rbacv3.RBAC) bool {
	for name := range rules.GetPolicies() {
		if strings.HasPrefix(name, customRulePrefix) {
			return true
		}
	}
	return false
}

const pathHeader = ":path"

func permissionTestsPath(p *rbacv3.Permission) bool {
	if p.GetUrlPath() != nil || p.GetUriTemplate() != nil || p.GetHeader().GetName() == pathHeader {
		return true
	}
	if negated := p.GetNotRule(); negated != nil {
		return permissionTestsPath(negated)
	}
	parts := cmp.Or(p.GetAndRules(), p.GetOrRules())
	return slices.ContainsFunc(parts.GetRules(), permissionTestsPath)
}

// visitPrincipals calls visit for the given principals and for all of their parts.
func visitPrincipals(principals []*rbacv3.Principal, visit func(*rbacv3.Principal)) {
	for _, p := range principals {
		visit(p)
		if negated := p.GetNotId(); negated != nil {
			visitPrincipals([]*rbacv3.Principal{negated}, visit)
		}
		visitPrincipals(cmp.Or(p.GetAndIds(), p.GetOrIds()).GetIds(), visit)
	}
}
