package rollout

import (
	"fmt"
	"strconv"
)

// traffic makes the steps that send a share of a Service's connections through a waypoint: all with 100, none with 0, from wherever it is. The rest goes where
// it went before. Both waypoints have to be there, which is asked before any label changes, and istiod has to have followed in the end.
func (f *Found) traffic(s *object, to place, percent int) (steps, after []Step, err error) {
	own, named := led(s, useWaypoint, useNamespace)
	canary, shared := led(s, useCanary, canaryNamespace)
	if shared && canary != to && percent > 0 {
		return nil, nil, fmt.Errorf("%s already sends canary traffic to %s: stop that first with \"waypoint canary "+
			"0%% --name %s\"", show(s), canary, canary.name)
	}
	labels := fields{}
	if shared && canary == to {
		labels[useCanary] = nil
	}
	rest := f.restOf(s, to) // where it goes, or went before it went to the new one
	switch {
	case percent == 100:
		if own != to {
			labels[useWaypoint] = to.name
		}
		if _, kept := s.Metadata.Annotations[before]; named && own != to && !kept {
			steps = append(steps, annotate(s, fields{before: s.Metadata.Labels[useWaypoint]}))
		}
	case percent > 0 && rest == (place{}):
		return nil, nil, fmt.Errorf("%s has no current waypoint to handle the remaining traffic: use 0%% or 100%%", show(s))
	case percent > 0:
		steps = append(steps, annotate(s, fields{canaryWeight: strconv.Itoa(percent)})) // before the label, so that there is no moment with another share
		if labels[useCanary] = to.name; canary == to {
			delete(labels, useCanary)
		}
		if _, there := s.Metadata.Labels[canaryNamespace]; there {
			labels[canaryNamespace] = nil
		}
		fallthrough
	default:
		if own == to {
			labels[useWaypoint] = back(s)
		}
	}
	if len(labels) == 0 && percent == 0 {
		return nil, nil, nil // nothing goes there
	}
	if len(labels) > 0 {
		if rest != (place{}) && percent < 100 {
			steps = append([]Step{programmed(rest)}, steps...)
		}
		steps = append(steps, relabel(s, labels))
	}
	after = f.followed(s, to, rest, percent)
	if shared && canary == to && percent%100 == 0 {
		after = append(after, annotate(s, fields{canaryWeight: nil}))
	}
	if _, kept := s.Metadata.Annotations[before]; kept && percent < 100 {
		after = append(after, annotate(s, fields{before: nil}))
	}
	return steps, after, nil
}

// followed waits until istiod says that a Service goes where it was sent.
func (f *Found) followed(s *object, to, rest place, percent int) []Step {
	switch {
	case percent == 100:
		return []Step{bound(s, to, false)}
	case rest == (place{}):
		return []Step{bound(s, to, true)}
	case percent == 0:
		return []Step{bound(s, rest, false)}
	}
	refused := bound(s, rest, false)
	refused.Until = &Until{Has: canaryRefused, Not: true}
	return []Step{bound(s, rest, false), refused}
}

// canaryRefused is what istiod says of a Service whose second waypoint it does not take.
const canaryRefused = "Canary waypoint not attached"

// restOf is the waypoint of a Service but for the one that is tried.
func (f *Found) restOf(s *object, tried place) place {
	now := f.waypointOf(s)
	if now != tried {
		return now
	}
	switch old, kept := s.Metadata.Annotations[before]; {
	case old == "none":
		return place{}
	case kept:
		return place{s.Metadata.Namespace, old}
	}
	if p := f.inherited(); p != tried {
		return p
	}
	return place{}
}

// back is the label that an object had before it was sent to another waypoint; nil if it had none.
func back(o *object) any {
	if old, kept := o.Metadata.Annotations[before]; kept {
		return old
	}
	return nil
}

// show names an object in a sentence.
func show(o *object) string { return o.Kind + " " + o.Metadata.Name }
