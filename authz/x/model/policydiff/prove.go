package policydiff

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A prover asks the solver for the requests whose decision changes.
type prover struct {
	*comparison
	found *recorder

	possible    map[conjunction]bool // the results of isPossible
	differing   []*casePair
	unconfirmed []query.Query // examples for which the evaluator sees no change
}

// whyNotProved returns the reason why the search may have missed a change, or "".
func (pr *prover) whyNotProved() string {
	switch err := pr.solver.Err(); {
	case err != nil:
		return err.Error()
	case pr.before.Normalization != pr.after.Normalization && !pr.settings.TCP:
		return "the path normalization changes"
	case pr.unconfirmed != nil:
		return "a decision depends on something that the solver does not model, such as a rewritten path or a header from a claim"
	}
	return ""
}

type conjunction struct{ a, b solver.Formula }

// isPossible reports whether a request can satisfy a and b. It caches the result,
// because many paths share a proxy.
func (pr *prover) isPossible(a, b solver.Formula) bool {
	key := conjunction{a, b}
	if _, known := pr.possible[key]; !known {
		_, pr.possible[key] = pr.solver.Solve(a, b)
	}
	return pr.possible[key]
}

// prove adds an example of each edited rule that changes a decision.
func (pr *prover) prove() error {
	classes, err := pr.requestClasses()
	if err != nil {
		return err
	}
	for _, class := range classes {
		bypasses, err := pr.newBypasses(class)
		if err != nil {
			return err
		}
		for _, one := range slices.Concat(pr.casePairs(class), bypasses) {
			one.allowsMore.Before = pr.findDifferences(one, sideBefore)
			one.allowsMore.After = pr.findDifferences(one, sideAfter)
			if one.allowsMore.Before != nil || one.allowsMore.After != nil {
				pr.differing = append(pr.differing, one)
			}
		}
	}
	return nil
}

// findDifferences returns the differences in which the side permissive of one allows
// more, and adds an example of each.
func (pr *prover) findDifferences(one *casePair, permissive side) (found []solver.Difference) {
	own, other := one.cases.at(permissive), one.cases.at(permissive.other())
	noEarlierRule := solver.True
	for _, d := range pr.solver.Differences(own.Gate, other.Gate) {
		if !pr.isPossible(d.Goals[0], d.Goals[1]) {
			continue
		}
		if len(found) > 0 && !isSameKind(d, found[len(found)-1]) {
			noEarlierRule = solver.True
		}
		// The first rule that matches decides. If the example of a rule for all methods
		// matched an earlier one for GET, the report would show only the one for GET.
		hasExample := noEarlierRule != solver.True && pr.addExample(permissive, d.Goals, one.when, noEarlierRule)
		if hasExample || pr.addExample(permissive, d.Goals, one.when) {
			found = append(found, d)
			noEarlierRule = pr.solver.And(-d.Goals[0], noEarlierRule)
		}
	}
	return found
}

// isSameKind reports whether the rules of a and b have the same role, such as that of an
// ALLOW rule at the first proxy. Such differences share their other goals.
func isSameKind(a, b solver.Difference) bool { return slices.Equal(a.Goals[1:], b.Goals[1:]) }

// addExample reports whether the solver finds a request. The evaluator must confirm
// that its decision changes, and that the side permissive allows more.
func (pr *prover) addExample(permissive side, goals []solver.Formula, more ...solver.Formula) bool {
	q, ok := pr.solver.Solve(slices.Concat(goals, more)...)
	if !ok {
		return false
	}
	if isPermissive := pr.found.try(&q); !isPermissive.at(permissive) {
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
		for side, differences := range one.allowsMore.all() {
			var kinds []solver.Formula
			asks := one.cases.at(side).Gate.Asks()
			for _, certainty := range pr.certainties(one.class, side) {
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

// certainties divides the requests of class by whether all cases of the permissive side allow
// them, and whether all cases of the other side deny them.
func (c *comparison) certainties(class *requestClass, permissive side) []solver.Formula {
	s := c.solver
	isConditional := func(one proxypath.Case) bool { return one.AppliesWhenText != "" }
	if !slices.ContainsFunc(slices.Concat(class.cases.Before, class.cases.After), isConditional) {
		return []solver.Formula{solver.True}
	}
	var denials, passes []solver.Formula
	for _, one := range class.cases.at(permissive) {
		denials = append(denials, s.And(one.When, -one.Gate.Passes()))
	}
	for _, one := range class.cases.at(permissive.other()) {
		passes = append(passes, s.And(one.When, one.Gate.Passes()))
	}
	mayDeny := s.Or(denials...)
	mayPass := s.Or(passes...)
	return []solver.Formula{s.And(-mayDeny, -mayPass), s.And(-mayDeny, mayPass), s.And(mayDeny, -mayPass)}
}

// proxiesAreEquivalent reports whether only policies were edited, and each proxy
// still decides every request alike, whatever happens to the request on its way.
func (pr *prover) proxiesAreEquivalent() bool {
	before := pr.before.listProxiesOnAllPaths()
	after := pr.after.listProxiesOnAllPaths()
	hasSameProxies := pr.before.fingerprint.proxies == pr.after.fingerprint.proxies && len(before) == len(after)
	if !hasSameProxies || pr.after.seesAccountChanges(pr.options) {
		return false
	}
	seen := map[Pair[*proxypath.ProxyRules]]bool{}
	for i, p := range before {
		was, errBefore := pr.before.CompiledRulesForProxy(p)
		is, errAfter := pr.after.CompiledRulesForProxy(after[i])
		if cmp.Or(errBefore, errAfter) != nil {
			return false
		}
		rules := Pair[*proxypath.ProxyRules]{was, is}
		if seen[rules] {
			continue
		}
		seen[rules] = true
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
