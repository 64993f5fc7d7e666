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

// A search holds the state of one call to [Generate].
type search struct {
	options      Options
	alternatives []*compiledAlternative
	defaults     query.Query
	// dimensions lists the dimensions that any alternative constrains. The map
	// constraints holds all constraints on each of them.
	dimensions  []dnf.Dimension
	constraints map[dnf.Dimension][]dnf.Constraint

	result          Result
	seenQueries     map[string]bool
	attemptCount    int // queries offered, including duplicates
	matchCheckCount int // see maxMatchChecks
}

// maxAttemptsFactor, multiplied by Options.Limit, limits the number of queries
// that are considered. Combinations of many alternatives produce the same
// queries repeatedly.
const maxAttemptsFactor = 3

// A compiledAlternative is an alternative with its compiled matchers.
type compiledAlternative struct {
	dnf.Alternative
	matcher             dnf.Matcher
	matchersByDimension []*dimensionMatcher
}

// A dimensionMatcher holds the compiled constraints of an alternative on one
// dimension.
type dimensionMatcher struct {
	dimension     dnf.Dimension
	matcher       dnf.Matcher
	clauses       []dnf.Matcher   // one per values or notValues list
	candidates    []candidate     // derived from the constraints' constants
	accepted      []candidate     // the candidates that match
	constantCount int             // number of positive values
	acceptCache   map[string]bool // match results by candidate.id
}

func newSearch(alternatives []dnf.Alternative, o Options) (*search, error) {
	s := &search{options: o, seenQueries: map[string]bool{}, constraints: map[dnf.Dimension][]dnf.Constraint{}}
	known := map[string]bool{}
	for _, a := range alternatives {
		if key := a.Key(); known[key] { // unchanged between two compared sets
			continue
		} else {
			known[key] = true
		}
		s.result.Coverage.Alternatives++
		usable, ok := s.applicableConstraints(&a)
		if !ok {
			s.result.Coverage.Unmatched = append(s.result.Coverage.Unmatched, a.Location())
			continue
		}
		a.Constraints = usable
		for _, t := range usable {
			if s.constraints[t.Dimension] == nil {
				s.dimensions = append(s.dimensions, t.Dimension)
			}
			s.constraints[t.Dimension] = append(s.constraints[t.Dimension], t)
		}
		s.alternatives = append(s.alternatives, &compiledAlternative{Alternative: a})
	}
	s.setDefaults()
	for _, p := range s.alternatives {
		if err := s.compile(p); err != nil {
			return nil, fmt.Errorf("%s: %w", p.Location(), err)
		}
	}
	return s, nil
}

// applicableConstraints returns the constraints of a that apply to the target.
// On a TCP port, an ALLOW rule with HTTP attributes is dropped, in which case
// the function returns false. Rules with other actions only lose those
// attributes.
func (s *search) applicableConstraints(a *dnf.Alternative) ([]dnf.Constraint, bool) {
	if !s.options.Target.TCP {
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

func (s *search) trustDomain() string {
	if len(s.options.Target.TrustDomains) > 0 {
		return s.options.Target.TrustDomains[0]
	}
	return "cluster.local"
}

// setDefaults initializes s.defaults from the options, generating a value for
// each constrained dimension that needs one.
func (s *search) setDefaults() {
	q := s.options.Defaults
	q.TCP = s.options.Target.TCP
	if !q.TCP {
		if q.Method == "" {
			q.Method = "GET"
		}
		if q.Path == "" {
			q.Path = "/"
		}
	}
	for _, d := range s.dimensions {
		switch {
		case d.Kind == dnf.Source && q.Source == "":
			q.Source = identity{s.trustDomain(), unrelatedName, unrelatedAccount}.String()
		case d.Kind == dnf.Host && q.Host == "":
			q.Host = unrelatedName + ".example"
		case d.Kind == dnf.Port && q.Port == 0:
			if q.Port = 80; len(s.options.Ports) > 0 {
				q.Port = s.options.Ports[0]
			}
		case d.Kind == dnf.SourceIP && !q.SourceIP.IsValid(), d.Kind == dnf.RemoteIP && !q.RemoteIP.IsValid(),
			d.Kind == dnf.DestinationIP && !q.DestinationIP.IsValid():
			setDimension(&q, d, stringCandidates("203.0.113.7")[0])
		}
	}
	s.defaults = q
}

func (s *search) compile(p *compiledAlternative) error {
	target := s.options.Target
	namespace := p.Policy().Namespace
	var err error
	if p.matcher, err = dnf.Compile(p.Constraints, namespace, target); err != nil {
		return err
	}
	for _, d := range p.Dimensions() {
		x := &dimensionMatcher{dimension: d, acceptCache: map[string]bool{}}
		var own, clauses []dnf.Constraint
		for _, t := range p.Constraints {
			if t.Dimension != d {
				continue
			}
			own = append(own, t)
			x.constantCount += len(t.Values)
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
		s.result.Coverage.Clauses += len(clauses)
		if x.matcher, err = dnf.Compile(own, namespace, target); err != nil {
			return err
		}
		for _, c := range clauses {
			m := x.matcher
			if len(clauses) > 1 {
				if m, err = dnf.Compile([]dnf.Constraint{c}, namespace, target); err != nil {
					return err
				}
			}
			x.clauses = append(x.clauses, m)
		}
		x.candidates = s.candidates(d, own)
		for _, v := range x.candidates {
			if s.accepts(x, v) {
				x.accepted = append(x.accepted, v)
			}
		}
		p.matchersByDimension = append(p.matchersByDimension, x)
	}
	return nil
}

// candidates returns the values to try for dimension d, restricted to the ports
// and issuers that the options permit.
func (s *search) candidates(d dnf.Dimension, tests []dnf.Constraint) []candidate {
	if d.Kind == dnf.Port && s.options.Ports != nil {
		var out []candidate
		for _, p := range s.options.Ports {
			out = append(out, stringCandidates(strconv.Itoa(int(p)))...)
		}
		return dedupeCandidates(out)
	}
	values := candidateValues(d, tests, s.trustDomain(), s.options.Issuers)
	if d.Kind != dnf.Token || s.options.Issuers == nil {
		return values
	}
	return slices.DeleteFunc(values, func(v candidate) bool {
		return !v.absent && !slices.Contains(s.options.Issuers, v.token.issuer)
	})
}

// valueMatches reports whether the value v of dimension d satisfies m, which
// must constrain only that dimension.
func (s *search) valueMatches(m dnf.Matcher, d dnf.Dimension, v candidate) bool {
	q := s.defaults
	setDimension(&q, d, v)
	return s.matches(m, &q)
}

// accepts reports whether v satisfies all constraints of x. The result is
// cached.
func (s *search) accepts(x *dimensionMatcher, v candidate) bool {
	ok, known := x.acceptCache[v.id]
	if !known {
		ok = s.valueMatches(x.matcher, x.dimension, v)
		x.acceptCache[v.id] = ok
	}
	return ok
}

func (s *search) matches(m dnf.Matcher, q *query.Query) bool {
	r, err := q.Request(s.options.PathOptions)
	return err == nil && m.Match(r)
}

// matcherFor returns p's constraints on dimension d, or nil if it has none.
func (p *compiledAlternative) matcherFor(d dnf.Dimension) *dimensionMatcher {
	i := slices.IndexFunc(p.matchersByDimension, func(x *dimensionMatcher) bool { return x.dimension == d })
	if i < 0 {
		return nil
	}
	return p.matchersByDimension[i]
}

// addQuery adds q to the result, unless it is a duplicate or is not a valid
// request. It returns false if the limit has been reached.
func (s *search) addQuery(q query.Query) bool {
	if s.attemptCount++; len(s.result.Queries) >= s.options.Limit ||
		s.attemptCount > maxAttemptsFactor*s.options.Limit {
		s.result.Coverage.Truncated = true
		return false
	}
	if len(s.options.Issuers) > 0 && len(q.Claims) > 0 && q.Claims["iss"] == nil {
		q.Claims = withNestedValue(q.Claims, []string{"iss"}, s.options.Issuers[0], false)
	}
	key := strings.Join(q.Args(), "\x00")
	if s.seenQueries[key] {
		return true
	}
	s.seenQueries[key] = true
	if _, err := q.Request(s.options.PathOptions); err != nil {
		return true
	}
	s.result.Queries = append(s.result.Queries, q)
	return true
}
