package differential

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/oracle"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// compareOutcomes evaluates a request with package authz and compares the
// outcome with Envoy's. If the outcomes differ by design, it returns the
// documented deviations from Envoy that explain the difference. If they differ
// for any other reason, the string result describes the mismatch. It is empty
// if the outcomes agree.
func compareOutcomes(
	p *pair.ChainPolicies, c *pair.CompiledPolicySet, request *authz.Request,
	envoy pair.ChainResult, explain bool,
) (exceptions oracle.EnvoyDeviation, difference string) {
	authzOutcome, err := c.Decide(request, explain)
	if err != nil {
		return 0, err.Error()
	}
	if authzOutcome == envoy {
		return 0, ""
	}
	exceptions, ok := explainDifference(p, request, authzOutcome, envoy)
	if !ok {
		return 0, fmt.Sprintf("authz: %+v\nenvoy: %+v", authzOutcome, envoy)
	}
	return exceptions, ""
}

// explainDifference determines which of the documented, deliberate deviations
// from Envoy cause authzOutcome to differ from Envoy's outcome. It uses the
// reference evaluator in package oracle, in which each deviation can be enabled
// separately, and returns the deviations that change the outcome.
//
// It returns false if the difference is unexplained. The reference evaluator
// must agree with Envoy when no deviation is enabled, and with package authz
// when all are.
func explainDifference(
	p *pair.ChainPolicies, request *authz.Request, authzOutcome, envoy pair.ChainResult,
) (oracle.EnvoyDeviation, bool) {
	if oracle.Decide(p, request, 0) != envoy || oracle.Decide(p, request, oracle.AllDeviations) != authzOutcome {
		return 0, false
	}
	var exceptions oracle.EnvoyDeviation
	for e := range oracle.EnvoyDeviationDescriptions {
		if oracle.Decide(p, request, e) != envoy || oracle.Decide(p, request, oracle.AllDeviations&^e) != authzOutcome {
			exceptions |= e
		}
	}
	return exceptions, exceptions != 0
}
