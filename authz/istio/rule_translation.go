package istio

import (
	"errors"
	"fmt"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	securityv1beta1 "istio.io/api/security/v1beta1"
)

// A ruleTranslator translates one rule of an AuthorizationPolicy into one Envoy
// RBAC policy. The result has the same structure as istiod's:
//
//	permissions  one per "to"    and_rules[ or_rules[values], not_rule{or_rules[notValues]}, ... ]
//	principals   one per "from"  and_ids[ or_ids[values], not_id{or_ids[notValues]}, ... ]
//
// Conditions ("when") are appended to every permission or to every principal,
// depending on their attribute.
type ruleTranslator struct {
	target          *Target
	policyNamespace string
	isAllowPolicy   bool
	dropped         []string
	broadValues     []string
}

// A ruleField holds one field of an AuthorizationPolicy rule together with its
// negated form, such as paths and notPaths. It also holds the functions that
// convert the field's values to Envoy RBAC matchers. M is the matcher type: an
// RBAC permission or an RBAC principal.
type ruleField[M any] struct {
	fieldPath         string // field path in the rule, for errors
	values, notValues []string
	httpOnly          bool
	buildValueMatcher func(value string) (M, error)
	// buildListMatcher, if set, is used instead of buildValueMatcher. It
	// returns a single matcher for a list of values.
	buildListMatcher func(values []string) (M, error)
	// buildFieldMatchers, if set, is used instead of buildValueMatcher and
	// buildListMatcher. It returns the final matchers for both values and
	// notValues.
	buildFieldMatchers func(f *ruleField[M]) ([]M, error)
}

// An unsupportedFieldError reports a policy field that the selected istiod
// version does not support. Unlike other translation errors, which only drop
// the affected value or rule as istiod does, it makes the whole translation
// fail.
type unsupportedFieldError struct{ error }

func unsupportedFieldErrorf(format string, args ...any) error {
	return unsupportedFieldError{fmt.Errorf(format, args...)}
}

// errIstiodDropsRule indicates that istiod drops the whole rule. The reason has
// already been recorded in ruleTranslator.dropped.
var errIstiodDropsRule = errors.New("rule left out")

// translateRule translates r into an RBAC policy. It returns nil and no error
// if istiod drops the rule.
func (t *ruleTranslator) translateRule(r *securityv1beta1.Rule) (*rbacv3.Policy, error) {
	p, err := t.buildPolicy(r)
	if errors.Is(err, errIstiodDropsRule) {
		return nil, nil
	}
	return p, err
}

func (t *ruleTranslator) buildPolicy(r *securityv1beta1.Rule) (*rbacv3.Policy, error) {
	if r == nil {
		return nil, t.dropRule("the rule is null")
	}
	permissions, principals, err := t.translateWhenConditions(r.GetWhen())
	if err != nil {
		return nil, err
	}
	out := &rbacv3.Policy{}
	tos := r.GetTo()
	if len(tos) == 0 {
		tos = []*securityv1beta1.Rule_To{nil}
	}
	for i, to := range tos {
		parts, err := fieldMatchers(t, append(t.operationFields(fmt.Sprintf("to[%d].operation", i), to.GetOperation()),
			permissions...), orPermissions, notPermission)
		if err != nil {
			return nil, err
		}
		if len(parts) == 0 {
			parts = []*rbacv3.Permission{anyPermission()}
		}
		out.Permissions = append(out.Permissions, &rbacv3.Permission{
			Rule: &rbacv3.Permission_AndRules{AndRules: &rbacv3.Permission_Set{Rules: parts}},
		})
	}
	froms := r.GetFrom()
	if len(froms) == 0 {
		froms = []*securityv1beta1.Rule_From{nil}
	}
	for i, from := range froms {
		parts, err := fieldMatchers(t, append(t.sourceFields(fmt.Sprintf("from[%d].source", i), from.GetSource()),
			principals...), orPrincipals, notPrincipal)
		if err != nil {
			return nil, err
		}
		if len(parts) == 0 {
			parts = []*rbacv3.Principal{anyPrincipal()}
		}
		out.Principals = append(out.Principals, &rbacv3.Principal{
			Identifier: &rbacv3.Principal_AndIds{AndIds: &rbacv3.Principal_Set{Ids: parts}},
		})
	}
	return out, nil
}

// translateWhenConditions translates the conditions of a rule and splits them
// into permission fields, which test the operation, and principal fields, which
// test the client.
func (t *ruleTranslator) translateWhenConditions(
	when []*securityv1beta1.Condition,
) ([]ruleField[*rbacv3.Permission], []ruleField[*rbacv3.Principal], error) {
	var permissions []ruleField[*rbacv3.Permission]
	var principals []ruleField[*rbacv3.Principal]
	for i, c := range when {
		path := fmt.Sprintf("when[%d]", i)
		if f, ok := translatePermissionCondition(path, c); ok {
			permissions = append(permissions, f)
		} else if f, ok := t.translatePrincipalCondition(path, c); ok {
			principals = append(principals, f)
		} else {
			return nil, nil, t.dropRule(fmt.Sprintf("%s.key: unknown attribute %q", path, c.GetKey()))
		}
	}
	return permissions, principals, nil
}

func (t *ruleTranslator) dropRule(reason string) error {
	t.dropped = append(t.dropped, reason+": the rule is ignored")
	return errIstiodDropsRule
}

// fieldMatchers converts the fields of an AuthorizationPolicy rule to Envoy
// RBAC matchers, all of which must match.
//
// Some values cannot be converted, including every HTTP attribute on a TCP
// port. A DENY, AUDIT or CUSTOM rule is converted without such values, which
// makes the policy stricter. An ALLOW rule is dropped entirely, because
// omitting only the value could allow more requests.
func fieldMatchers[M any](t *ruleTranslator, fields []ruleField[M], or func([]M) M, not func(M) M) ([]M, error) {
	var out []M
	for i := range fields {
		f := &fields[i]
		if f.httpOnly && t.target.TCP && len(f.values)+len(f.notValues) > 0 {
			if t.isAllowPolicy {
				t.dropped = append(t.dropped,
					f.fieldPath+" applies only to HTTP, so on a TCP port the rule allows nothing")
				return nil, errIstiodDropsRule
			}
			t.dropped = append(t.dropped,
				f.fieldPath+" applies only to HTTP, so on a TCP port the rule is enforced without it")
			continue
		}
		if f.buildFieldMatchers != nil {
			parts, err := f.buildFieldMatchers(f)
			if err != nil {
				return nil, err
			}
			out = append(out, parts...)
			continue
		}
		values, err := f.buildMatcherForAnyValue(t, f.values, or)
		if err != nil {
			return nil, err
		}
		out = append(out, values...)
		values, err = f.buildMatcherForAnyValue(t, f.notValues, or)
		if err != nil {
			return nil, err
		}
		for _, m := range values {
			out = append(out, not(m))
		}
	}
	return out, nil
}

// buildMatcherForAnyValue converts a list of policy values to one Envoy RBAC
// matcher that succeeds if any value matches. The list is either f.values or
// f.notValues. The matcher is returned as a one-element slice. Invalid values
// are dropped, and the slice is empty if no values remain.
func (f *ruleField[M]) buildMatcherForAnyValue(t *ruleTranslator, values []string, or func([]M) M) ([]M, error) {
	if len(values) == 0 {
		return nil, nil
	}
	if f.buildListMatcher != nil {
		m, err := f.buildListMatcher(values)
		if err != nil {
			return nil, t.recordDroppedValue(f.fieldPath, err)
		}
		return []M{m}, nil
	}
	var list []M
	for _, v := range values {
		m, err := f.buildValueMatcher(v)
		if err == nil {
			list = append(list, m)
		} else if err := t.recordDroppedValue(f.fieldPath, err); err != nil {
			return nil, err
		}
	}
	if len(list) == 0 {
		return nil, nil
	}
	return []M{or(list)}, nil
}

// recordDroppedValue handles a policy value that cannot be translated and that
// istiod would omit. path is the value's field path, and err is the cause. It
// returns nil if translation can continue without the value. It returns an
// error if the field is unsupported, or if the whole rule must be dropped
// because it is an ALLOW rule.
func (t *ruleTranslator) recordDroppedValue(path string, err error) error {
	if errors.As(err, new(unsupportedFieldError)) {
		return fmt.Errorf("%s: %w", path, err)
	}
	if t.isAllowPolicy {
		return t.dropRule(fmt.Sprintf("%s: %v", path, err))
	}
	t.dropped = append(t.dropped, fmt.Sprintf("%s: %v: the rule is enforced without this value", path, err))
	return nil
}

func anyPermission() *rbacv3.Permission {
	return &rbacv3.Permission{Rule: &rbacv3.Permission_Any{Any: true}}
}

func anyPrincipal() *rbacv3.Principal {
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_Any{Any: true}}
}

func orPermissions(l []*rbacv3.Permission) *rbacv3.Permission {
	return &rbacv3.Permission{Rule: &rbacv3.Permission_OrRules{OrRules: &rbacv3.Permission_Set{Rules: l}}}
}

func notPermission(p *rbacv3.Permission) *rbacv3.Permission {
	return &rbacv3.Permission{Rule: &rbacv3.Permission_NotRule{NotRule: p}}
}

func orPrincipals(l []*rbacv3.Principal) *rbacv3.Principal {
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_OrIds{OrIds: &rbacv3.Principal_Set{Ids: l}}}
}

func notPrincipal(p *rbacv3.Principal) *rbacv3.Principal {
	return &rbacv3.Principal{Identifier: &rbacv3.Principal_NotId{NotId: p}}
}
