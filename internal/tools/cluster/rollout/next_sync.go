package rollout

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// This file finds the edits of a plan that are unsafe because the next sync by Helm,
// Argo CD or another tool would undo them.

// addSyncLosses reports the edits that keep a policy in force, and that the next
// sync by the object's owner would undo while the traffic stays where it is.
func (c *comparison) addSyncLosses(steps []KubectlStep) {
	for _, step := range steps {
		o := step.target
		if o == nil || o.knownManager() == "" {
			continue
		}
		patch := step.patch.mergePatch
		switch {
		case step.retargetsPolicy():
			addOnce(&c.Unsafe, "%s is managed by %s, whose next sync would stop it from applying at waypoint %s",
				describeObject(o), o.manager(), c.waypoint)
			// If a decision changes, the new target itself may be the cause.
			if len(c.blocked) == 0 || c.cluster.riskOfAdvice(c.waypoint, []KubectlStep{step}, "") == "" {
				c.addManifestFix(targetEdit(o, c.waypoint))
			}
		case o.Kind == "Gateway" && c.needsNewTrafficType(o, stringAt(patch, "metadata", "labels", waypointForLabel)):
			addOnce(&c.Unsafe, "%s is managed by %s, whose next sync would stop it from handling the traffic that moves to it",
				describeObject(o), o.manager())
			trafficType := stringAt(patch, "metadata", "labels", waypointForLabel)
			c.addManifestFix(manifestEdit{object: o, action: "set the label " + waypointForLabel + "=" + trafficType})
		case stringAt(patch, "metadata", "labels", useWaypointLabel) == c.waypoint.name && c.oldLabelDropsPolicy(o):
			addOnce(&c.Unsafe, "%s is managed by %s, whose next sync would set %s=%s again and so bypass policies of waypoint %s",
				describeObject(o), o.manager(), useWaypointLabel, o.Metadata.Labels[useWaypointLabel], c.waypoint)
			// Removing the label from the manifest first could leave o without a waypoint.
			addOnce(&c.Fixes, `move %s by commits, which "-o yaml" prints`, describeObject(o))
		}
	}
}

// addUncommittedEdits reports the policies that the next sync would stop from covering
// the waypoint, if the plan sends traffic there.
func (c *comparison) addUncommittedEdits() {
	if !slices.ContainsFunc(c.moves, func(m move) bool { return m.to == c.waypoint }) {
		return
	}
	model, err := c.model(c.today, thisSide)
	if err != nil {
		return // the comparison has reported it
	}
	edits, unknown := c.cluster.findUncommittedEdits(c.waypoint, model.WaypointPrincipal(c.waypoint.object()))
	for _, e := range edits {
		addOnce(&c.Unsafe, "%s", e.risk)
		c.addManifestFix(e.manifestEdit)
	}
	for _, u := range unknown {
		addOnce(&c.NotChecked, "%s: %s", u.what, oneLine(u.err))
	}
}

// retargetsPolicy reports whether s edits the targets of a policy or an extension
// that can affect responses.
func (s *KubectlStep) retargetsPolicy() bool {
	return s.editsTargets() && s.target.Kind != "Telemetry"
}

// needsNewTrafficType reports whether the plan gives the Gateway g another traffic
// type, and moves a destination from another waypoint that g does not handle today.
func (c *comparison) needsNewTrafficType(g *kubeObject, trafficType string) bool {
	return trafficType != "" && slices.ContainsFunc(c.moves, func(m move) bool {
		isHandled := g.takes("service")
		if m.destination.Kind == "Workload" {
			isHandled = g.takes("workload")
		}
		return m.to == c.waypoint && m.from != noWaypoint && !isHandled
	})
}

// oldLabelDropsPolicy reports whether a policy that applies to o at the waypoint
// does not apply with the waypoint label that the manifest of o has.
func (c *comparison) oldLabelDropsPolicy(o *kubeObject) bool {
	old := o.Metadata.Labels[useWaypointLabel]
	inManifest, err := c.cluster.manifestWaypoints(o)
	isFromManifest := err != nil || slices.Contains(inManifest, waypointRef{o.namespace(), old}.String())
	return old != "" && isFromManifest && len(c.cluster.onlyAt(c.waypoint.name, old)) > 0
}

// addRestoredLabels reports the objects whose next sync would put back a label that
// names the waypoint, which steps delete.
func (c *comparison) addRestoredLabels(steps []KubectlStep) {
	// The fix makes the same change as steps, so it is safe only if they are.
	isFixSafe := len(c.Unsafe) == 0
	for _, o := range c.deployedObjects(steps) {
		inManifest, err := c.cluster.manifestWaypoints(&o)
		if err != nil && c.mayHaveUsedWaypoint(&o) {
			addOnce(&c.Unsafe, "the manifest of %s may name the deleted waypoint %s, and Helm release %s cannot be read: %s",
				describeObject(&o), c.waypoint, o.helmRelease(), oneLine(err))
			fix := `pass --force if "helm get manifest" does not name ` + c.waypoint.name + " in a label"
			if kubectl.IsForbidden(err) {
				fix = "use an account that may list the release's Secrets, or " + fix
			}
			addOnce(&c.Fixes, "%s", fix)
		}
		if c.cluster.ByCommits || !slices.Contains(inManifest, c.waypoint.String()) {
			continue
		}
		addOnce(&c.Unsafe, "%s is managed by %s, whose next sync would set a label that names the deleted waypoint %s",
			describeObject(&o), o.manager(), c.waypoint)
		edit := `"-o yaml" prints the commits`
		editsObject := func(s KubectlStep) bool { return s.target != nil && s.target.key() == o.key() }
		if !slices.ContainsFunc(steps, editsObject) {
			edit = "as in the cluster, it needs " + c.cluster.describeWaypointLabels(&o)
		}
		if isFixSafe {
			addOnce(&c.Fixes, "move %s off the waypoint in its manifest, deploy it, and run the command again; %s", describeObject(&o), edit)
		}
	}
}

// deployedObjects returns the objects that a tool deploys, and whose labels can name
// the waypoint that steps delete.
func (c *comparison) deployedObjects(steps []KubectlStep) (objects []kubeObject) {
	for _, n := range c.cluster.withUsers() {
		objects = slices.Concat(objects, []kubeObject{n.Namespace}, n.Services, n.entries)
		if c.cluster.findGateway(c.waypoint.name).takes("workload") {
			controllers, _ := n.readControllers() // DeleteSteps reports what is left out
			objects = append(objects, controllers...)
		}
	}
	for _, step := range steps {
		if len(step.podPatches) > 0 {
			objects = append(objects, *step.target)
		}
	}
	return slices.DeleteFunc(objects, func(o kubeObject) bool { return o.knownManager() == "" })
}

// mayHaveUsedWaypoint reports whether o has a label for the waypoint, or belongs to
// one of its service accounts.
func (c *comparison) mayHaveUsedWaypoint(o *kubeObject) bool {
	accounts := c.cluster.accountsOf(c.waypoint)
	return slices.Contains(labeledWaypoints(o.decode(), o.namespace(), anyLabel), c.waypoint.String()) ||
		slices.Contains(accounts, stringAt(o.spec, "template", "spec", "serviceAccountName")) ||
		c.cluster.runsAs(o, accounts...)
}

// describeWaypointLabels lists the labels with which o or its pods choose their
// waypoints, and the Gateways among those that no tool deploys.
func (sn *Snapshot) describeWaypointLabels(o *kubeObject) string {
	current := o.Metadata.Labels
	if template := objectAt(o.spec, "template"); template != nil {
		current = stringsAt(template, "metadata", "labels")
	}
	var labels []string
	for _, name := range slices.Sorted(maps.Keys(current)) {
		if strings.HasPrefix(name, useWaypointLabel) {
			labels = append(labels, name+"="+current[name])
		}
	}
	text := cmp.Or(strings.Join(labels, " and "), "no waypoint label")
	for _, g := range sn.gateways {
		isNamed := current[useWaypointLabel] == g.Metadata.Name || current[canaryLabel] == g.Metadata.Name
		if isNamed && g.manager() == "" {
			text += ", once an earlier deployment has added a manifest for " + describeObject(&g)
		}
	}
	return text
}
