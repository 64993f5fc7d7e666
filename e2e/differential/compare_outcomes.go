package differential

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/differential/oracle"
	"github.com/gowaypoint/gowaypoint/e2e/differential/pair"
)

// compareOutcomes evaluates the request view with package authz and compares
// the outcome with Envoy's. If the outcomes differ deliberately, it returns the
// exceptions that explain the difference. Otherwise, the result difference
// describes the mismatch, or is empty if the outcomes agree.
func compareOutcomes(
	s *pair.PolicySet, c *pair.CompiledPolicySet, request *authz.Request, envoy pair.ChainOutcome, explain bool,
) (exceptions oracle.EnvoyDeviation, difference string) {
	authzOutcome, err := c.Decide(request, explain)
	if err != nil {
		return 0, err.Error()
	}
	if authzOutcome == envoy {
		return 0, ""
	}
	exceptions, ok := explainDifference(s, request, authzOutcome, envoy)
	if !ok {
		return 0, fmt.Sprintf("authz: %+v\nenvoy: %+v", authzOutcome, envoy)
	}
	return exceptions, ""
}

// explainDifference returns the deliberate exceptions that account for the
// difference between the outcome of package authz (the argument ours) and that
// of Envoy. It returns false unless the oracle matches Envoy without exceptions
// and matches authz with all of them. Each returned exception changes the
// oracle's outcome.
func explainDifference(
	s *pair.PolicySet, request *authz.Request, authzOutcome, envoy pair.ChainOutcome,
) (oracle.EnvoyDeviation, bool) {
	if oracle.Decide(s, request, 0) != envoy || oracle.Decide(s, request, oracle.AllDeviations) != authzOutcome {
		return 0, false
	}
	var exceptions oracle.EnvoyDeviation
	for e := range oracle.DeviationNames {
		if oracle.Decide(s, request, e) != envoy || oracle.Decide(s, request, oracle.AllDeviations&^e) != authzOutcome {
			exceptions |= e
		}
	}
	return exceptions, exceptions != 0
}
