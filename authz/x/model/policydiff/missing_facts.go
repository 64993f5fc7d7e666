package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// MissingFacts lists the options that would turn a decision of DEPENDS into a definite
// one. It is the zero value if no option would.
type MissingFacts struct {
	// PodMode is true if the decision needs the data plane mode of the pods.
	PodMode bool
	// Waypoints lists the values that the option Waypoint could have, if the decision
	// needs that option.
	Waypoints []string
}

// IsZero reports whether no fact is known to be missing.
func (f MissingFacts) IsZero() bool { return !f.PodMode && f.Waypoints == nil }

// findMissingFacts returns the options that make one of changes definite, whichever value
// they get. It is not enough that one value does: pods with sidecars bypass every waypoint,
// but that does not help someone whose pods are in ambient mode.
func findMissingFacts(changes []DecisionChange, before, after PolicyRevision) MissingFacts {
	isDefinite := func(c DecisionChange) bool {
		return c.Before.Decision != DependsOnProxyPath && c.After.Decision != DependsOnProxyPath
	}
	open := slices.DeleteFunc(slices.Clone(changes), isDefinite)
	if len(open) == 0 {
		return MissingFacts{}
	}
	settles := func(modes []istio.Mode, waypoints []string) bool {
		before, after := before, after
		for _, mode := range modes {
			for _, waypoint := range waypoints {
				before.Options.DefaultPodMode = mode
				before.Options.Waypoint = waypoint
				after.Options.DefaultPodMode = mode
				after.Options.Waypoint = waypoint
				settled, err := Restate(open, before, after)
				if err != nil || !slices.ContainsFunc(settled, isDefinite) {
					return false
				}
			}
		}
		return len(waypoints) > 0
	}
	givenMode := []istio.Mode{after.Options.DefaultPodMode}
	givenWaypoint := []string{after.Options.Waypoint}
	modes := []istio.Mode{istio.Ambient, istio.HasSidecar}
	isModeOpen := !slices.Contains(modes, after.Options.DefaultPodMode)
	waypoints := possibleWaypoints(&open[0], before, after)
	switch {
	case isModeOpen && settles(modes, givenWaypoint):
		return MissingFacts{PodMode: true}
	case settles(givenMode, waypoints):
		return MissingFacts{Waypoints: waypoints}
	case isModeOpen && settles(modes, waypoints):
		return MissingFacts{PodMode: true, Waypoints: waypoints}
	}
	return MissingFacts{}
}

// possibleWaypoints returns the waypoints that the example of c may pass, with "none" last.
func possibleWaypoints(c *DecisionChange, revisions ...PolicyRevision) (all []string) {
	for _, r := range revisions {
		ev := evaluatorFor(r)
		result, err := ev.Evaluate(ev.pathOptions, &c.ExampleRequest)
		if err != nil {
			continue // Compare has reported it
		}
		for _, name := range result.PossibleWaypoints() {
			if !slices.Contains(all, name) {
				all = append(all, name)
			}
		}
	}
	slices.Reverse(all)
	return all
}
