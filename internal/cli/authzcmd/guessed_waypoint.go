package authzcmd

import (
	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// otherWaypointName is the name of a waypoint that no policy targets. It is no valid name.
const otherWaypointName = "(another)"

// doubtGuessedWaypoint makes the decision in out DEPENDS if the request is allowed only by the
// policies of a Gateway that the input does not show to be the Service's waypoint.
func (ch *checker) doubtGuessedWaypoint(c *cobra.Command, out *checkResult, all []proxyChainResult) error {
	service, gateway, ok := ch.guessedWaypoint(all)
	if !ok || out.Decision != "ALLOW" {
		return nil
	}
	trial := *ch
	trial.proxy.Waypoint = service.Namespace + "/" + otherWaypointName
	_, paths, err := trial.evaluateAsGiven(c)
	if err != nil {
		return err
	}
	for _, path := range paths {
		for _, d := range path.proxyDecisions {
			// The pods may admit only the guessed waypoint, which is no reason to doubt it.
			if d.Decision != "DENY" || !d.request.authzContext.isWaypoint() {
				continue
			}
			name := gateway.Namespace + "/" + gateway.Name
			cases := []conditionalDecision{
				out.asCase("the " + service.Kind + " uses waypoint " + name),
				d.asCase("the " + service.Kind + " uses another waypoint"),
			}
			out.markUncertain("", "")
			out.Reason = "the decision depends on which waypoint the " + service.Kind + " uses"
			out.PossibleDecisions = cases
			out.Notes = []string{"to get a definite result, pass --waypoint " + name + ", or add the " + service.Kind + " and its Namespace"}
			return nil
		}
	}
	return nil
}

// guessedWaypoint returns a waypoint in all that neither a flag nor a label names, and its
// Service or ServiceEntry.
func (ch *checker) guessedWaypoint(all []proxyChainResult) (service, gateway istio.Object, ok bool) {
	if ch.proxy.Waypoint != "" {
		return service, gateway, false
	}
	for _, path := range all {
		for _, d := range path.proxyDecisions {
			if ac := d.request.authzContext; ac.isWaypoint() && ac.target.Gateway.Name != "" {
				service = ac.target.Object
				isService := service.Kind == "Service" || service.Kind == "ServiceEntry"
				return service, ac.target.Gateway, isService && ch.manifests.LacksWaypointLabel(service)
			}
		}
	}
	return service, gateway, false
}

// isWaypoint reports whether the proxy is a waypoint whose policies are in the input.
func (ac *proxyAuthzConfig) isWaypoint() bool {
	return ac.target != nil && ac.target.Workload == nil && !ac.noProxyEvaluatesRequest
}
