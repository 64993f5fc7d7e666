package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A sampler tries generated requests where the solver's model is too coarse.
type sampler struct {
	*comparison
	found    *recorder
	requests *requestSet
}

// sample tries variations of seeds, and requests that are generated from the policies'
// values. It returns how much of the policies they cover.
func (s *sampler) sample(seeds []query.Query) (witness.PolicyRuleCoverage, error) {
	var issuers []string
	for _, r := range slices.Concat(s.before.jwtRules, s.after.jwtRules) {
		issuers = append(issuers, r.Issuer)
	}
	var ports servicePorts
	if len(s.options.Ports) > 0 {
		ports = newServicePorts(s.before, s.after)
	}
	generated, err := witness.Generate(ports.translatePolicies(s.policies), witness.Options{
		Settings:        s.settings,
		PathOptions:     s.after.Normalization,
		RequestTemplate: s.options.DefaultRequest,
		JWTIssuers:      issuers,
		Ports:           s.options.Ports,
		MaxRequests:     s.options.MaxRequests,
	})
	if err != nil {
		return witness.PolicyRuleCoverage{}, err
	}
	s.requests.limit += len(generated.Queries) // the variations get as many requests again
	for _, queries := range [][]query.Query{seeds, generated.Queries} {
		for _, q := range s.vary(queries...) {
			s.found.try(&q)
		}
	}
	coverage := generated.Coverage
	coverage.SearchLimitReached = coverage.SearchLimitReached || s.requests.truncated
	return coverage, nil
}

// vary returns requests with their variations for routes, tokens and clients.
func (s *sampler) vary(queries ...query.Query) []query.Query {
	requests := s.requests
	requests.all = nil
	requests.seen = map[string]bool{}
	for _, q := range queries {
		requests.add(q)
	}
	if s.before.rejectsPlaintext || s.after.rejectsPlaintext {
		requests.addIdentities(witness.Stranger(s.settings.TrustDomains[0]))
	}
	requests.varyRoutes(s.edited)
	requests.varyTokens(slices.Concat(s.before.jwtRules, s.after.jwtRules))
	requests.varyPorts(s.options)
	requests.varyClients(s.options.Clients.groups)
	requests.varyAccounts(s.options.AccountChanges)
	return slices.DeleteFunc(requests.all, func(q query.Query) bool {
		return s.options.SkipClient != "" && istioname.TrimScheme(q.ClientIdentity) == s.options.SkipClient
	})
}
