package witness

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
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
	s := &requestGenerator{
		options: o, seenQueries: map[string]bool{},
		constraints: map[dnf.RequestAttribute][]dnf.Constraint{},
	}
	known := map[string]bool{}
	for _, a := range alternatives {
		if key := a.DeduplicationKey(); known[key] { // unchanged between two compared sets
			continue
		} else {
			known[key] = true
		}
		s.result.Coverage.TotalRuleBranches++
		usable, ok := s.constraintsProxyCanEvaluate(&a)
		if !ok {
			s.result.Coverage.Unmatched = append(s.result.Coverage.Unmatched, a.Location())
			continue
		}
		a.Constraints = usable
		for _, t := range usable {
			if s.constraints[t.Attribute] == nil {
				s.testedAttributes = append(s.testedAttributes, t.Attribute)
			}
			s.constraints[t.Attribute] = append(s.constraints[t.Attribute], t)
		}
		s.compiledRules = append(s.compiledRules, &compiledRule{ExpandedRule: a})
	}
	s.setDefaults()
	for _, p := range s.compiledRules {
		if err := s.compileRuleAlternative(p); err != nil {
			return nil, fmt.Errorf("%s: %w", p.Location(), err)
		}
	}
	return s, nil
}

// constraintsProxyCanEvaluate returns the conditions of the rule alternative a
// that the target proxy can evaluate. On a TCP port, an ALLOW rule with HTTP
// attributes is dropped, in which case the function returns false. Rules with
// other actions only lose those attributes.
func (s *requestGenerator) constraintsProxyCanEvaluate(a *dnf.ExpandedRule) ([]dnf.Constraint, bool) {
	if !s.options.Settings.TCP {
		return a.Constraints, true
	}
	var out []dnf.Constraint
	for _, t := range a.Constraints {
		if !t.HTTPOnly {
			out = append(out, t)
		} else if a.Action() == securityv1beta1.AuthorizationPolicy_ALLOW {
			return nil, false
		}
	}
	return out, true
}

func (s *requestGenerator) primaryTrustDomain() string {
	if len(s.options.Settings.TrustDomains) > 0 {
		return s.options.Settings.TrustDomains[0]
	}
	return "cluster.local"
}

// setDefaults builds s.defaultQuery, the template for all generated test
// requests, from Options.RequestTemplate. An HTTP request defaults to "GET /".
// If policies test the client identity, host, port or an IP address and the
// options leave it unset, setDefaults fills in a dummy value.
func (s *requestGenerator) setDefaults() {
	q := s.options.RequestTemplate
	q.IsTCPConnection = s.options.Settings.TCP
	if !q.IsTCPConnection {
		if q.Method == "" {
			q.Method = "GET"
		}
		if q.Path == "" {
			q.Path = "/"
		}
	}
	for _, d := range s.testedAttributes {
		switch {
		case d.Kind == dnf.Source && q.ClientIdentity == "":
			q.ClientIdentity = Stranger(s.primaryTrustDomain())
		case d.Kind == dnf.Host && q.Host == "":
			q.Host = nonMatchingName + ".example"
		case d.Kind == dnf.Port && q.Port == 0:
			if q.Port = 80; len(s.options.Ports) > 0 {
				q.Port = s.options.Ports[0]
			}
		case d.Kind == dnf.SourceIP && !q.SourceIP.IsValid(), d.Kind == dnf.RemoteIP && !q.RemoteIP.IsValid(),
			d.Kind == dnf.DestinationIP && !q.DestinationIP.IsValid():
			setQueryAttribute(&q, d, stringCandidates("203.0.113.7")[0])
		}
	}
	s.defaultQuery = q
}

func (s *requestGenerator) compileRuleAlternative(p *compiledRule) error {
	target := s.options.Settings
	namespace := p.Policy().Namespace
	var err error
	if p.wholeRuleMatcher, err = dnf.CompileConstraints(p.Constraints, namespace, target); err != nil {
		return err
	}
	for _, d := range p.TestedRequestAttributes() {
		x := &singleAttributeMatcher{attribute: d, matchResultCache: map[string]bool{}}
		var own, clauses []dnf.Constraint
		for _, t := range p.Constraints {
			if t.Attribute != d {
				continue
			}
			own = append(own, t)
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
		s.result.Coverage.ClauseCount += len(clauses)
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
		x.candidateValues = s.candidatesForAttribute(d, own)
		for _, v := range x.candidateValues {
			if s.matchesRule(x, v) {
				x.matchingTestValues = append(x.matchingTestValues, v)
			}
		}
		p.attributeMatchers = append(p.attributeMatchers, x)
	}
	return nil
}

// candidatesForAttribute returns the values that test requests should try for
// the request attribute d. Ports and JWT issuers are restricted to those that
// the options permit.
func (s *requestGenerator) candidatesForAttribute(
	d dnf.RequestAttribute, constraints []dnf.Constraint,
) []candidate {
	if d.Kind == dnf.Port && s.options.Ports != nil {
		var out []candidate
		for _, p := range s.options.Ports {
			out = append(out, stringCandidates(strconv.Itoa(int(p)))...)
		}
		return dedupeCandidates(out)
	}
	values := candidateValues(d, constraints, s.primaryTrustDomain(), s.options.JWTIssuers)
	if d.Kind != dnf.Token || s.options.JWTIssuers == nil {
		return values
	}
	return slices.DeleteFunc(values, func(v candidate) bool {
		return !v.attributeAbsent && !slices.Contains(s.options.JWTIssuers, v.jwtPrincipal.issuer)
	})
}

// valueMatches reports whether a request whose attribute d has the value v
// satisfies the matcher m. The matcher must test only that attribute.
func (s *requestGenerator) valueMatches(m dnf.Matcher, d dnf.RequestAttribute, v candidate) bool {
	q := s.defaultQuery
	setQueryAttribute(&q, d, v)
	return s.queryMatches(m, &q)
}

// matchesRule reports whether the test value v satisfies x, the conditions that
// one rule places on a request attribute. The result is cached.
func (s *requestGenerator) matchesRule(x *singleAttributeMatcher, v candidate) bool {
	ok, known := x.matchResultCache[v.dedupeKey]
	if !known {
		ok = s.valueMatches(x.combinedMatcher, x.attribute, v)
		x.matchResultCache[v.dedupeKey] = ok
	}
	return ok
}

func (s *requestGenerator) queryMatches(m dnf.Matcher, q *query.Query) bool {
	r, err := q.ToAuthzRequest(s.options.PathOptions)
	return err == nil && m.Match(r)
}

// matcherFor returns the matcher for the fields of the policy rule p that test
// the request attribute d, such as paths and notPaths for the path. It returns
// nil if the rule does not test d.
func (p *compiledRule) matcherFor(d dnf.RequestAttribute) *singleAttributeMatcher {
	i := slices.IndexFunc(p.attributeMatchers, func(x *singleAttributeMatcher) bool { return x.attribute == d })
	if i < 0 {
		return nil
	}
	return p.attributeMatchers[i]
}

// addRequest adds q to the result, unless it is a duplicate or is not a valid
// request. It returns false if the limit has been reached.
func (s *requestGenerator) addRequest(q query.Query) bool {
	if s.attemptedQueryCount++; len(s.result.Queries) >= s.options.MaxRequests ||
		s.attemptedQueryCount > maxAttempts*s.options.MaxRequests {
		s.result.Coverage.SearchLimitReached = true
		return false
	}
	if len(s.options.JWTIssuers) > 0 && len(q.Claims) > 0 && q.Claims["iss"] == nil {
		q.Claims = withValueAt(q.Claims, []string{"iss"}, s.options.JWTIssuers[0], false)
	}
	key := strings.Join(q.CheckCommandArgs(), "\x00")
	if s.seenQueries[key] {
		return true
	}
	s.seenQueries[key] = true
	if _, err := q.ToAuthzRequest(s.options.PathOptions); err != nil {
		return true
	}
	s.result.Queries = append(s.result.Queries, q)
	return true
}
