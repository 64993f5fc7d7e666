package lint

import (
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
)

// A prover answers questions about the overlap of rules and values with the
// solver. Every finding about overlap needs its proof. A false result means "not
// proved", not "disproved".
type prover struct {
	*dnf.Translator
	target istio.Target
	rules  map[enforcedRule]solver.Formula
	// compiled counts the rules and value lists that were given to the solver.
	compiled int
}

const (
	// proofSteps is the solver's reserve for hard questions. It is small because
	// lint asks thousands of questions.
	proofSteps = solver.DefaultSteps / 100
	// maxCompiledPerProver bounds the memory of a solver, which forgets nothing.
	// Policies that are compared with each other are usually adjacent in the input.
	maxCompiledPerProver = 2000
)

// unprovable stands for a condition about which nothing can be proved, such as one
// that istiod rejects. The solver has no formula with this value.
const unprovable solver.Formula = 0

func newProver(t istio.Target) *prover {
	s := solver.New(solver.Options{Steps: proofSteps})
	return &prover{
		Translator: dnf.NewTranslator(s, t),
		target:     t,
		rules:      map[enforcedRule]solver.Formula{},
	}
}

// prover returns a prover that has not given up. It may replace the previous one,
// so formulas are not valid across calls.
func (l *linter) prover() *prover {
	current := l.currentProver
	if current != nil && current.Err() != nil {
		l.abandonedProofs++
		current = nil
	}
	if current == nil || current.compiled > maxCompiledPerProver {
		l.currentProver = newProver(l.dummyProxy())
	}
	return l.currentProver
}

// countAbandonedProofs returns the number of proofs that were too hard so far.
func (l *linter) countAbandonedProofs() int {
	if l.currentProver != nil && l.currentProver.Err() != nil {
		return l.abandonedProofs + 1
	}
	return l.abandonedProofs
}

// isImpossible reports whether no request satisfies all conditions.
func (c *prover) isImpossible(conditions ...solver.Formula) bool {
	if slices.Contains(conditions, unprovable) {
		return false
	}
	_, found := c.Solve(conditions...)
	return !found && c.Err() == nil
}

// isPossible reports whether some request satisfies condition. A rule or value that
// nothing matches overlaps with nothing and is covered by everything, but that is
// not what is wrong with it.
func (c *prover) isPossible(condition solver.Formula) bool {
	if condition == unprovable {
		return false
	}
	_, found := c.Solve(condition)
	return found
}

// A valueList holds values of one field of a policy in namespace. A request
// matches the list if it matches any of the values.
type valueList struct {
	field     *dnf.Constraint
	namespace string
	values    []string
}

// only returns a list for the same field that has only value.
func (v valueList) only(value string) valueList {
	v.values = []string{value}
	return v
}

func (c *prover) matchesValues(v valueList) solver.Formula {
	field := v.field.With(v.values, nil)
	if dependsOnIstioVersion(field) {
		return unprovable
	}
	c.compiled++
	f, err := c.Formula(solver.View{}, v.namespace, field)
	if err != nil {
		return unprovable
	}
	return f
}

// dependsOnIstioVersion reports whether t has a method that is not in upper case.
// It matches real requests only with recent releases of Istio.
func dependsOnIstioVersion(t dnf.Constraint) bool {
	hasLowerCase := func(method string) bool { return method != strings.ToUpper(method) }
	return t.Attribute.Kind == dnf.Method && slices.ContainsFunc(slices.Concat(t.Values, t.NotValues), hasLowerCase)
}

// differsAtZtunnel reports whether t has a namespace with an inner or a second
// wildcard. The solver expands that as Envoy does, but ztunnel takes it literally.
func differsAtZtunnel(t dnf.Constraint) bool {
	hasInnerWildcard := func(v string) bool {
		return strings.Count(v, "*") > 1 || strings.Contains(strings.Trim(v, "*"), "*")
	}
	return canonicalFieldName(&t) == "namespaces" && slices.ContainsFunc(slices.Concat(t.Values, t.NotValues), hasInnerWildcard)
}

// valuesCover reports whether wide matches every request that narrow matches.
func (c *prover) valuesCover(wide, narrow valueList) bool {
	return c.isImpossible(c.matchesValues(narrow), -c.matchesValues(wide))
}

// valuesAreDisjoint reports whether no request matches both a and b.
func (c *prover) valuesAreDisjoint(a, b valueList) bool {
	return c.isImpossible(c.matchesValues(a), c.matchesValues(b))
}

// canMatchValues reports whether some request matches v.
func (c *prover) canMatchValues(v valueList) bool { return c.isPossible(c.matchesValues(v)) }

// A policyRule is one element of a policy's spec.rules.
type policyRule struct {
	policy *lintedPolicy
	index  int
}

// An enforcement is a translation of rules by istiod. Each gives a rule another
// meaning.
type enforcement uint8

const (
	forHTTP enforcement = iota
	// For TCP, an ALLOW rule is dropped if any of its parts has an HTTP attribute.
	// Other rules lose only those attributes.
	forTCP
	// ztunnel also lacks some fields, and its rules depend on the patch release.
	forZtunnel
)

type enforcedRule struct {
	policyRule
	translation
}

// A translation is an enforcement by one release.
type translation struct {
	enforcement
	release istio.Version
}

// A reach describes the traffic to which a policy can apply. HTTP requests are
// always included.
type reach struct {
	anyTCPPort bool
	tcpPorts   []uint16 // unused if anyTCPPort is true
	// ztunnelReleases lists the releases of the ztunnels that may enforce the policy.
	ztunnelReleases []istio.Version
}

// reachOf returns the traffic to which p can apply. It includes whatever the input
// does not rule out.
func (l *linter) reachOf(p *lintedPolicy) reach {
	if len(p.targetRefs) == 0 {
		r := reach{anyTCPPort: true}
		if l.mayApplyAtZtunnel(p) {
			r.ztunnelReleases = l.manifests.Mesh.Releases()
		}
		return r
	}
	var r reach
	for _, target := range p.targetRefs {
		ports := l.manifests.Ports(target)
		if len(ports) == 0 {
			return reach{anyTCPPort: true}
		}
		for _, port := range ports {
			if !port.HTTP || l.manifests.IsSniffed(target, port.Number) {
				r.tcpPorts = append(r.tcpPorts, port.Number)
			}
		}
	}
	return r
}

// mayApplyAtZtunnel reports whether ztunnel may enforce p, which has no targetRefs.
func (l *linter) mayApplyAtZtunnel(p *lintedPolicy) bool {
	if !p.isAllow() && !p.isDeny() {
		return false
	}
	enforcers := l.findPolicyEnforcers(&p.Policy.Policy).By
	if slices.ContainsFunc(enforcers, func(by istio.EnforcedBy) bool { return by.Enforcer == istio.ByZtunnel }) {
		return true
	}
	labels := p.Spec.GetSelector().GetMatchLabels()
	isForGateway := len(labels) > 0 && l.manifests.IsGateway(p.Namespace, labels)
	isMeshWide := p.Namespace == l.manifests.RootNamespace()
	isForSidecars := !isMeshWide && l.manifests.DataplaneMode(p.Namespace) == istio.HasSidecar
	return !isForGateway && !isForSidecars
}

// rulesCover reports whether the rules in others together match all traffic within
// r that own matches. Without others, it reports whether own matches nothing.
func (c *prover) rulesCover(others []policyRule, own policyRule, r reach) bool {
	covers := func(e translation, within solver.Formula) bool {
		var matches []solver.Formula
		for _, other := range others {
			if f := c.matchesRule(other, e); f != unprovable {
				matches = append(matches, f)
			}
		}
		return c.isImpossible(c.matchesRule(own, e), within, -c.Or(matches...))
	}
	if !covers(c.overHTTP(), solver.True) {
		return false
	}
	if tcp := c.dialsTCPPort(r); tcp != solver.False && !covers(c.overTCP(), tcp) {
		return false
	}
	return allMatch(r.ztunnelReleases, func(v istio.Version) bool {
		return covers(translation{forZtunnel, v}, solver.True)
	})
}

// overHTTP returns the translation for the HTTP ports of a waypoint or a sidecar.
func (c *prover) overHTTP() translation { return translation{forHTTP, c.target.Version} }

// overTCP returns the translation for their other ports.
func (c *prover) overTCP() translation { return translation{forTCP, c.target.Version} }

// dialsTCPPort returns the condition that a client dials a TCP port within r.
func (c *prover) dialsTCPPort(r reach) solver.Formula {
	if r.anyTCPPort {
		return solver.True
	}
	var ports []solver.Formula
	for _, port := range r.tcpPorts {
		ports = append(ports, c.PortIs(port))
	}
	return c.Or(ports...)
}

// matchesRule returns the condition that traffic matches r.
func (c *prover) matchesRule(r policyRule, e translation) solver.Formula {
	key := enforcedRule{r, e}
	f, known := c.rules[key]
	if !known {
		f = c.compileRule(r, e)
		c.rules[key] = f
		c.compiled++
	}
	return f
}

// compileRule translates the whole rule r, because istiod does not treat its
// alternatives independently.
func (c *prover) compileRule(r policyRule, e translation) solver.Formula {
	for _, alternative := range r.alternatives() {
		if slices.ContainsFunc(alternative.Constraints, dependsOnIstioVersion) {
			return unprovable
		}
		if e.enforcement == forZtunnel && slices.ContainsFunc(alternative.Constraints, differsAtZtunnel) {
			return unprovable
		}
	}
	// AUDIT and CUSTOM rules match as DENY rules do.
	spec := &securityv1beta1.AuthorizationPolicy{
		Action: securityv1beta1.AuthorizationPolicy_DENY,
		Rules:  r.policy.Spec.GetRules()[r.index : r.index+1],
	}
	if r.policy.isAllow() {
		spec.Action = securityv1beta1.AuthorizationPolicy_ALLOW
	}
	target := c.target
	target.Version = e.release
	target.TCP = e.enforcement == forTCP || e.enforcement == forZtunnel
	target.Workload = &istio.Workload{Namespace: r.policy.Namespace, Mode: istio.HasSidecar}
	if e.enforcement == forZtunnel {
		target.Workload.Mode = istio.Ambient
	}
	chain, err := compileChain(istio.Policy{Namespace: r.policy.Namespace, Name: "rule", Spec: spec}, target)
	if err != nil {
		return unprovable
	}
	if len(chain) == 0 {
		return solver.False
	}
	return c.AnyRule(chain[0].Enforced, solver.View{TCP: target.TCP})
}

// alternatives returns the ways in which r can match, one for each combination of
// its "from" and "to" entries.
func (r policyRule) alternatives() []dnf.ExpandedRule {
	all := r.policy.expandedRules
	byRule := func(a dnf.ExpandedRule, index int) int { return a.RuleIndex - index }
	start, _ := slices.BinarySearchFunc(all, r.index, byRule)
	end, _ := slices.BinarySearchFunc(all, r.index+1, byRule)
	return all[start:end]
}
