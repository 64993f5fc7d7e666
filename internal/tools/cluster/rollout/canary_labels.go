package rollout

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// This file interprets the canary labels as istiod does.

// declaredCanary returns the canary waypoint and the weight that the Service or
// ServiceEntry o declares. If o inherits its waypoint from its Namespace, it
// also inherits each of the two that it does not set.
func declaredCanary(o, namespace *kubeObject) (canary waypointRef, weight string) {
	canary, named := o.labeledCanary()
	weight, weighted := o.Metadata.Annotations[canaryWeightAnnotation]
	if _, own := o.Metadata.Labels[useWaypointLabel]; !own {
		if !named {
			canary, _ = namespace.labeledCanary()
		}
		if !weighted {
			weight = namespace.Metadata.Annotations[canaryWeightAnnotation]
		}
	}
	return canary, cmp.Or(weight, "0")
}

// isLabeledFor reports whether a label of o names w as its waypoint or canary.
func (o *kubeObject) isLabeledFor(w waypointRef) bool {
	own, _ := o.labeledWaypoint()
	canary, _ := o.labeledCanary()
	return own == w || (canary == w && o.Kind != "Pod")
}

// shareOf reports whether w is the waypoint or the canary of o. The percentage
// is 100 for the former.
func (sn *Snapshot) shareOf(o *kubeObject, w waypointRef) (percent int, uses bool) {
	if sn.effectiveWaypoint(o) == w {
		return 100, true
	}
	if canary, weight := declaredCanary(o, &sn.Namespace); canary == w && o.Kind != "Pod" {
		percent, _ = strconv.Atoi(weight) // Istio ignores an invalid weight, too
		return percent, true
	}
	return 0, false
}

// hostsSharedWith returns a function that reports whether the Service or ServiceEntry
// with a given host has a canary, and so sends new connections to a waypoint other than
// w. That may be all of them, because open connections outlast a change of the weight.
func (sn *Snapshot) hostsSharedWith(w waypointRef) func(host string) bool {
	var split []istio.Object
	objects := sn.objects()
	for _, n := range sn.namespaces() {
		for _, o := range slices.Concat(n.Services, n.entries) {
			canary, percentElsewhere := sn.canaryOf(objects, o.key())
			if canary == w {
				percentElsewhere = 100 - percentElsewhere
			}
			if percentElsewhere > 0 {
				split = append(split, o.destination())
			}
		}
	}
	return func(host string) bool {
		return slices.ContainsFunc(split, func(d istio.Object) bool { return sn.hasHost(d, host) })
	}
}

// canaryOf returns the canary waypoint of the object with the given key in s,
// and the percentage of connections that it gets. It returns zero values if
// there is none, or if istiod would ignore it.
func (sn *Snapshot) canaryOf(s objectSet, key string) (canary waypointRef, percent int) {
	isService := s[key]["kind"] == "Service" || s[key]["kind"] == "ServiceEntry"
	if !isService || sn.istio.OlderThan(firstCanaryRelease) {
		return noWaypoint, 0
	}
	o := s.object(key)
	namespace := s.object(objectKey("Namespace", "", o.namespace()))
	if namespace == nil {
		namespace = &kubeObject{Kind: "Namespace"}
		namespace.Metadata.Name = o.namespace()
	}
	canary, weight := declaredCanary(o, namespace)
	percent, err := strconv.Atoi(weight)
	isValidWeight := err == nil && percent >= 0 && percent <= 100
	if canary == noWaypoint || !isValidWeight {
		return noWaypoint, 0
	}
	primary := waypointIn(namespace, o)
	accepts := func(w waypointRef) bool {
		if g := s.object(w.key()); g != nil {
			return g.takes("service") && (w.namespace == o.namespace() || g.allows(namespace))
		}
		// s has a Namespace only if it has all of its Gateways.
		return w.name != "" && s[objectKey("Namespace", "", w.namespace)] == nil
	}
	if canary == primary || !accepts(primary) || !accepts(canary) {
		return noWaypoint, 0
	}
	return canary, percent
}
