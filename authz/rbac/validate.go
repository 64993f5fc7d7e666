package rbac

import (
	"errors"
	"maps"
	"slices"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"
)

// passesFastUnknownFieldCheck reports whether rules certainly has no unknown
// fields. It traverses the messages that istiod generates without using
// reflection, which would take most of the compile time for 100,000 policies.
// It returns false for any other message. A false result is inconclusive, and
// rejectUnknownFields then performs the full check.
//
// Each function below must cover every message-typed field of its message.
// TestUnknownFieldCheckCoversAllNestedRBACMessages fails if the API gains
// another one.
func passesFastUnknownFieldCheck(rules *rbacv3.RBAC) bool {
	if !hasNoUnknownFields(rules) || rules.GetAuditLoggingOptions() != nil {
		return false
	}
	for _, p := range rules.GetPolicies() {
		if !policyHasOnlyKnownFields(p) {
			return false
		}
	}
	return true
}

// isValidProtoWithoutReflection reports whether rules certainly satisfies the
// protobuf validation constraints and has no unknown fields. A false result is
// inconclusive, and the caller must then run validateProtoMessage. The function
// performs both checks in a single pass over each policy, and checks many
// policies in parallel. Each pass is expensive because 100,000 policies do not
// fit in the CPU caches.
func isValidProtoWithoutReflection(rules *rbacv3.RBAC) bool {
	_, known := rbacv3.RBAC_Action_name[int32(rules.GetAction())]
	if !known || !hasNoUnknownFields(rules) || rules.GetAuditLoggingOptions() != nil {
		return false
	}
	policies := slices.Collect(maps.Values(rules.GetPolicies()))
	return runInParallel(len(policies), func(from, to int) error {
		for _, p := range policies[from:to] {
			if !policyHasOnlyKnownFields(p) {
				return errNeedsFullProtoValidation
			}
			if err := p.Validate(); err != nil {
				return err
			}
		}
		return nil
	}) == nil
}

var errNeedsFullProtoValidation = errors.New("not surely valid")

func policyHasOnlyKnownFields(p *rbacv3.Policy) bool {
	return p != nil && hasNoUnknownFields(p) && p.GetCondition() == nil && p.GetCheckedCondition() == nil &&
		p.GetCelConfig() == nil &&
		allSatisfy(p.GetPermissions(), isKnownPermission) &&
		allSatisfy(p.GetPrincipals(), isKnownPrincipal)
}

// hasNoUnknownFields reports whether m itself has no unknown fields. It does
// not check nested messages.
func hasNoUnknownFields(m proto.Message) bool { return len(m.ProtoReflect().GetUnknown()) == 0 }

func allSatisfy[M any](list []M, known func(M) bool) bool {
	for _, m := range list {
		if !known(m) {
			return false
		}
	}
	return true
}

func isKnownPermission(p *rbacv3.Permission) bool {
	if p == nil || !hasNoUnknownFields(p) {
		return false
	}
	switch rule := p.GetRule().(type) {
	case *rbacv3.Permission_AndRules:
		return rule.AndRules != nil && hasNoUnknownFields(rule.AndRules) &&
			allSatisfy(rule.AndRules.GetRules(), isKnownPermission)
	case *rbacv3.Permission_OrRules:
		return rule.OrRules != nil && hasNoUnknownFields(rule.OrRules) &&
			allSatisfy(rule.OrRules.GetRules(), isKnownPermission)
	case *rbacv3.Permission_NotRule:
		return isKnownPermission(rule.NotRule)
	case *rbacv3.Permission_Any, *rbacv3.Permission_DestinationPort:
		return true
	case *rbacv3.Permission_Header:
		return isKnownHeaderMatcher(rule.Header)
	case *rbacv3.Permission_UrlPath:
		return pathMatcherFieldsKnown(rule.UrlPath)
	}
	return false
}

func isKnownPrincipal(p *rbacv3.Principal) bool {
	if p == nil || !hasNoUnknownFields(p) {
		return false
	}
	switch id := p.GetIdentifier().(type) {
	case *rbacv3.Principal_AndIds:
		return id.AndIds != nil && hasNoUnknownFields(id.AndIds) &&
			allSatisfy(id.AndIds.GetIds(), isKnownPrincipal)
	case *rbacv3.Principal_OrIds:
		return id.OrIds != nil && hasNoUnknownFields(id.OrIds) &&
			allSatisfy(id.OrIds.GetIds(), isKnownPrincipal)
	case *rbacv3.Principal_NotId:
		return isKnownPrincipal(id.NotId)
	case *rbacv3.Principal_Any:
		return true
	case *rbacv3.Principal_Header:
		return isKnownHeaderMatcher(id.Header)
	case *rbacv3.Principal_UrlPath:
		return pathMatcherFieldsKnown(id.UrlPath)
	case *rbacv3.Principal_FilterState:
		m := id.FilterState
		text, ok := m.GetMatcher().(*matcherv3.FilterStateMatcher_StringMatch)
		return ok && hasNoUnknownFields(m) && isKnownStringMatcher(text.StringMatch)
	}
	return false
}

func pathMatcherFieldsKnown(m *matcherv3.PathMatcher) bool {
	return m != nil && hasNoUnknownFields(m) && isKnownStringMatcher(m.GetPath())
}

func isKnownHeaderMatcher(m *routev3.HeaderMatcher) bool {
	if m == nil || !hasNoUnknownFields(m) {
		return false
	}
	switch match := m.GetHeaderMatchSpecifier().(type) {
	case nil, *routev3.HeaderMatcher_PresentMatch:
		return true
	case *routev3.HeaderMatcher_StringMatch:
		return isKnownStringMatcher(match.StringMatch)
	}
	return false
}

func isKnownStringMatcher(m *matcherv3.StringMatcher) bool {
	if m == nil || !hasNoUnknownFields(m) {
		return false
	}
	switch match := m.GetMatchPattern().(type) {
	case *matcherv3.StringMatcher_Exact, *matcherv3.StringMatcher_Prefix, *matcherv3.StringMatcher_Suffix,
		*matcherv3.StringMatcher_Contains:
		return true
	case *matcherv3.StringMatcher_SafeRegex:
		return match.SafeRegex != nil && hasNoUnknownFields(match.SafeRegex) && match.SafeRegex.GetEngineType() == nil
	}
	return false
}
