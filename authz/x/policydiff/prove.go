package policydiff

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/solver"
	"github.com/gowaypoint/gowaypoint/internal/istioname"
)

// A prover asks the solver for the requests whose decision changes.
type prover struct {
	*comparison
	found *recorder

	possible    map[[2]solver.Formula]bool // the results of isPossible
	differing   []*contrast
	unconfirmed []query.Query // examples for which the evaluator sees no change
}

// whyNotProved returns the reason why the search may have missed a change, or "".
func (pr *prover) whyNotProved() string {
	switch err := pr.solver.Err(); {
	case err != nil:
		return err.Error()
	case pr.was.Normalization != pr.is.Normalization && !pr.settings.TCP:
		return "the path normalization changes"
	case pr.unconfirmed != nil:
		return "a decision depends on something that the solver does not model, such as a rewritten path or a header from a claim"
	}
	return ""
}

// A flow is a set of requests that have the same paths, except for routes.
type flow struct {
	cases   [2][]proxypath.Case
	senders []solver.Formula
}

// A contrast is a pair of paths that the same requests take.
type contrast struct {
	flow  *flow
	cases [2]proxypath.Case
	when  solver.Formula
	// loosened[i] holds the differences for which side i is known to admit more.
	loosened [2][]solver.Difference
	// changed[i] describes all requests of loosened[i]. It is set by nameValues.
	changed [2]solver.Formula
}

func (c *comparison) flows() ([]*flow, error) {
	var all []*flow
	byKey := map[string]*flow{}
	ports := c.ports()
	for _, client := range c.clientClasses() {
		for _, port := range ports {
			f := &flow{}
			key := client.former
			for side, ev := range []*evaluator{c.was, c.is} {
				o := ev.pathOptions
				o.ClientIdentity = client.identity
				o.Port = port
				o.TCP = o.TCP || c.settings.TCP
				var sent solver.View
				if side == oldSide && client.former != "" {
					o.ClientIdentity = client.former
					sent.Fix(solver.Identity, istioname.Scheme+client.former)
				}
				plan, err := ev.PossibleProxyPaths(o)
				if err == nil {
					f.cases[side], err = ev.model.Cases(plan, sent)
				}
				if err != nil {
					return nil, fmt.Errorf("%s: %w", []string{"before", "after"}[side], err)
				}
				for _, one := range f.cases[side] {
					key += fmt.Sprintln(side, one.When, one.AppliesWhenText, one.Backend, one.BackendPort,
						describeCase(&one))
				}
			}
			if byKey[key] == nil {
				byKey[key] = f
				all = append(all, f)
			}
			senders := client.members
			if port != 0 {
				senders = c.solver.And(senders, c.solver.PortIs(port))
			}
			byKey[key].senders = append(byKey[key].senders, senders)
		}
	}
	return all, nil
}

func describeCase(c *proxypath.Case) string {
	key := c.Gate.Key()
	for i := range c.Proxies {
		key += ";" + c.Proxies[i].String()
	}
	return key
}

// contrasts returns the pairs of paths that must agree if no decision in f changes.
// A request has a path for each condition that the input leaves open. It is compared
// with the path for the same condition, or with all paths if there is none.
func (pr *prover) contrasts(f *flow) (all []*contrast) {
	s := pr.solver
	byKey := map[[2]string]*contrast{}
	whens := map[*contrast][]solver.Formula{}
	add := func(a, b proxypath.Case, when ...solver.Formula) {
		if a.Gate.Key() == b.Gate.Key() {
			return
		}
		key := [2]string{describeCase(&a), describeCase(&b)}
		if byKey[key] == nil {
			byKey[key] = &contrast{flow: f, cases: [2]proxypath.Case{a, b}}
			all = append(all, byKey[key])
		}
		whens[byKey[key]] = append(whens[byKey[key]], s.And(when...))
	}
	hasSameConditions := slices.EqualFunc(f.cases[oldSide], f.cases[newSide], func(a, b proxypath.Case) bool {
		return a.When == b.When && a.AppliesWhenText == b.AppliesWhenText
	})
	if hasSameConditions {
		for i, a := range f.cases[oldSide] {
			add(a, f.cases[newSide][i], a.When)
		}
	} else {
		before, hadCondition := pr.mergeCases(f.cases[oldSide])
		after, hasCondition := pr.mergeCases(f.cases[newSide])
		for _, a := range before {
			for _, b := range after {
				isPair := solver.True
				if a.AppliesWhenText != b.AppliesWhenText {
					isPair = -s.And(s.Or(hasCondition[a.AppliesWhenText]...), s.Or(hadCondition[b.AppliesWhenText]...))
				}
				if a.Gate.Key() == b.Gate.Key() {
					continue
				}
				if pr.isPossible(s.And(a.When, b.When), isPair) {
					add(a, b, a.When, b.When, isPair)
				}
			}
		}
	}
	for _, one := range all {
		one.when = s.And(s.Or(whens[one]...), s.Or(f.senders...))
	}
	return all
}

// mergeCases joins the cases that differ only in their routes. It also returns the
// requests that have a path for each condition.
func (c *comparison) mergeCases(all []proxypath.Case) ([]proxypath.Case, map[string][]solver.Formula) {
	var merged []proxypath.Case
	whens := map[string][]solver.Formula{}
	for _, one := range all {
		key := one.AppliesWhenText + describeCase(&one)
		if whens[key] == nil {
			merged = append(merged, one)
		}
		whens[key] = append(whens[key], one.When)
	}
	byCondition := map[string][]solver.Formula{}
	for i := range merged {
		one := &merged[i]
		one.When = c.solver.Or(whens[one.AppliesWhenText+describeCase(one)]...)
		byCondition[one.AppliesWhenText] = append(byCondition[one.AppliesWhenText], one.When)
	}
	return merged, byCondition
}

// isPossible reports whether a request can satisfy a and b. It caches the result,
// because many paths share a proxy.
func (pr *prover) isPossible(a, b solver.Formula) bool {
	key := [2]solver.Formula{a, b}
	if _, known := pr.possible[key]; !known {
		_, pr.possible[key] = pr.solver.Solve(a, b)
	}
	return pr.possible[key]
}

// prove adds an example of each edited rule that changes a decision.
func (pr *prover) prove() error {
	flows, err := pr.flows()
	if err != nil {
		return err
	}
	for _, f := range flows {
		bypasses, err := pr.newBypasses(f)
		if err != nil {
			return err
		}
		for _, one := range slices.Concat(pr.contrasts(f), bypasses) {
			for side := range 2 {
				for _, d := range pr.solver.Differences(one.cases[side].Gate, one.cases[otherSide(side)].Gate) {
					if !pr.isPossible(d.Goals[0], d.Goals[1]) {
						continue
					}
					hasExample := pr.addExample(side, d.Goals, one.when)
					if hasExample {
						one.loosened[side] = append(one.loosened[side], d)
					}
				}
			}
			if one.loosened[oldSide] != nil || one.loosened[newSide] != nil {
				pr.differing = append(pr.differing, one)
			}
		}
	}
	return nil
}

// addExample reports whether the solver finds a request. The evaluator must confirm
// that its decision changes, and which side is the looser one.
func (pr *prover) addExample(looser int, goals []solver.Formula, more ...solver.Formula) bool {
	q, ok := pr.solver.Solve(slices.Concat(goals, more)...)
	if !ok {
		return false
	}
	loosens := pr.found.try(&q)
	if !loosens.in(looser) {
		pr.unconfirmed = append(pr.unconfirmed, q)
	}
	return true
}

// Each deleted DENY rule can expose each ALLOW rule. Beyond one example for every
// edited rule, the list is limited to what a person might read, and to about half a
// second of searching.
const (
	maxFurtherChanges  = 200
	maxFurtherSearches = 2000
)

// listFurtherChanges divides each difference by whether it depends on open
// conditions or on a provider, and by the ALLOW rule that decides.
func (pr *prover) listFurtherChanges() {
	s := pr.solver
	limit := len(pr.found.report.Changes) + maxFurtherChanges
	searches := 0
	for _, one := range pr.differing {
		for side, differences := range one.loosened {
			var kinds []solver.Formula
			asks := one.cases[side].Gate.Asks()
			for _, certainty := range pr.certainties(one.flow, side) {
				kinds = append(kinds, s.And(certainty, -asks))
				if asks != solver.False {
					kinds = append(kinds, s.And(certainty, asks))
				}
			}
			for _, d := range differences {
				for _, kind := range kinds {
					hasExample := true // prove found it
					if len(kinds) > 1 {
						hasExample = pr.addExample(side, d.Goals, one.when, kind)
					}
					if !hasExample || len(d.AllowedBy) < 2 {
						continue
					}
					noEarlierRule := solver.True
					for i := range d.AllowedBy {
						searches++
						if searches > maxFurtherSearches || len(pr.found.report.Changes) >= limit {
							pr.found.report.Capped = true
							break
						}
						pr.addExample(side, slices.Concat(d.AllowedBy[i:i+1], d.Goals), one.when, kind, noEarlierRule)
						noEarlierRule = s.And(-d.AllowedBy[i], noEarlierRule)
					}
				}
			}
		}
	}
}

// certainties divides the requests of f by whether all paths of the looser side admit
// them, and whether all paths of the other side deny them.
func (c *comparison) certainties(f *flow, looser int) []solver.Formula {
	s := c.solver
	isConditional := func(one proxypath.Case) bool { return one.AppliesWhenText != "" }
	if !slices.ContainsFunc(slices.Concat(f.cases[:]...), isConditional) {
		return []solver.Formula{solver.True}
	}
	var denials, passes []solver.Formula
	for _, one := range f.cases[looser] {
		denials = append(denials, s.And(one.When, -one.Gate.Passes()))
	}
	for _, one := range f.cases[otherSide(looser)] {
		passes = append(passes, s.And(one.When, one.Gate.Passes()))
	}
	mayDeny := s.Or(denials...)
	mayPass := s.Or(passes...)
	return []solver.Formula{s.And(-mayDeny, -mayPass), s.And(-mayDeny, mayPass), s.And(mayDeny, -mayPass)}
}

// proxiesAreEquivalent reports whether only policies were edited, and each proxy
// still decides every request alike, whatever happens to the request on its way.
func (pr *prover) proxiesAreEquivalent() bool {
	before := pr.was.listProxiesOnAllPaths()
	after := pr.is.listProxiesOnAllPaths()
	hasSameProxies := pr.was.layout() == pr.is.layout() && len(before) == len(after)
	if !hasSameProxies || pr.is.seesAccountChanges(pr.options) {
		return false
	}
	seen := map[[2]*proxypath.ProxyRules]bool{}
	for i, p := range before {
		was, errBefore := pr.was.CompiledRulesForProxy(p)
		is, errAfter := pr.is.CompiledRulesForProxy(after[i])
		if cmp.Or(errBefore, errAfter) != nil {
			return false
		}
		if seen[[2]*proxypath.ProxyRules{was, is}] {
			continue
		}
		seen[[2]*proxypath.ProxyRules{was, is}] = true
		v := solver.View{TCP: p.Target.TCP || p.Enforcer == istio.ByZtunnel}
		a := pr.solver.Gate(was.AuthzFilterChain, v)
		b := pr.solver.Gate(is.AuthzFilterChain, v)
		for _, d := range slices.Concat(pr.solver.Differences(a, b), pr.solver.Differences(b, a)) {
			if pr.isPossible(d.Goals[0], d.Goals[1]) && pr.isPossible(d.Goals[0], pr.solver.And(d.Goals[1:]...)) {
				return false
			}
		}
	}
	return pr.solver.Err() == nil
}
