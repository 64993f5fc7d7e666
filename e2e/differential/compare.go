package differential

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/differential/oracle"
	"github.com/gowaypoint/gowaypoint/e2e/differential/pair"
)

// compare holds authz's answer against Envoy's. Where they differ for deliberate reasons it returns those. An empty
// difference means that all is well.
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

// explained finds the exceptions that make the difference: the oracle has to say what Envoy said without them, and what authz
// said with them, and each one that is named changes the answer.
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
