package istio

import (
	"errors"
	"fmt"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	securityv1beta1 "istio.io/api/security/v1beta1"
)

// translator makes one Envoy policy of one rule. Its shape is istiod's:
//
//	permissions  one for each `to`    and_rules[ or_rules[values], not_rule{or_rules[notValues]}, … ]
//	principals   one for each `from`  and_ids[ or_ids[values], not_id{or_ids[notValues]}, … ]
//
// Conditions (`when`) stand at the end of every permission or every principal, whichever their attribute belongs to.
type ruleTranslator struct {
	target      *Target
	namespace   string
	isAllow     bool
	dropReasons []string // what istiod leaves out
	notes       []string // what stands for more than it says
}

// field is an attribute with what it must and must not be.
type ruleField[M any] struct {
	path              string // in the rule, for errors
	values, notValues []string
	httpOnly          bool
	matchValue        func(value string) (M, error)
	matchAllValues    func(values []string) (M, error)   // instead of match: one matcher for all values
	matchField        func(f *ruleField[M]) ([]M, error) // instead of match and all: the matchers of both sides as they stand
}

// refusal is an error of ours, as opposed to one of istiod's, on which istiod leaves something out.
type unsupportedError struct{ error }

func unsupportedf(format string, args ...any) error {
	return unsupportedError{fmt.Errorf(format, args...)}
}

// errLeftOut says that istiod leaves out the whole rule; the reason has been recorded.
var errRuleDropped = errors.New("rule left out")

// rule translates a rule. Nil stands for one that istiod leaves out.
func (t *ruleTranslator) translateRule(r *securityv1beta1.Rule) (*rbacv3.Policy, error) {
	p, err := t.buildPolicy(r)
	if errors.Is(err, errRuleDropped) {
		return nil, nil
	}
	return p, err
}

func (t *ruleTranslator) buildPolicy(r *securityv1beta1.Rule) (*rbacv3.Policy, error) {
	if r == nil {
		return nil, t.dropRule("the rule is null")
	}
	permissions, principals, err := t.splitConditions(r.GetWhen())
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

// conditions sorts the conditions of a rule into those of what is asked for and of who asks.
func (t *ruleTranslator) splitConditions(
	when []*securityv1beta1.Condition,
) ([]ruleField[*rbacv3.Permission], []ruleField[*rbacv3.Principal], error) {
	var permissions []ruleField[*rbacv3.Permission]
	var principals []ruleField[*rbacv3.Principal]
	for i, c := range when {
		path := fmt.Sprintf("when[%d]", i)
		if f, ok := permissionCondition(path, c); ok {
			permissions = append(permissions, f)
		} else if f, ok := t.principalCondition(path, c); ok {
			principals = append(principals, f)
		} else {
			return nil, nil, t.dropRule(fmt.Sprintf("%s.key: unknown attribute %q", path, c.GetKey()))
		}
	}
	return permissions, principals, nil
}

func (t *ruleTranslator) dropRule(reason string) error {
	t.dropReasons = append(t.dropReasons, reason+": the rule is ignored")
	return errRuleDropped
}

// collect turns fields into the parts of an and. A value that cannot be translated is left out where that makes the policy
// stricter (DENY, AUDIT, CUSTOM), and takes the rule with it where leaving it out would make the policy looser (ALLOW). On
// a TCP port that is so for all attributes of HTTP.
func fieldMatchers[M any](t *ruleTranslator, fields []ruleField[M], or func([]M) M, not func(M) M) ([]M, error) {
	var out []M
	for i := range fields {
		f := &fields[i]
		if f.httpOnly && t.target.TCP && len(f.values)+len(f.notValues) > 0 {
			if t.isAllow {
				t.dropReasons = append(t.dropReasons,
					f.path+" applies only to HTTP, so on a TCP port the rule allows nothing")
				return nil, errRuleDropped
			}
			t.dropReasons = append(t.dropReasons,
				f.path+" applies only to HTTP, so on a TCP port the rule is enforced without it")
			continue
		}
		if f.matchField != nil {
			parts, err := f.matchField(f)
			if err != nil {
				return nil, err
			}
			out = append(out, parts...)
			continue
		}
		values, err := f.valuesMatcher(t, f.values, or)
		if err != nil {
			return nil, err
		}
		out = append(out, values...)
		values, err = f.valuesMatcher(t, f.notValues, or)
		if err != nil {
			return nil, err
		}
		for _, m := range values {
			out = append(out, not(m))
		}
	}
	return out, nil
}

// side is one matcher for the values of one side, or none where there are none left.
func (f *ruleField[M]) valuesMatcher(t *ruleTranslator, values []string, or func([]M) M) ([]M, error) {
	if len(values) == 0 {
		return nil, nil
	}
	if f.matchAllValues != nil {
		m, err := f.matchAllValues(values)
		if err != nil {
			return nil, t.dropValue(f.path, err)
		}
		return []M{m}, nil
	}
	var list []M
	for _, v := range values {
		m, err := f.matchValue(v)
		if err == nil {
			list = append(list, m)
		} else if err := t.dropValue(f.path, err); err != nil {
			return nil, err
		}
	}
	if len(list) == 0 {
		return nil, nil
	}
	return []M{or(list)}, nil
}

// drop records a value that istiod leaves out. The error it returns ends the rule.
func (t *ruleTranslator) dropValue(path string, err error) error {
	if errors.As(err, new(unsupportedError)) {
		return fmt.Errorf("%s: %w", path, err)
	}
	if t.isAllow {
		return t.dropRule(fmt.Sprintf("%s: %v", path, err))
	}
	t.dropReasons = append(t.dropReasons, fmt.Sprintf("%s: %v: the rule is enforced without this value", path, err))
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
