package authzcmd

import (
	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// doubtGuessedWaypoint makes the decision in out DEPENDS if the request is allowed only by the
// policies of a Gateway that the input does not show to be the Service's waypoint.
func (ch *checker) doubtGuessedWaypoint(c *cobra.Command, out *checkResult, all []proxyChainResult) error {
	guess, ok := ch.guessedWaypoint(all)
	if !ok || out.Decision != "ALLOW" {
		return nil
	}
	trial := *ch
	trial.proxy.Waypoint = guess.Other()
	_, paths, err := trial.evaluateWithMissingFacts(c)
	if err != nil {
		return err
	}
	for _, path := range paths {
		for _, d := range path.proxyDecisions {
			if d.Decision != "DENY" || !d.request.authzContext.isWaypoint() {
				continue
			}
			cases := []conditionalDecision{
				out.asCase("the " + guess.Service.Kind + " uses waypoint " + guess.Name()),
				d.asCase("the " + guess.Service.Kind + " uses another waypoint"),
			}
			out.markUncertain("", "")
			out.Reason = guess.Reason()
			out.PossibleDecisions = cases
			out.Notes = []string{guess.NextStep()}
			return nil
		}
	}
	return nil
}

// guessedWaypoint returns the first waypoint in all that neither a flag nor a label names.
func (ch *checker) guessedWaypoint(all []proxyChainResult) (proxypath.WaypointGuess, bool) {
	for _, path := range all {
		if first := path.proxyDecisions[0].proxy; first != nil {
			if guess, ok := first.GuessedWaypoint(ch.manifests, ch.proxy.TargetOptions); ok {
				return guess, true
			}
		}
	}
	return proxypath.WaypointGuess{}, false
}

// isWaypoint reports whether the proxy is a waypoint whose policies are in the input.
func (ac *proxyAuthzConfig) isWaypoint() bool {
	return ac.target != nil && ac.target.Workload == nil && !ac.noProxyEvaluatesRequest
}
