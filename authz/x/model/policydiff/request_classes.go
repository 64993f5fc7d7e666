package policydiff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A proof must cover every request, whichever proxies it passes. This file pairs the old
// proxies of all requests with the new ones.

// A requestClass is a set of requests that pass the same proxies, except for routes.
type requestClass struct {
	cases   Pair[[]proxypath.Case]
	members []solver.Formula // one for each client class and port
}

// A casePair is an old and a new sequence of proxies that the same requests pass.
type casePair struct {
	class *requestClass
	cases Pair[proxypath.Case]
	when  solver.Formula
	// allowsMore holds the differences for which each side is known to allow more.
	allowsMore Pair[[]solver.Difference]
	// changed describes all requests of allowsMore. It is set by nameValues.
	changed Pair[solver.Formula]
}

// requestClasses divides all requests by their clients and ports.
func (c *comparison) requestClasses() (all []*requestClass, err error) {
	type classKey struct {
		formerClient string
		cases        Pair[string]
	}
	byKey := map[classKey]*requestClass{}
	ports := c.ports()
	for _, client := range c.clientClasses() {
		for _, port := range ports {
			class := &requestClass{}
			key := classKey{formerClient: client.former}
			for side, ev := range c.evaluators().all() {
				o := ev.pathOptions
				o.ClientIdentity = client.identity
				o.Port = port
				o.TCP = o.TCP || c.settings.TCP
				var sent solver.View
				if side == sideBefore && client.former != "" {
					o.ClientIdentity = client.former
					sent.Fix(solver.Identity, istioname.Scheme+client.former)
				}
				cases, err := ev.cases(o, sent)
				if err != nil {
					return nil, fmt.Errorf("%s: %w", side, err)
				}
				class.cases.set(side, cases)
				key.cases.set(side, fingerprintOfCases(cases))
			}
			if byKey[key] == nil {
				byKey[key] = class
				all = append(all, class)
			}
			members := client.members
			if port != 0 {
				members = c.solver.And(members, c.solver.PortIs(port))
			}
			byKey[key].members = append(byKey[key].members, members)
		}
	}
	return all, nil
}

// cases returns the sequences of proxies that the requests of o may pass.
func (ev *evaluator) cases(o proxypath.Options, sent solver.View) ([]proxypath.Case, error) {
	plan, err := ev.PossibleProxyPaths(o)
	if err != nil {
		return nil, err
	}
	return ev.model.Cases(plan, sent)
}

// casePairs returns the pairs of cases that must agree if no decision in class changes.
// A request has a case for each condition that the input leaves open. It is compared
// with the case for the same condition, or with all cases if there is none.
func (pr *prover) casePairs(class *requestClass) (all []*casePair) {
	s := pr.solver
	byKey := map[Pair[string]]*casePair{}
	whens := map[*casePair][]solver.Formula{}
	add := func(a, b proxypath.Case, when ...solver.Formula) {
		if a.Gate.Key() == b.Gate.Key() {
			return
		}
		key := Pair[string]{fingerprintOfProxies(&a), fingerprintOfProxies(&b)}
		if byKey[key] == nil {
			byKey[key] = &casePair{class: class, cases: Pair[proxypath.Case]{a, b}}
			all = append(all, byKey[key])
		}
		whens[byKey[key]] = append(whens[byKey[key]], s.And(when...))
	}
	hasSameConditions := slices.EqualFunc(class.cases.Before, class.cases.After, func(a, b proxypath.Case) bool {
		return a.When == b.When && a.AppliesWhenText == b.AppliesWhenText
	})
	if hasSameConditions {
		for i, a := range class.cases.Before {
			add(a, class.cases.After[i], a.When)
		}
	} else {
		before, hadCondition := pr.mergeCases(class.cases.Before)
		after, hasCondition := pr.mergeCases(class.cases.After)
		for _, a := range before {
			for _, b := range after {
				if haveExclusiveSetups(a, b, before) && haveExclusiveSetups(a, b, after) {
					continue
				}
				isPair := solver.True
				if a.AppliesWhenText != b.AppliesWhenText {
					isPair = -s.And(s.Or(hasCondition[a.AppliesWhenText]...), s.Or(hadCondition[b.AppliesWhenText]...))
				}
				if a.Gate.Key() != b.Gate.Key() && pr.isPossible(s.And(a.When, b.When), isPair) {
					add(a, b, a.When, b.When, isPair)
				}
			}
		}
	}
	for _, one := range all {
		one.when = s.And(s.Or(whens[one]...), s.Or(class.members...))
	}
	return all
}

// haveExclusiveSetups reports whether the setups of a and b are alternatives among the cases
// of one revision. If they are in both revisions, the edit does not turn one into the other.
func haveExclusiveSetups(a, b proxypath.Case, all []proxypath.Case) bool {
	has := func(setup string) bool {
		return slices.ContainsFunc(all, func(one proxypath.Case) bool { return one.Setup == setup })
	}
	isNested := strings.HasPrefix(a.Setup, b.Setup) || strings.HasPrefix(b.Setup, a.Setup)
	return !isNested && has(a.Setup) && has(b.Setup)
}

// mergeCases joins the cases that differ only in their routes. It also returns the
// requests that have a path for each condition.
func (c *comparison) mergeCases(all []proxypath.Case) ([]proxypath.Case, map[string][]solver.Formula) {
	type caseKey struct{ condition, proxies string }
	keyOf := func(one *proxypath.Case) caseKey { return caseKey{one.AppliesWhenText, fingerprintOfProxies(one)} }
	var merged []proxypath.Case
	whens := map[caseKey][]solver.Formula{}
	for _, one := range all {
		key := keyOf(&one)
		if whens[key] == nil {
			merged = append(merged, one)
		}
		whens[key] = append(whens[key], one.When)
	}
	byCondition := map[string][]solver.Formula{}
	for i := range merged {
		one := &merged[i]
		one.When = c.solver.Or(whens[keyOf(one)]...)
		byCondition[one.AppliesWhenText] = append(byCondition[one.AppliesWhenText], one.When)
	}
	return merged, byCondition
}
