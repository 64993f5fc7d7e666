package proxypath

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A Model does for all requests at once what [Evaluator.Evaluate] does for one. It
// is not safe for concurrent use.
type Model struct {
	evaluator *Evaluator
	solver    *solver.Solver
	gates     map[string]*solver.Gate // of proxies and of whole paths
}

// NewModel returns a Model whose formulas belong to s. It disregards the fields of e
// that replace authentication.
func NewModel(e *Evaluator, s *solver.Solver) *Model { return &Model{e, s, map[string]*solver.Gate{}} }

// A Case is a path with the rules that requests meet on it.
type Case struct {
	*ProxySequence
	// When is the condition that the routes send a request along this path.
	When  solver.Formula
	Gate  *solver.Gate
	Views []solver.View // of each proxy
}

// Cases returns all paths of plan, for a client that sends requests as in sent.
func (m *Model) Cases(plan *Chains, sent solver.View) ([]Case, error) {
	root := plan.routed
	if root == nil {
		root = &branch{paths: plan.Paths}
	}
	all := m.appendCases(nil, root, solver.True, sent)
	for i := range all {
		var err error
		c := &all[i]
		if c.Gate, c.Views, err = m.Gate(c.Proxies, plan.DestinationPort, sent); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func (m *Model) appendCases(all []Case, b *branch, when solver.Formula, v solver.View) []Case {
	for i := range b.paths {
		all = append(all, Case{ProxySequence: &b.paths[i], When: when})
	}
	for _, f := range b.forks {
		chosen := f.conditions(m.solver, v)
		for i, rule := range f.rules {
			all = m.appendCases(all, f.next[i], m.solver.And(m.solver.Or(chosen[rule]...), when), rule.ApplyToView(v))
		}
	}
	return all
}

// conditions returns the ways in which [fork.choose] arrives at each result.
func (f *fork) conditions(s *solver.Solver, v solver.View) map[*mesh.Rule][]solver.Formula {
	chosen := map[*mesh.Rule][]solver.Formula{}
	undecided := solver.True
	for _, host := range f.hosts {
		var decided []solver.Formula
		reached := HostMatches(s, v, host.Host)
		for _, rule := range host.Table {
			matches := rule.Formula(s, v)
			if slices.Contains(f.rules, rule) {
				decided = append(decided, s.And(matches, reached))
				chosen[rule] = append(chosen[rule], s.And(matches, reached, undecided))
			}
			reached = s.And(-matches, reached)
		}
		undecided = s.And(-s.Or(decided...), undecided)
	}
	chosen[nil] = []solver.Formula{undecided}
	return chosen
}

// HostMatches returns the condition that a route for the host pattern serves a request.
func HostMatches(s *solver.Solver, v solver.View, pattern string) solver.Formula {
	if pattern == "*" {
		return solver.True
	}
	p, err := authz.Regex("(?i)" + strings.Replace(regexp.QuoteMeta(pattern), `\*`, "[^:]*", 1) + "(:.*)?")
	if err != nil {
		return solver.False // it is too long for a host
	}
	return s.Matches(v, solver.Host, &p)
}

// Gate returns the rules that a request to port meets at the proxies, and how each
// of them sees it.
func (m *Model) Gate(proxies []Proxy, port uint16, forwarded solver.View) (*solver.Gate, []solver.View, error) {
	s := m.solver
	var gates []*solver.Gate
	var views []solver.View
	for i := range proxies {
		p := &proxies[i]
		rules, err := m.evaluator.CompiledRulesForProxy(p)
		if err != nil {
			return nil, nil, err
		}
		seen := p.view(forwarded, port)
		switch {
		case p.RejectionReason != "":
			gates = append(gates, s.Denying(solver.True))
		case seen.TCP:
		case len(rules.JWTRules) > 0:
			g, keepsToken := jwtsim.Gate(s, seen, rules.JWTRules)
			gates = append(gates, g)
			jwtsim.ForwardView(&seen, rules.JWTRules)
			jwtsim.ForwardView(&forwarded, rules.JWTRules)
			forwarded.TokenRemoved = append(slices.Clip(forwarded.TokenRemoved), -keepsToken)
		case !m.evaluator.verifiesTokens(rules):
			seen.TokenRemoved = []solver.Formula{solver.True}
		}
		key := fmt.Sprintf("%p %#v", rules, seen)
		if m.gates[key] == nil {
			m.gates[key] = s.Gate(rules.AuthzFilterChain, seen)
		}
		gates = append(gates, m.gates[key])
		views = append(views, seen)
	}
	key := ""
	for _, g := range gates {
		key += g.Key() + ";"
	}
	if m.gates[key] == nil {
		m.gates[key] = s.Join(gates...)
	}
	return m.gates[key], views, nil
}

// view is like [Proxy.ToRequestAsReceived] for all requests to port.
func (p *Proxy) view(v solver.View, port uint16) solver.View {
	seen := p.ToRequestAsReceived(query.Query{})
	v.TCP = seen.IsTCPConnection
	// The client's own port stays a variable, so that all ports share the formulas.
	switch {
	case p.Port == 0:
		v.Fix(solver.Port, "")
	case p.Port != port:
		v.Fix(solver.Port, fmt.Sprint(p.Port))
	}
	v.AtPod = p.Enforcer != istio.ByWaypoint
	if p.ReceivesPlaintext || p.WaypointIdentity != "" {
		v.Fix(solver.Identity, seen.Identity())
	}
	if p.WaypointIdentity != "" {
		v.Fix(solver.SourceIP, "")
	}
	for _, rule := range p.PrecedingRules {
		v = rule.ApplyToView(v)
	}
	return v
}

// ListenerPorts returns the ports of a destination that is a gateway, if the paths
// depend on them.
func (c *Chains) ListenerPorts() []uint16 { return c.listenerPorts }
