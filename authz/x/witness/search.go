package witness

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A Searcher looks for a request with a given value, among all that the policies
// tell apart. It is not safe for concurrent use.
type Searcher struct {
	g          *requestGenerator
	matchers   map[*dnf.Constraint]*singleAttributeMatcher
	candidates map[dnf.RequestAttribute][]candidate
}

// NewSearcher returns a Searcher for the policies that r was generated from. If its
// searches together take too long, it sets r.Coverage.SearchLimitReached, and tries
// only the most likely request from then on.
func (r *GeneratedRequests) NewSearcher() *Searcher {
	r.generator.ruleEvaluationCount = 0
	return &Searcher{r.generator, map[*dnf.Constraint]*singleAttributeMatcher{}, map[dnf.RequestAttribute][]candidate{}}
}

// A Region is the set of requests that match some constraints.
type Region struct {
	*Searcher
	conditions []*singleAttributeMatcher
	// isLiteral is true if only one value meets the first condition.
	isLiteral bool
}

// Region returns the requests that match rule, if c replaces its constraint i.
func (s *Searcher) Region(rule *dnf.ExpandedRule, i int, c dnf.Constraint) (*Region, error) {
	r := &Region{Searcher: s}
	tcp := s.g.options.Settings.TCP
	if _, ok := s.g.constraintsProxyCanEvaluate(rule); !ok || (tcp && c.HTTPOnly) {
		return r, nil
	}
	r.isLiteral = len(c.Values) == 1 && !strings.Contains(c.Values[0], "*") && (c.HTTPOnly || c.Name == "principals")
	all := []*dnf.Constraint{&c}
	for j := range rule.Constraints {
		if j != i && (!tcp || !rule.Constraints[j].HTTPOnly) {
			all = append(all, &rule.Constraints[j])
		}
	}
	for _, t := range all {
		if s.matchers[t] == nil {
			one := &compiledRule{ExpandedRule: *rule}
			one.Constraints = []dnf.Constraint{*t}
			if err := s.g.compileRuleAlternative(one); err != nil {
				return nil, err
			}
			s.matchers[t] = one.attributeMatchers[0]
		}
		r.conditions = append(r.conditions, s.matchers[t])
	}
	delete(s.matchers, &c)
	return r, nil
}

// Contains reports whether q is in r.
func (r *Region) Contains(q *query.Query) bool {
	return !slices.ContainsFunc(r.conditions, func(x *singleAttributeMatcher) bool {
		return !r.g.queryMatches(x.combinedMatcher, q)
	})
}

// Find calls accept with a request in r for each combination of rules that such a
// request can match. It stops and returns true when accept does.
func (r *Region) Find(accept func(query.Query) bool) bool {
	if r.conditions == nil {
		return false
	}
	g := r.g
	likely := g.defaultQuery
	for _, x := range slices.Backward(r.conditions) {
		if len(x.matchingTestValues) > 0 {
			setQueryAttribute(&likely, x.attribute, x.matchingTestValues[0])
		}
	}
	if accept(g.withIssuer(likely)) {
		return true
	}
	// The first condition is the narrowest, so it excludes the most rules.
	first := r.conditions[0].attribute
	attributes := slices.DeleteFunc(slices.Clone(g.testedAttributes), func(a dnf.RequestAttribute) bool {
		return a == first
	})
	attributes = slices.Insert(attributes, 0, first)
	seen := map[string]bool{}
	var visit func(q query.Query, depth int, matching []*compiledRule) bool
	visit = func(q query.Query, depth int, matching []*compiledRule) bool {
		if depth == len(attributes) {
			return accept(g.withIssuer(q))
		}
		a := attributes[depth]
		values := r.valuesToTry(a, matching)
		if values == nil {
			return depth > 0 && visit(q, depth+1, matching)
		}
		for _, c := range values {
			misses := func(x *singleAttributeMatcher) bool {
				return x != nil && x.attribute == a && (!g.tryCountRuleEvaluation() || !g.matchesRule(x, c))
			}
			if slices.ContainsFunc(r.conditions, misses) {
				continue
			}
			rest := slices.DeleteFunc(slices.Clone(matching), func(o *compiledRule) bool {
				return misses(o.matcherFor(a))
			})
			if key := fmt.Sprint(depth, rest); !seen[key] {
				seen[key] = true
				setQueryAttribute(&q, a, c)
				if visit(q, depth+1, rest) {
					return true
				}
			}
		}
		return false
	}
	return g.tryCountRuleEvaluation() && visit(g.defaultQuery, 0, g.compiledRules)
}

// valuesToTry returns the values of a that tell the given rules apart within r. It
// returns nil if a makes no difference.
func (r *Region) valuesToTry(a dnf.RequestAttribute, rules []*compiledRule) (values []candidate) {
	for i, x := range r.conditions {
		if x.attribute == a {
			values = append(values, x.matchingTestValues...)
			if i == 0 && r.isLiteral {
				return values
			}
		}
	}
	if values == nil && isAttributeUnconstrained(a, rules) {
		return nil
	}
	if r.candidates[a] == nil {
		r.candidates[a] = r.g.candidatesForAttribute(a, r.g.constraints[a])
	}
	return append(values, r.candidates[a]...)
}
