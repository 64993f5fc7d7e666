// Package witness generates requests from the constants in policies, on both
// sides of every boundary that the policies define. Evaluating the same
// witnesses against two sets of policies shows where the sets differ. Witnesses
// also test an evaluator at the points where errors are most likely.
//
//	result, err := witness.Generate(slices.Concat(before, after), witness.Options{Settings: target})
//	for _, q := range result.Queries { ... }
//
// The generated requests include:
//
//   - for each alternative of a rule, a request that matches it, if there is
//     one, and preferably no other alternative of the same or a stronger
//     action;
//   - for each clause of an alternative, a request that fails only that clause;
//   - each constant as written, one character longer, one character shorter and
//     in different case;
//   - the common methods, instead of misspelled ones;
//   - patterns with their wildcards filled in;
//   - hosts with and without a port;
//   - paths with a trailing slash, a query, escapes, double slashes and dot
//     segments;
//   - the addresses adjacent to every address range;
//   - a client without an identity, another service account in the same
//     namespace, and a request without a token;
//   - for each pair of alternatives, a request that matches both, if there is
//     one.
//
// The result is deterministic. It is the outcome of a search and not a proof,
// and [PolicyRuleCoverage] shows how far the search went.
//
// The API of this package may change in any release.
package witness

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// DefaultMaxRequests is the default maximum number of generated requests.
// Evaluating that many against a small set of policies takes a second or two.
const DefaultMaxRequests = 100_000

// Options configures [Generate].
type Options struct {
	// Settings determines how policies are compiled: it supplies the trust
	// domains, and its TCP field selects connections instead of requests. Its
	// objects are ignored, because all given policies are used.
	Settings istio.Target
	// PathOptions is the mesh's path normalization. The zero value is NONE.
	PathOptions pathnorm.Options
	// RequestTemplate provides the request attributes that no policy
	// constrains, such as the host and port of the service. If it lacks a
	// method or a path, or an identity that policies need, a value is
	// generated.
	RequestTemplate query.Query
	// JWTIssuers lists the token issuers that the target's
	// RequestAuthentications accept. A request with any other token is rejected
	// before policies are evaluated. If JWTIssuers is nil, any issuer is used.
	JWTIssuers []string
	// Ports lists the ports that clients can dial. If it is nil, any port is
	// used.
	Ports []uint16
	// MaxRequests is the maximum number of requests. Zero means
	// [DefaultMaxRequests]. A matching request for each alternative, in order,
	// is generated first.
	MaxRequests int
}

// A GeneratedRequests holds the generated requests and their coverage of the
// policies.
type GeneratedRequests struct {
	Queries  []query.Query // no duplicates
	Coverage PolicyRuleCoverage
}

// PolicyRuleCoverage describes how much of the policies the generated requests
// exercise.
type PolicyRuleCoverage struct {
	TotalRuleBranches int `json:"alternatives"`
	// MatchedRuleBranches is the number of alternatives for which a matching
	// request was generated.
	MatchedRuleBranches int `json:"matched"`
	// ClauseCount is the number of positive and negative value lists in the
	// alternatives. ClausesTestedInIsolation is the number of clauses for which
	// a request was generated that fails only that clause.
	ClauseCount              int `json:"clauses"`
	ClausesTestedInIsolation int `json:"isolated"`
	// Unmatched lists the alternatives for which no matching request was found,
	// because they are contradictory or use attributes that a TCP connection
	// does not have.
	Unmatched []string `json:"unmatched,omitempty"`
	// SearchLimitReached is true if a limit was reached before the search was
	// complete.
	SearchLimitReached bool `json:"truncated,omitempty"`
	RequestCount       int  `json:"requests"`
}

func (c PolicyRuleCoverage) String() string {
	s := fmt.Sprintf("%d requests generated; %d of %d rule alternatives were matched, and %d of %d conditions were tested in isolation",
		c.RequestCount, c.MatchedRuleBranches, c.TotalRuleBranches,
		c.ClausesTestedInIsolation, c.ClauseCount)
	if c.SearchLimitReached {
		s += "; the search stopped at the request limit"
	}
	return s
}

// Generate returns test requests that exercise the given policies. They include
// requests that match each rule and requests that narrowly miss it. Generate
// returns an error if a policy cannot be compiled.
func Generate(policies []istio.Policy, o Options) (*GeneratedRequests, error) {
	if o.MaxRequests == 0 {
		o.MaxRequests = DefaultMaxRequests
	}
	g, err := newRequestGenerator(dnf.ExpandRules(policies), o)
	if err != nil {
		return nil, err
	}
	g.generateQueries()
	g.result.Coverage.RequestCount = len(g.result.Queries)
	return &g.result, nil
}
