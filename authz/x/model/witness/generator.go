package witness

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A requestGenerator holds the state of one call to [Generate], which searches
// for test requests that exercise a set of policies.
type requestGenerator struct {
	options       Options
	compiledRules []*compiledRule
	defaultQuery  query.Query
	// testedAttributes lists the dimensions that any alternative constrains.
	// The map constraints holds all constraints on each of them.
	testedAttributes []dnf.RequestAttribute
	constraints      map[dnf.RequestAttribute][]dnf.Constraint

	result              GeneratedRequests
	seenQueries         map[string]bool
	attemptedQueryCount int
	ruleEvaluationCount int // see maxRuleEvaluations
}

// maxAttempts stops the test request generator if it keeps producing
// duplicates, which happens when many rules are combined. The generator stops
// after maxAttempts * Options.MaxRequests attempts, even if it has found fewer
// than MaxRequests distinct requests.
const maxAttempts = 3

// A compiledRule is one combination of a policy rule's "from" and "to" entries,
// together with the compiled matchers that test requests against it.
type compiledRule struct {
	dnf.ExpandedRule
	wholeRuleMatcher  dnf.Matcher
	attributeMatchers []*singleAttributeMatcher
}

// A singleAttributeMatcher tests one request attribute against the fields of
// one policy rule. For example, it tests the path against the rule's paths and
// notPaths. It also holds candidate values of the attribute for generating test
// requests.
type singleAttributeMatcher struct {
	attribute           dnf.RequestAttribute
	combinedMatcher     dnf.Matcher
	matcherPerValueList []dnf.Matcher // one per values or notValues list
	candidateValues     []candidate   // derived from the constraints' constants
	matchingTestValues  []candidate   // the candidates that match
	numIncludedValues   int           // number of positive values
	// Match results by candidate.dedupeKey.
	matchResultCache map[string]bool
}

func newRequestGenerator(alternatives []dnf.ExpandedRule, o Options) (*requestGenerator, error) {
	g := &requestGenerator{
		options:     o,
		seenQueries: map[string]bool{},
		constraints: map[dnf.RequestAttribute][]dnf.Constraint{},
	}
	known := map[string]bool{}
	for _, r := range alternatives {
		if key := r.DeduplicationKey(); known[key] { // unchanged between two compared sets
			continue
		} else {
			known[key] = true
		}
		g.result.Coverage.TotalRuleBranches++
		usable, ok := r.Enforced(o.Settings.TCP)
		if !ok {
			g.result.Coverage.Unmatched = append(g.result.Coverage.Unmatched, r.Location())
			continue
		}
		r.Constraints = usable
		for _, t := range usable {
			if g.constraints[t.Attribute] == nil {
				g.testedAttributes = append(g.testedAttributes, t.Attribute)
			}
			g.constraints[t.Attribute] = append(g.constraints[t.Attribute], t)
		}
		g.compiledRules = append(g.compiledRules, &compiledRule{ExpandedRule: r})
	}
	g.setDefaults()
	for _, p := range g.compiledRules {
		if err := g.compileRuleAlternative(p); err != nil {
			return nil, fmt.Errorf("%s: %w", p.Location(), err)
		}
	}
	return g, nil
}

func (g *requestGenerator) primaryTrustDomain() string {
	if len(g.options.Settings.TrustDomains) > 0 {
		return g.options.Settings.TrustDomains[0]
	}
	return "cluster.local"
}

// setDefaults builds g.defaultQuery, the template for all generated test
// requests, from Options.RequestTemplate. An HTTP request defaults to "GET /".
// If policies test the client identity, host, port or an IP address and the
// options leave it unset, setDefaults fills in a dummy value.
func (g *requestGenerator) setDefaults() {
	q := g.options.RequestTemplate
	q.IsTCPConnection = g.options.Settings.TCP
	if !q.IsTCPConnection {
		q.Method = cmp.Or(q.Method, "GET")
		q.Path = cmp.Or(q.Path, "/")
	}
	for _, a := range g.testedAttributes {
		switch {
		case a.Kind == dnf.Source && q.ClientIdentity == "":
			q.ClientIdentity = Stranger(g.primaryTrustDomain())
		case a.Kind == dnf.Host && q.Host == "":
			q.Host = nonMatchingName + ".example"
		case a.Kind == dnf.Port && q.Port == 0:
			q.Port = 80
			if len(g.options.Ports) > 0 {
				q.Port = g.options.Ports[0]
			}
		case a.Kind == dnf.SourceIP && !q.SourceIP.IsValid(), a.Kind == dnf.RemoteIP && !q.RemoteIP.IsValid(),
			a.Kind == dnf.DestinationIP && !q.DestinationIP.IsValid():
			setQueryAttribute(&q, a, stringCandidates("203.0.113.7")[0])
		}
	}
	g.defaultQuery = q
}

func (g *requestGenerator) compileRuleAlternative(r *compiledRule) error {
	target := g.options.Settings
	namespace := r.Policy().Namespace
	var err error
	if r.wholeRuleMatcher, err = dnf.CompileConstraints(r.Constraints, namespace, target); err != nil {
		return err
	}
	for _, a := range r.TestedRequestAttributes() {
		x := &singleAttributeMatcher{attribute: a, matchResultCache: map[string]bool{}}
		var own, clauses []dnf.Constraint
		for _, t := range r.Constraints {
			if t.Attribute != a {
				continue
			}
			own = append(own, qualifyAccounts(t, namespace))
			x.numIncludedValues += len(t.Values)
			if len(t.Values) > 0 {
				only := t
				only.NotValues = nil
				clauses = append(clauses, only)
			}
			if len(t.NotValues) > 0 {
				only := t
				only.Values = nil
				clauses = append(clauses, only)
			}
		}
		g.result.Coverage.ClauseCount += len(clauses)
		if x.combinedMatcher, err = dnf.CompileConstraints(own, namespace, target); err != nil {
			return err
		}
		for _, c := range clauses {
			m := x.combinedMatcher
			if len(clauses) > 1 {
				if m, err = dnf.CompileConstraints([]dnf.Constraint{c}, namespace, target); err != nil {
					return err
				}
			}
			x.matcherPerValueList = append(x.matcherPerValueList, m)
		}
		x.candidateValues = g.candidatesForAttribute(a, own)
		for _, v := range x.candidateValues {
			if g.matchesRule(x, v) {
				x.matchingTestValues = append(x.matchingTestValues, v)
			}
		}
		r.attributeMatchers = append(r.attributeMatchers, x)
	}
	return nil
}

// candidatesForAttribute returns the values that test requests should try for
// the request attribute a. Ports and JWT issuers are restricted to those that
// the options permit.
func (g *requestGenerator) candidatesForAttribute(
	a dnf.RequestAttribute, constraints []dnf.Constraint,
) []candidate {
	if a.Kind == dnf.Port && g.options.Ports != nil {
		var out []candidate
		for _, p := range g.options.Ports {
			out = append(out, stringCandidates(strconv.Itoa(int(p)))...)
		}
		return dedupeCandidates(out)
	}
	values := candidateValues(a, constraints, g.primaryTrustDomain(), g.options.JWTIssuers)
	if a.Kind != dnf.Token || g.options.JWTIssuers == nil {
		return values
	}
	return slices.DeleteFunc(values, func(c candidate) bool {
		return !c.attributeAbsent && !slices.Contains(g.options.JWTIssuers, c.jwtPrincipal.issuer)
	})
}

// valueMatches reports whether a request whose attribute a has the value c
// satisfies the matcher m. The matcher must test only that attribute.
func (g *requestGenerator) valueMatches(m dnf.Matcher, a dnf.RequestAttribute, c candidate) bool {
	q := g.defaultQuery
	setQueryAttribute(&q, a, c)
	return g.queryMatches(m, &q)
}

// matchesRule reports whether the test value c satisfies x, the conditions that
// one rule places on a request attribute. The result is cached.
func (g *requestGenerator) matchesRule(x *singleAttributeMatcher, c candidate) bool {
	ok, known := x.matchResultCache[c.dedupeKey]
	if !known {
		ok = g.valueMatches(x.combinedMatcher, x.attribute, c)
		x.matchResultCache[c.dedupeKey] = ok
	}
	return ok
}

func (g *requestGenerator) queryMatches(m dnf.Matcher, q *query.Query) bool {
	r, err := q.ToAuthzRequest(g.options.PathOptions)
	return err == nil && m.Match(r)
}

// matcherFor returns the matcher for the fields of the policy rule r that test
// the request attribute a, such as paths and notPaths for the path. It returns
// nil if the rule does not test a.
func (r *compiledRule) matcherFor(a dnf.RequestAttribute) *singleAttributeMatcher {
	i := slices.IndexFunc(r.attributeMatchers, func(x *singleAttributeMatcher) bool { return x.attribute == a })
	if i < 0 {
		return nil
	}
	return r.attributeMatchers[i]
}

// addRequest adds q to the result, unless it is a duplicate or is not a valid
// request. It returns false if the limit has been reached.
func (g *requestGenerator) addRequest(q query.Query) bool {
	g.attemptedQueryCount++
	if len(g.result.Queries) >= g.options.MaxRequests ||
		g.attemptedQueryCount > maxAttempts*g.options.MaxRequests {
		g.result.Coverage.SearchLimitReached = true
		return false
	}
	q = g.withIssuer(q)
	key := strings.Join(q.CheckCommandArgs(), "\x00")
	if g.seenQueries[key] {
		return true
	}
	g.seenQueries[key] = true
	if _, err := q.ToAuthzRequest(g.options.PathOptions); err != nil {
		return true
	}
	g.result.Queries = append(g.result.Queries, q)
	return true
}

// withIssuer gives the token of q an accepted issuer if it has none.
func (g *requestGenerator) withIssuer(q query.Query) query.Query {
	if len(g.options.JWTIssuers) > 0 && len(q.Claims) > 0 && q.Claims["iss"] == nil {
		q.Claims = withValueAt(q.Claims, []string{"iss"}, g.options.JWTIssuers[0], false)
	}
	return q
}
