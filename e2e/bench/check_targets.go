package bench

import (
	"fmt"
	"slices"
	"strings"
)

// AllowedTargetMissFraction is the fraction by which a benchmark result may
// miss its performance target when the check allows slack. Short runs use this
// tolerance because they may take place on any machine.
const AllowedTargetMissFraction = 1.0 / 3

// A TargetOutcome is a [PerformanceTarget] together with its measured value.
type TargetOutcome struct {
	PerformanceTarget
	// HasMeasurement reports whether WaypointMeasurement is valid.
	HasMeasurement bool
	// Saturated reports whether a latency target has no measurement because a
	// proxy did not sustain the request rate.
	Saturated           bool
	WaypointMeasurement float64
	// FloorMeasurement is the HAProxy relay's ratio to Envoy. It is 0 if there
	// is none, or if the target is not a ratio to Envoy.
	FloorMeasurement float64
	// TargetMet reports whether the target was met. MetWithinTolerance reports
	// whether it was met or missed by at most AllowedTargetMissFraction.
	TargetMet, MetWithinTolerance bool
}

// EvaluateTargets returns the outcome of each of the [PerformanceTargets]. A
// target without a measurement counts as missed.
func (r *Report) EvaluateTargets() []TargetOutcome {
	var outcomes []TargetOutcome
	for _, t := range PerformanceTargets() {
		o := TargetOutcome{PerformanceTarget: t, Saturated: r.isOverloaded(t, ProxyWaypoint)}
		o.WaypointMeasurement, o.HasMeasurement = r.targetValue(t, ProxyWaypoint)
		if t.RelativeToEnvoy {
			o.FloorMeasurement, _ = r.targetValue(t, ProxyHAProxy)
		}
		if v := o.WaypointMeasurement; o.HasMeasurement && t.HigherIsBetter {
			o.TargetMet = v >= t.Limit
			o.MetWithinTolerance = v >= t.Limit/(1+AllowedTargetMissFraction)
		} else if o.HasMeasurement {
			o.TargetMet = v <= t.Limit
			o.MetWithinTolerance = v <= t.Limit*(1+AllowedTargetMissFraction)
		}
		outcomes = append(outcomes, o)
	}
	return outcomes
}

// targetValue returns the named proxy's value for t, or false if it has none.
func (r *Report) targetValue(t PerformanceTarget, proxyName string) (float64, bool) {
	if r.isOverloaded(t, proxyName) {
		return 0, false
	}
	return t.computeValue(r, proxyName)
}

// isOverloaded reports whether t is a latency target whose value for the named
// proxy would depend on a saturated proxy.
func (r *Report) isOverloaded(t PerformanceTarget, proxyName string) bool {
	return t.NeedsSustainedRate && slices.ContainsFunc(t.ScenarioNames, func(scenarioName string) bool {
		return r.wasProxyOverloaded(scenarioName, proxyName) ||
			(t.RelativeToEnvoy && r.wasProxyOverloaded(scenarioName, ProxyEnvoy))
	})
}

// CheckTargets returns a message for each performance target that is missed or
// has no measurement, and for each cost that grows too fast with its input
// size. It skips targets that depend on a benchmark outside the given
// scenarios. If allowSlack is true, values may miss their target by a third,
// and targets marked NotEnforcedWithSlack are ignored.
func (r *Report) CheckTargets(scenarios []Scenario, allowSlack bool) []string {
	failures := r.checkCostScaling()
	for _, o := range r.missedTargets(scenarios, allowSlack) {
		problem := fmt.Sprintf("not measured (needs %s)", strings.Join(o.ScenarioNames, " and "))
		switch {
		case o.Saturated:
			problem = "not comparable, because a proxy was saturated"
		case o.HasMeasurement:
			problem = fmt.Sprintf("got %s, want %s", o.FormatValue(o.WaypointMeasurement), o.FormatLimit())
			if o.FloorMeasurement > 0 {
				problem += fmt.Sprintf(" (the HAProxy floor is %s)", o.FormatValue(o.FloorMeasurement))
			}
		}
		failures = append(failures, o.Description+": "+problem)
	}
	return failures
}

// ScenariosFailingTargets returns those of the given benchmark scenarios whose
// results miss a performance target. See [Report.CheckTargets] for allowSlack.
func (r *Report) ScenariosFailingTargets(scenarios []Scenario, allowSlack bool) []Scenario {
	missed := r.missedTargets(scenarios, allowSlack)
	return slices.DeleteFunc(slices.Clone(scenarios), func(scenario Scenario) bool {
		return !slices.ContainsFunc(missed, func(o TargetOutcome) bool {
			return slices.Contains(o.ScenarioNames, scenario.Name)
		})
	})
}

func (r *Report) missedTargets(scenarios []Scenario, allowSlack bool) []TargetOutcome {
	var missed []TargetOutcome
	for _, o := range r.EvaluateTargets() {
		selected := !slices.ContainsFunc(o.ScenarioNames, func(name string) bool {
			return !slices.ContainsFunc(scenarios, func(s Scenario) bool { return s.Name == name })
		})
		if selected && !o.TargetMet && (!allowSlack || (!o.MetWithinTolerance && !o.NotEnforcedWithSlack)) {
			missed = append(missed, o)
		}
	}
	return missed
}
