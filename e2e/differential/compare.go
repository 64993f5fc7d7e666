package differential

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/differential/oracle"
	"github.com/gowaypoint/gowaypoint/e2e/differential/pair"
)

// compareOutcomes evaluates view with authz and compares the outcome with
// Envoy's. If they differ deliberately, it returns the responsible exceptions.
// Otherwise, difference describes the mismatch, or is empty if the outcomes
// agree.
func compareOutcomes(
	s *pair.Set, c *pair.CompiledSet, view *authz.Request, envoy pair.Outcome, explain bool,
) (exceptions oracle.Exception, difference string) {
	ours, err := c.Decide(view, explain)
	if err != nil {
		return 0, err.Error()
	}
	if ours == envoy {
		return 0, ""
	}
	exceptions, ok := explainDifference(s, view, ours, envoy)
	if !ok {
		return 0, fmt.Sprintf("authz: %+v\nenvoy: %+v", ours, envoy)
	}
	return exceptions, ""
}

// explainDifference returns the exceptions that account for the difference
// between authz's outcome ours and the outcome envoy. It returns false unless
// the oracle matches Envoy without exceptions and matches authz with all of
// them. Each returned exception changes the oracle's outcome.
func explainDifference(s *pair.Set, view *authz.Request, ours, envoy pair.Outcome) (oracle.Exception, bool) {
	if oracle.Decide(s, view, 0) != envoy || oracle.Decide(s, view, oracle.AllExceptions) != ours {
		return 0, false
	}
	var exceptions oracle.Exception
	for e := range oracle.ExceptionNames {
		if oracle.Decide(s, view, e) != envoy || oracle.Decide(s, view, oracle.AllExceptions&^e) != ours {
			exceptions |= e
		}
	}
	return exceptions, exceptions != 0
}
