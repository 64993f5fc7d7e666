package conformance

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
)

// A translation holds settings of istiod that the input may not show.
type translation struct {
	version           istio.Version
	trustDomains      []string
	multipleProviders bool
}

// translations returns the settings that istiod may have, the likeliest first.
func (c *ruleChecker) translations(t *istio.Target) (all []translation) {
	if c.lastProved != nil {
		all = append(all, *c.lastProved)
	}
	versions := append([]istio.Version{t.Version}, istio.DistinctVersions()...)
	domains := [][]string{t.TrustDomains}
	if c.set.MeshConfig == nil && c.trustDomains != nil && !slices.Equal(c.trustDomains, t.TrustDomains) {
		domains = append(domains, c.trustDomains)
	}
	for _, v := range versions {
		for _, d := range domains {
			all = append(all, translation{version: v, trustDomains: d})
			if len(t.Providers) > 1 {
				all = append(all, translation{version: v, trustDomains: d, multipleProviders: true})
			}
		}
	}
	return all
}

// checkChain compares one filter chain with the policies of t.
func (c *ruleChecker) checkChain(t *manifest.Target, port uint16, chain *manifest.FilterChain) (RuleResult, error) {
	loaded, err := compileLoadedRules(chain)
	if err != nil {
		var r RuleResult
		r.suspect(err.Error())
		return r, nil
	}
	if len(loaded.testsInternalIP) > 0 && c.isUnfixedMatrixCase(t.Object) {
		loaded.testsInternalIP = nil
	}
	target := t.Target
	target.TCP = !chain.IsHTTP
	closest, err := c.proveClosest(target, port, chain.PathOptions, loaded)
	if err != nil {
		return RuleResult{}, err
	}
	r := closest.RuleResult
	root := c.set.RootNamespace()
	if differs(r) && loaded.namespaces[root] && !c.set.HasNamespace(root) {
		r.suspect("the waypoint has policies from the root namespace " + root + ", which is not in the input")
	}
	c.compareSettings(&r, t, chain, closest.rules, loaded)
	if r.Status == RulesProved && loaded.foreignFilter != "" {
		r.doubt(fmt.Sprintf("the policies' rules agree, but the RBAC filter %q comes from an EnvoyFilter", loaded.foreignFilter))
	}
	if r.Status == RulesProved && len(loaded.testsInternalIP) > 0 && c.userAgent() != gowaypointUserAgent {
		r.suspect("with these rules, Envoy compares ipBlocks and source.ip with an address of its own")
	}
	if closest.Status == RulesProved {
		r.defects = c.findDefects(&target, closest.rules, loaded)
	}
	return r, nil
}

// isUnfixedMatrixCase reports whether service is a part of the matrix whose
// decisions require a later Istio release.
func (c *ruleChecker) isUnfixedMatrixCase(service istio.Object) bool {
	name, isOfMatrix := strings.CutPrefix(service.Name, GeneratedResourceNamePrefix)
	if !isOfMatrix {
		return false
	}
	if c.matrixCases == nil {
		c.matrixCases = matrixCases(service.Namespace)
	}
	return slices.ContainsFunc(c.matrixCases, func(m matrixCase) bool {
		return m.Name == name && predates(c.options.Version, m.FixedIn)
	})
}

// proveClosest compares loaded with each translation of the policies of target, and
// returns the result of the one that fits best. The example of another would only
// show how releases differ.
func (c *ruleChecker) proveClosest(
	target istio.Target, port uint16, paths pathnorm.Options, loaded *loadedRules,
) (*proof, error) {
	if _, err := istio.Compile(c.set.PoliciesFor(&target), target); err != nil {
		return nil, c.set.LocateErrors(err)
	}
	names := c.ruleNames(&target, true)
	var closest *proof
	for _, tr := range c.translations(&target) {
		target.Version = tr.version
		target.TrustDomains = tr.trustDomains
		target.MultipleProviders = tr.multipleProviders
		// A release that ignores a policy must not excuse a waypoint that lacks it.
		rules, err := istio.Compile(c.set.PoliciesFor(&target), target)
		if err != nil || !slices.Equal(c.ruleNames(&target, true), names) {
			continue
		}
		expected, err := rules.Chain()
		if err != nil {
			return nil, err
		}
		p := prove(expected, loaded.chain, solver.Options{
			Default:     query.Query{Port: port, IsTCPConnection: target.TCP},
			TrustDomain: tr.trustDomains[0],
			Paths:       paths,
		})
		p.rules = rules
		if p.Status == RulesProved {
			c.lastProved = &tr
			enforced := c.ruleNames(&target, false)
			p.sortRules(names, func(name string) bool { return p.coversObservers || slices.Contains(enforced, name) })
		}
		if closest == nil || p.isCloserThan(closest) {
			closest = p
		}
		if p.Status == RulesProved && p.OtherRules == nil {
			break
		}
	}
	return closest, nil
}

// ruleNames returns the names of the rules that apply to t. The observers are the
// dry runs and the AUDIT rules.
func (c *ruleChecker) ruleNames(t *istio.Target, withObservers bool) (names []string) {
	for _, p := range c.set.PoliciesFor(t) {
		isObserver := manifest.IsDryRun(&p) || p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_AUDIT
		if !t.IsSelectedBy(p.Namespace, p.Spec) || (isObserver && !withObservers) {
			continue
		}
		for i := range max(len(p.Spec.GetRules()), 1) { // istiod gives an empty policy one rule
			names = append(names, reasontext.RuleName("", authz.Source{Namespace: p.Namespace, Name: p.Name, Rule: i}))
		}
	}
	return names
}

// A proof is the comparison of two chains.
type proof struct {
	RuleResult
	rules           *istio.Rules // the translation that was expected
	distance        int          // the number of rules that only one chain has
	isEquivalent    bool         // a complete search found no difference
	coversObservers bool         // the dry runs and the AUDIT rules are the same too
}

// isCloserThan reports whether the translation of p explains the loaded rules better
// than that of other.
func (p *proof) isCloserThan(other *proof) bool {
	switch {
	case p.Status == RulesProved || other.Status == RulesProved:
		return p.Status == RulesProved
	case p.isEquivalent != other.isEquivalent:
		return p.isEquivalent
	}
	return p.distance < other.distance
}

const onlyEquivalent = "the waypoint's rules are not those of the policies, although the solver found no request that they decide differently"

// prove compares two chains. They count as proved only if they have the same
// formula, as they do on a correct waypoint. The proof therefore does not rest on
// what the search assumes about requests; the search only supplies an example.
func prove(expected, loaded authz.Chain, o solver.Options) *proof {
	isUnnamed := hasUnnamedProvider(loaded)
	for i := range expected {
		stage := &expected[i]
		switch {
		case stage.Provider == "":
		case len(stage.Shadow.Rules(!o.Default.IsTCPConnection)) == 0:
			stage.Provider = "" // a dump shows the provider only in the names of its rules
		case isUnnamed:
			stage.Provider = manifest.UnnamedProvider
		}
	}
	s := solver.New(o)
	var view solver.View
	if o.Default.Port != 0 {
		view.Fixed = map[solver.Attribute]string{solver.Port: fmt.Sprint(o.Default.Port)}
	}
	want := s.Gate(expected, view)
	got := s.Gate(loaded, view)
	p := &proof{distance: len(s.Differences(got, want)) + len(s.Differences(want, got))}
	if want.Key() == got.Key() && s.Err() == nil {
		p.Status = RulesProved
		sameObservers := maps.Equal(observers(s, expected, view), observers(s, loaded, view))
		p.coversObservers = sameObservers && s.Err() == nil
		return p
	}
	p.isEquivalent = true
	p.suspect(onlyEquivalent)
	for _, direction := range []struct {
		looser, stricter *solver.Gate
		reason           string
	}{
		{got, want, "the waypoint's rules allow more than the policies"},
		{want, got, "the waypoint's rules allow less than the policies"},
	} {
		// HBONE requires a client certificate.
		for q := range s.Stopped(direction.looser, direction.stricter, s.Has(view, solver.Identity)) {
			p.isEquivalent = false
			if r, ok := confirm(&q, expected, loaded, o.Paths); ok {
				p.RuleResult = r
				p.Reason = direction.reason
				return p
			}
			p.doubt("the rules differ in a way that the solver cannot turn into a request")
		}
	}
	if s.Err() != nil {
		p.isEquivalent = false
		p.doubt(s.Err().Error())
	}
	return p
}

func hasUnnamedProvider(chain authz.Chain) bool {
	return slices.ContainsFunc(chain, func(s authz.Stage) bool { return s.Provider == manifest.UnnamedProvider })
}

// observers returns the conditions of the rules in chain that decide nothing.
func observers(s *solver.Solver, chain authz.Chain, view solver.View) map[string]solver.Formula {
	all := map[string]solver.Formula{}
	for _, stage := range chain {
		if stage.Shadow != nil && stage.Provider == "" {
			all["dry run "+stage.Shadow.Action().String()] = s.AnyRule(stage.Shadow, view)
		}
		if stage.Enforced.Action() == authz.Log {
			all["audit"] = s.AnyRule(stage.Enforced, view)
		}
	}
	return all
}

// confirm reports whether the evaluator decides q differently with the two chains.
func confirm(q *query.Query, expected, loaded authz.Chain, paths pathnorm.Options) (RuleResult, bool) {
	request, err := q.ToAuthzRequest(paths)
	if err != nil {
		return RuleResult{}, false
	}
	r := RuleResult{Status: RulesDiffer, Request: q.String()}
	var decisions, reasons [2]string
	for i, chain := range []authz.Chain{expected, loaded} {
		x := chain.ExplainTop(request, 1).IfProviderAllows()
		decisions[i] = decisionName(x.Verdict.Allowed)
		var rule string
		reasons[i], rule, _ = describeDecision(&x)
		for _, stage := range chain {
			d := stage.Shadow.Decide(request)
			asksProvider := stage.Provider != "" && d.Policy != ""
			if x.Verdict.Allowed && asksProvider {
				decisions[i] += " if the provider " + stage.Provider + " does"
				rule = reasontext.RuleName(d.Policy, d.Source)
				reasons[i] = rule + " matches"
			}
		}
		r.exampleRules = append(r.exampleRules, rule)
		if strings.HasSuffix(x.Verdict.Policy, "-deny-due-to-bad-CUSTOM-action") {
			reasons[i] += ", and istiod cannot use its provider"
		}
	}
	r.Expected = decisions[0] + ", because " + reasons[0]
	r.Loaded = decisions[1] + ", because " + reasons[1]
	return r, decisions[0] != decisions[1]
}
