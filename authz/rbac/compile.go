package rbac

import (
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"sync"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz"
)

// Compile makes a PolicySet of RBAC rules. Rules without policies are a set that denies everything (ALLOW) or nothing
// (DENY, LOG). Nil rules, which mean that nothing is enforced, give a nil set.
//
// audit_logging_options change no verdict; [AuditOf] has them.
//
// An error names the policy and the field; then the caller must refuse the traffic.
func Compile(rules *rbacv3.RBAC) (*authz.PolicySet, error) {
	if rules == nil {
		return nil, nil
	}
	if !fastValidate(rules) {
		if err := validateMessage(rules); err != nil {
			return nil, err
		}
	}
	t, err := translateRules(rules, httpLayer)
	if err != nil {
		return nil, err
	}
	return t.compile()
}

// layer is what a filter works on. Envoy refuses header rules in the network filter, which sees none.
type filterLayer uint8

const (
	httpLayer filterLayer = iota
	networkLayer
)

// validate refuses what the API's own constraints forbid, which Envoy refuses too, and fields that this build does not
// know.
func validateMessage(m interface {
	proto.Message
	Validate() error
}) error {
	// Side by side: of a large set, each of the two takes about as long as translating it.
	unknown := make(chan error, 1)
	go func() { unknown <- rejectUnknownFields(m) }()
	if err := m.Validate(); err != nil {
		return err
	}
	return <-unknown
}

// translation is what a set of rules, or a matcher tree, says in the terms of package authz.
type translation struct {
	action   authz.Action
	policies []authz.Policy
	audit    *Audit

	// A matcher tree has these in place of the three above.
	isTree       bool
	rules        []authz.Rule
	hasLogAction bool // one of the rules logs
}

func (t *translation) compile() (*authz.PolicySet, error) {
	if t.isTree {
		return authz.CompileOrdered(t.rules)
	}
	return authz.Compile(t.action, t.policies)
}

// names are those that a decision may have. The denial of a tree where Envoy can't go on has none.
func (t *translation) policyNames() []string {
	var names []string
	for i := range t.policies {
		names = append(names, t.policies[i].Name)
	}
	for i := range t.rules {
		if name := t.rules[i].Policy.Name; name != "" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func translateRules(rules *rbacv3.RBAC, l filterLayer) (*translation, error) {
	action, err := translateAction(rules.GetAction())
	if err != nil {
		return nil, wrapField("action", err)
	}
	t := &translation{action: action}
	if t.audit, err = translateAudit(rules.GetAuditLoggingOptions()); err != nil {
		return nil, wrapField("audit_logging_options", err)
	}
	names := slices.Sorted(maps.Keys(rules.GetPolicies())) // sorted, so that of several errors it is always the same
	t.policies = make([]authz.Policy, len(names))
	err = runInParallel(len(names), func(from, to int) error {
		for i := from; i < to; i++ {
			p, err := translatePolicy(rules.GetPolicies()[names[i]], l)
			if err != nil {
				return fmt.Errorf("policy %q: %w", names[i], err)
			}
			p.Name = names[i]
			t.policies[i] = p
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return t, nil
}

// inParts does n things on all processors, if there are many, and returns the first error in their order.
func runInParallel(n int, do func(from, to int) error) error {
	const minParallel = 1_000
	if n < minParallel {
		return do(0, n)
	}
	parts := runtime.GOMAXPROCS(0)
	errs := make([]error, parts)
	var wg sync.WaitGroup
	for i := range parts {
		wg.Go(func() { errs[i] = do(i*n/parts, (i+1)*n/parts) })
	}
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

func translateAction(a rbacv3.RBAC_Action) (authz.Action, error) {
	switch a {
	case rbacv3.RBAC_ALLOW:
		return authz.Allow, nil
	case rbacv3.RBAC_DENY:
		return authz.Deny, nil
	case rbacv3.RBAC_LOG:
		return authz.Log, nil
	}
	return 0, fmt.Errorf("unknown value %d", a)
}

func translatePolicy(p *rbacv3.Policy, l filterLayer) (authz.Policy, error) {
	switch {
	case p.GetCondition() != nil:
		return authz.Policy{}, unsupportedFieldError("condition", "CEL")
	case p.GetCheckedCondition() != nil:
		return authz.Policy{}, unsupportedFieldError("checked_condition", "CEL")
	case p.GetCelConfig() != nil:
		return authz.Policy{}, unsupportedFieldError("cel_config", "CEL")
	}
	permissions, err := translateList("permissions", p.GetPermissions(), l, translatePermission)
	if err != nil {
		return authz.Policy{}, err
	}
	principals, err := translateList("principals", p.GetPrincipals(), l, translatePrincipal)
	return authz.Policy{Permissions: permissions, Principals: principals}, err
}

// each compiles a list, and says in an error which element it is about.
func translateList[M any](
	field string, list []M, l filterLayer, compile func(M, filterLayer) (authz.Clause, error),
) ([]authz.Clause, error) {
	clauses := make([]authz.Clause, 0, len(list))
	for i, m := range list {
		c, err := compile(m, l)
		if err != nil {
			return nil, wrapField(fmt.Sprintf("%s[%d]", field, i), err)
		}
		clauses = append(clauses, c)
	}
	return clauses, nil
}

// fieldError says where in a message an error is, with the path growing from the inside out.
type fieldError struct {
	path string
	err  error
}

func (e *fieldError) Error() string { return e.path + ": " + e.err.Error() }
func (e *fieldError) Unwrap() error { return e.err }

// at puts a field before the path of an error; nil stays nil.
func wrapField(field string, err error) error {
	if err == nil {
		return nil
	}
	if inner, ok := err.(*fieldError); ok { //nolint:errorlint // a path wrapped in other words has ended
		return &fieldError{field + "." + inner.path, inner.err}
	}
	return &fieldError{field, err}
}

// errNotSupported is in every error about a field that is known but not implemented.
var errNotSupported = errors.New("not supported")

func unsupportedFieldError(field, hint string) error {
	return wrapField(field, fmt.Errorf("%w (%s)", errNotSupported, hint))
}
