package rollout

import (
	"fmt"
	"strconv"
)

// traffic makes the steps that send a share of a Service's connections through a waypoint: all with 100, none with 0, from wherever it is. The rest goes where
// it went before. Both waypoints have to be there, which is asked before any label changes, and istiod has to have followed in the end.
func (f *NamespaceState) serviceTrafficSteps(
	s *kubeObject, to waypointRef, percent int,
) (steps, after []Step, err error) {
	own, named := labeledWaypoint(s, useWaypointLabel, waypointNamespaceLabel)
	canary, shared := labeledWaypoint(s, canaryLabel, canaryNamespaceLabel)
	if shared && canary != to && percent > 0 {
		return nil, nil, fmt.Errorf("%s already sends canary traffic to %s: stop that first with \"waypoint canary "+
			"0%% --name %s\"", describeObject(s), canary, canary.name)
	}
	labels := jsonObject{}
	if shared && canary == to {
		labels[canaryLabel] = nil
	}
	rest := f.fallbackWaypoint(s, to) // where it goes, or went before it went to the new one
	switch {
	case percent == 100:
		if own != to {
			labels[useWaypointLabel] = to.name
		}
		if _, kept := s.Metadata.Annotations[previousWaypointAnnotation]; named && own != to && !kept {
			steps = append(steps,
				annotateStep(s, jsonObject{previousWaypointAnnotation: s.Metadata.Labels[useWaypointLabel]}))
		}
	case percent > 0 && rest == (waypointRef{}):
		return nil, nil, fmt.Errorf("%s has no current waypoint to handle the remaining traffic: use 0%% or 100%%",
			describeObject(s))
	case percent > 0:
		steps = append(steps, annotateStep(s, jsonObject{canaryWeightAnnotation: strconv.Itoa(percent)})) // before the label, so that there is no moment with another share
		if labels[canaryLabel] = to.name; canary == to {
			delete(labels, canaryLabel)
		}
		if _, exists := s.Metadata.Labels[canaryNamespaceLabel]; exists {
			labels[canaryNamespaceLabel] = nil
		}
		fallthrough
	default:
		if own == to {
			labels[useWaypointLabel] = previousWaypointLabel(s)
		}
	}
	if len(labels) == 0 && percent == 0 {
		return nil, nil, nil // nothing goes there
	}
	if len(labels) > 0 {
		if rest != (waypointRef{}) && percent < 100 {
			steps = append([]Step{awaitProgrammedStep(rest)}, steps...)
		}
		steps = append(steps, labelStep(s, labels))
	}
	after = f.awaitShiftSteps(s, to, rest, percent)
	if shared && canary == to && percent%100 == 0 {
		after = append(after, annotateStep(s, jsonObject{canaryWeightAnnotation: nil}))
	}
	if _, kept := s.Metadata.Annotations[previousWaypointAnnotation]; kept && percent < 100 {
		after = append(after, annotateStep(s, jsonObject{previousWaypointAnnotation: nil}))
	}
	return steps, after, nil
}

// followed waits until istiod says that a Service goes where it was sent.
func (f *NamespaceState) awaitShiftSteps(s *kubeObject, to, rest waypointRef, percent int) []Step {
	switch {
	case percent == 100:
		return []Step{awaitBindingStep(s, to, false)}
	case rest == (waypointRef{}):
		return []Step{awaitBindingStep(s, to, true)}
	case percent == 0:
		return []Step{awaitBindingStep(s, rest, false)}
	}
	canaryAccepted := awaitBindingStep(s, rest, false)
	canaryAccepted.Until = &OutputCondition{Substring: canaryRejectedMessage, Absent: true}
	return []Step{awaitBindingStep(s, rest, false), canaryAccepted}
}

// canaryRefused is what istiod says of a Service whose second waypoint it does not take.
const canaryRejectedMessage = "Canary waypoint not attached"

// restOf is the waypoint of a Service but for the one that is tried.
func (f *NamespaceState) fallbackWaypoint(s *kubeObject, tried waypointRef) waypointRef {
	now := f.waypointOf(s)
	if now != tried {
		return now
	}
	switch old, kept := s.Metadata.Annotations[previousWaypointAnnotation]; {
	case old == "none":
		return waypointRef{}
	case kept:
		return waypointRef{s.Metadata.Namespace, old}
	}
	if p := f.namespaceWaypoint(); p != tried {
		return p
	}
	return waypointRef{}
}

// back is the label that an object had before it was sent to another waypoint; nil if it had none.
func previousWaypointLabel(o *kubeObject) any {
	if old, kept := o.Metadata.Annotations[previousWaypointAnnotation]; kept {
		return old
	}
	return nil
}

// show names an object in a sentence.
func describeObject(o *kubeObject) string { return o.Kind + " " + o.Metadata.Name }
