package rollout

import (
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/verdict"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// checkPodsAdmit checks the admission of each destination.
func (c *policyChecker) checkPodsAdmit() {
	for _, d := range c.destinations {
		a, err := verdict.FindAdmission(c.set, d)
		if err != nil {
			c.report.addNotChecked("policy", "whether the pods of "+d.String()+" admit the waypoint", err)
		}
		verb := "deny"
		if a.IsUncertain {
			verb = "may deny"
		}
		if result := resultFor(a.Severity()); result != Passed {
			c.report.addCheck("policy", result,
				fmt.Sprintf("pods of %s %s the waypoint's connections for port %s", d, verb, strings.Join(a.ClosedPorts, ", ")),
				"Admit the principal "+a.Identity+" in the policies that select these pods. "+findingid.EnrollmentCaution)
		}
	}
}
