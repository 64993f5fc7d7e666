package rollout

import (
	"fmt"
	"slices"
	"strings"
)

// Summary returns a clause for each main result of steps, which act on the named waypoint.
func (sn *Snapshot) Summary(waypoint string, steps []KubectlStep) (clauses []string) {
	w := waypointRef{sn.namespaceName(), waypoint}
	for _, move := range sn.describeMoves(w, steps) {
		clauses = append(clauses, "move "+move)
	}

	before, after := sn.findGateway(waypoint), sn.objectsAfter(steps).object(w.key())
	switch {
	case before == nil && after != nil:
		return slices.Insert(clauses, 0, "create Gateway "+w.String())
	case before != nil && after == nil:
		return append(clauses, "delete Gateway "+w.String())
	case before != nil && len(diffObjects(before.manifest(), after.manifest())) > 0:
		return slices.Insert(clauses, 0, "update Gateway "+w.String())
	}
	return clauses
}

// describeMoves returns phrases such as "Service cart from waypoint shop/a to waypoint
// shop/b" for the traffic that steps move to or from w.
func (sn *Snapshot) describeMoves(w waypointRef, steps []KubectlStep) (phrases []string) {
	before, after := sn.objects(), sn.objectsAfter(steps)
	var directions []string
	moved := map[string][]string{} // by direction
	add := func(subject, direction string) {
		addOnce(&directions, "%s", direction)
		if !slices.Contains(moved[direction], subject) {
			moved[direction] = append(moved[direction], subject)
		}
	}

	for _, n := range sn.withUsers() {
		for _, s := range slices.Concat(n.Services, n.entries) {
			from, to := sn.describeWaypoints(before, s.key()), sn.describeWaypoints(after, s.key())
			if from != to && !s.isGatewayService() {
				add(describeObjectFrom(w.namespace, &s), "from "+from+" to "+to)
			}
		}
	}
	for _, step := range steps {
		if len(step.podPatches) == 0 {
			continue
		}
		direction := "away from waypoint " + w.String()
		if stringAt(step.podPatches[0].mergePatch, "metadata", "labels", useWaypointLabel) == w.name {
			direction = "to waypoint " + w.String()
		}
		add("the pod IPs of "+describeObjectFrom(w.namespace, step.target), direction)
	}

	for _, direction := range directions {
		phrases = append(phrases, abbreviateNames(moved[direction])+" "+direction)
	}
	return phrases
}

// describeWaypoints names the waypoints that get connections to the Service with the
// given key in s.
func (sn *Snapshot) describeWaypoints(s objectSet, key string) string {
	waypoints := sn.waypointsOf(s, key)
	if len(waypoints) == 0 {
		return "no waypoint"
	}
	if len(waypoints) == 1 {
		return "waypoint " + waypoints[0].String()
	}
	_, percent := sn.canaryOf(s, key)
	return fmt.Sprintf("waypoints %s (%d%%) and %s (%d%%)", waypoints[0], 100-percent, waypoints[1], percent)
}

// DescribeManagers returns a clause that names the tools that deploy the objects in
// changes, or "" if none is known.
func DescribeManagers(changes []ManifestChange) string {
	var objects, managers []string
	for _, change := range changes {
		if change.ManagedBy != "" {
			addOnce(&objects, "%s", change.Object)
			addOnce(&managers, "%s", change.ManagedBy)
		}
	}
	if len(objects) == 0 {
		return ""
	}
	return "a deployment by " + strings.Join(managers, " or ") + " may undo the change to " + abbreviateNames(objects)
}
