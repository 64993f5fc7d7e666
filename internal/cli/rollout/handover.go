package rollout

import (
	"encoding/json"
	"slices"
	"strconv"
	"time"
)

// propagationDelay is the time allowed for a change to reach the waypoints and
// all ztunnels. istiod reports no status for that, and usually needs a few
// hundred milliseconds.
const propagationDelay = 2 * time.Second

// A handover moves Services between two waypoints without losing connections.
//
// If a Service's label simply changes, istiod updates ztunnel and both waypoints
// concurrently. For a moment, ztunnel then sends connections to a waypoint that
// does not have the Service yet, or no longer has it. A canary with weight 0
// avoids that: it is configured for the Service but receives no traffic. Istio
// versions before 1.32 ignore the canary, so for them these steps do nothing.
type handover struct {
	prepare []Step // configure the waypoint that gains traffic
	shift   []Step // move the traffic while both waypoints are configured
}

// add plans the move of a Service to the given percentage for a waypoint. It
// returns the Service as it will be after the handover, which leaves only the
// final labels to be set.
func (h *handover) add(f *Found, s *object, to place, percent int) (*object, error) {
	own, _ := led(s, useWaypoint, useNamespace)
	canary, shared := led(s, useCanary, canaryNamespace)
	rest := f.restOf(s, to)
	_, inheritsCanary := f.Namespace.Metadata.Labels[useCanary]
	resumed := own == to && canary == rest && s.Metadata.Annotations[canaryWeight] == "0"
	if rest.namespace != f.name() || f.gateway(rest.name) == nil || inheritsCanary || shared && canary != to && !resumed {
		return s, nil // There is no second waypoint, or the canary label is in use.
	}
	var state fields
	if err := json.Unmarshal(s.raw, &state); err != nil {
		return nil, err
	}
	record := func(phase *[]Step, step Step) {
		*phase, state = append(*phase, step), merge(state, step.change.patch)
	}
	prepare := func(waypoint place) {
		labels := fields{useCanary: waypoint.name}
		if _, set := s.Metadata.Labels[canaryNamespace]; set {
			labels[canaryNamespace] = nil
		}
		record(&h.prepare, annotate(s, fields{canaryWeight: "0"}))
		record(&h.prepare, relabel(s, labels))
	}
	weight := strconv.Itoa(percent)
	switch {
	case own == to && percent < 100:
		prepare(rest)
		// The waypoints swap roles, so the labels and the weight must change together.
		record(&h.shift, patched(s, fields{"metadata": fields{
			"labels":      fields{useWaypoint: back(s), useCanary: to.name},
			"annotations": fields{canaryWeight: weight, before: nil},
		}}))
	case own == to, !shared && percent == 0:
	default:
		if !shared {
			prepare(to)
		}
		if percent%100 == 0 {
			record(&h.shift, annotate(s, fields{canaryWeight: weight}))
		}
	}
	raw, err := json.Marshal(state)
	if err != nil {
		return nil, err
	}
	after := &object{}
	return after, json.Unmarshal(raw, after)
}

// steps returns the steps of both phases, each followed by a pause.
func (h *handover) steps() (steps []Step) {
	for _, phase := range [][]Step{h.prepare, h.shift} {
		if len(phase) > 0 {
			steps = slices.Concat(steps, phase, []Step{pause(propagationDelay)})
		}
	}
	return steps
}

// returnsTraffic reports whether setting a waypoint's percentage of a Service
// sends connections back to the Service's other waypoint.
func returnsTraffic(s *object, to place, percent int) bool {
	own, _ := led(s, useWaypoint, useNamespace)
	canary, _ := led(s, useCanary, canaryNamespace)
	current, _ := strconv.Atoi(s.Metadata.Annotations[canaryWeight]) // Istio ignores an invalid weight, too.
	return own == to && percent < 100 || canary == to && percent < current
}
