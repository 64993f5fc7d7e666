package authzbench

import (
	"context"
	"fmt"
	"strings"

	"github.com/cedar-policy/cedar-go"
	cedartypes "github.com/cedar-policy/cedar-go/types"
	"github.com/open-policy-agent/opa/v1/ast"
	"github.com/open-policy-agent/opa/v1/rego"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/rbac"
)

// A Decider is a policy engine under test. Decide includes the conversion of
// the request to the engine's own representation, which a proxy would also have
// to perform.
type Decider interface {
	Decide(r Request) (allowed bool, err error)
}

// EngineConstructors maps the name of each engine to a function that builds its
// Decider from a set of rules.
var EngineConstructors = map[string]func([]PortableAllowRule) (Decider, error){
	"gowaypoint": newAuthzEngine,
	"cedar-go":   newCedarPolicyEngine,
	"OPA":        newOPA,
}

// authzEngine is the Decider for package authz. It reuses one authz.Request, as
// a waypoint does, which already has the request in that form.
type authzEngine struct {
	policySet      *authz.PolicySet
	request        authz.Request
	clientIdentity clientIdentityState
}

type clientIdentityState string

func (s *clientIdentityState) FilterState(key string) (string, bool) {
	return string(*s), key == authz.PeerPrincipal
}

func newAuthzEngine(rules []PortableAllowRule) (Decider, error) {
	set, err := rbac.Compile(RulesToRBAC(rules))
	if err != nil {
		return nil, err
	}
	e := &authzEngine{policySet: set, request: authz.Request{HTTP: true, PathNormalized: true, Authority: "shop:8080"}}
	e.request.FilterState = &e.clientIdentity
	return e, nil
}

func (e *authzEngine) Decide(r Request) (bool, error) {
	e.request.Method = r.Method
	e.request.Path = r.Path
	e.clientIdentity = clientIdentityState(r.Principal)
	return e.policySet.Decide(&e.request).Allowed, nil
}

// cedarEngine is the Decider for Cedar's Go library. It has one Cedar policy
// for each rule.
type cedarEngine struct{ policySet *cedar.PolicySet }

func newCedarPolicyEngine(rules []PortableAllowRule) (Decider, error) {
	set := cedar.NewPolicySet()
	for _, r := range rules {
		var p cedar.Policy
		text := fmt.Sprintf(
			`permit (principal == Workload::%q, action == Action::%q, resource) when { context.path like %q };`,
			r.Principal, r.Method, r.PathPrefix+"*")
		if err := p.UnmarshalCedar([]byte(text)); err != nil {
			return nil, fmt.Errorf("%s: %w", r.Name, err)
		}
		set.Add(cedar.PolicyID(r.Name), &p)
	}
	return cedarEngine{set}, nil
}

func (c cedarEngine) Decide(r Request) (bool, error) {
	decision, diagnostic := cedar.Authorize(c.policySet, cedartypes.EntityMap{}, cedar.Request{
		Principal: cedar.NewEntityUID("Workload", cedar.String(r.Principal)),
		Action:    cedar.NewEntityUID("Action", cedar.String(r.Method)),
		Resource:  cedar.NewEntityUID("Service", "shop"),
		Context:   cedar.NewRecord(cedar.RecordMap{"path": cedar.String(r.Path)}),
	})
	if len(diagnostic.Errors) > 0 {
		return false, fmt.Errorf("cedar: %v", diagnostic.Errors[0])
	}
	return bool(decision), nil
}

// opaEngine is the Decider for Open Policy Agent's Go library. It has one Rego
// rule for each rule. OPA's compiler indexes the rules by the values that they
// compare.
type opaEngine struct{ query rego.PreparedEvalQuery }

func newOPA(rules []PortableAllowRule) (Decider, error) {
	var module strings.Builder
	module.WriteString("package mesh\n\ndefault allow := false\n")
	for _, r := range rules {
		fmt.Fprintf(&module,
			"\nallow if {\n\tinput.method == %q\n\tinput.principal == %q\n\tstartswith(input.path, %q)\n}\n", r.Method,
			r.Principal, r.PathPrefix)
	}
	query, err := rego.New(rego.Query("data.mesh.allow"),
		rego.Module("mesh.rego", module.String())).PrepareForEval(context.Background())
	return opaEngine{query}, err
}

func (o opaEngine) Decide(r Request) (bool, error) {
	input := ast.NewObject(
		ast.Item(ast.StringTerm("method"), ast.StringTerm(r.Method)),
		ast.Item(ast.StringTerm("principal"), ast.StringTerm(r.Principal)),
		ast.Item(ast.StringTerm("path"), ast.StringTerm(r.Path)))
	results, err := o.query.Eval(context.Background(), rego.EvalParsedInput(input))
	return results.Allowed(), err
}
