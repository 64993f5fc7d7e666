package rollout

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"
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
		case lookupPath(patch, "spec", "targetRefs") != nil && o.Kind != "Telemetry":
			addOnce(&c.Unsafe, "%s is managed by %s, whose next sync would stop it from applying at waypoint %s",
				describeObject(o), o.manager(), c.waypoint)
			// If a decision changes, the new target itself may be the cause.
			if len(c.blocked) == 0 || c.cluster.riskOfAdvice(c.waypoint, []KubectlStep{step}, "") == "" {
				addOnce(&c.Fixes, "add Gateway %s to the targetRefs in the manifest of %s, deploy it, and run the command again",
					c.waypoint.name, describeObject(o))
			}
		case stringAt(patch, "metadata", "labels", useWaypointLabel) == c.waypoint.name && c.oldLabelDropsPolicy(o):
			addOnce(&c.Unsafe, "%s is managed by %s, whose next sync would set %s=%s again and so bypass policies of waypoint %s",
				describeObject(o), o.manager(), useWaypointLabel, o.Metadata.Labels[useWaypointLabel], c.waypoint)
			// Removing the label from the manifest first could leave o without a waypoint.
			addOnce(&c.Fixes, "if nothing else is unsafe, pass --force, and commit the printed change to %s before the next sync",
				describeObject(o))
		}
	}
}

// oldLabelDropsPolicy reports whether a policy that applies to o at the waypoint
// does not apply with the waypoint label that the manifest of o has.
func (c *comparison) oldLabelDropsPolicy(o *kubeObject) bool {
	label := []string{"metadata", "labels", useWaypointLabel}
	if len(o.Metadata.ManagedFields) > 0 && !o.isOwnedByInstaller(label) && o.lastApplied(label) == "" {
		return false // the label is not from the manifest
	}
	old := o.Metadata.Labels[useWaypointLabel]
	if old != "none" {
		return old != "" && len(c.cluster.onlyAt(c.waypoint.name, old)) > 0
	}
	return slices.ContainsFunc(c.cluster.policies, func(p kubeObject) bool {
		return p.targets(o.Kind, o.Metadata.Name) || p.targetsGateway(c.waypoint.name)
	})
}

// addRestoredLabels reports the objects whose next sync would put back a label that
// names the waypoint, which steps delete.
func (c *comparison) addRestoredLabels(steps []KubectlStep) {
	var objects []kubeObject
	for _, n := range c.cluster.withUsers() {
		objects = slices.Concat(objects, []kubeObject{n.Namespace}, n.Services, n.entries)
	}
	for _, step := range steps {
		if len(step.podPatches) > 0 {
			objects = append(objects, *step.target)
		}
	}
	// The fix makes the same change as steps, so it is safe only if they are.
	isFixSafe := len(c.Unsafe) == 0
	for _, o := range objects {
		namesWaypoint := func(label []string) bool { return c.manifestNamesWaypoint(&o, label) }
		if o.knownManager() == "" || !slices.ContainsFunc(waypointLabelPaths(), namesWaypoint) {
			continue
		}
		addOnce(&c.Unsafe, "%s is managed by %s, whose next sync would set a label that names the deleted waypoint %s",
			describeObject(&o), o.manager(), c.waypoint)
		edit := "--force --dry-run prints the edit"
		editsObject := func(s KubectlStep) bool { return s.target != nil && s.target.key() == o.key() }
		if !slices.ContainsFunc(steps, editsObject) {
			edit = "as in the cluster, it needs " + o.describeWaypointLabels()
		}
		if isFixSafe {
			addOnce(&c.Fixes, "move %s off the waypoint in its manifest, deploy it, and run the command again; %s", describeObject(&o), edit)
		}
	}
}

// describeWaypointLabels lists the labels with which o chooses its waypoints.
func (o *kubeObject) describeWaypointLabels() string {
	var labels []string
	for _, name := range slices.Sorted(maps.Keys(o.Metadata.Labels)) {
		if strings.HasPrefix(name, useWaypointLabel) {
			labels = append(labels, name+"="+o.Metadata.Labels[name])
		}
	}
	return cmp.Or(strings.Join(labels, " and "), "no waypoint label")
}

// manifestNamesWaypoint reports whether the label at the given path names the
// waypoint in the manifest of o. If nothing shows that, it adds o to c.NotChecked.
func (c *comparison) manifestNamesWaypoint(o *kubeObject, label []string) bool {
	sn, live := c.cluster, o.decode()
	metadata, key := label[:len(label)-2], label[len(label)-1]
	if cmp.Or(stringAt(lookupPath(live, metadata...), "labels", key+"-namespace"), o.namespace()) != c.waypoint.namespace {
		return false
	}
	isSet := stringAt(live, label...) == c.waypoint.name
	isOwned := o.isOwnedByInstaller(label)
	if o.lastApplied(label) == c.waypoint.name { // Argo CD and kubectl also apply a chart's output
		return true
	}
	if !o.isManagedByHelm() {
		return isSet && isOwned
	}
	// Helm still owns a label that a command has changed or removed. A move is
	// committed if Helm also owns the annotation that records the change.
	previous := slices.Concat(metadata, []string{"annotations", previousWaypointAnnotation})
	isRelabeled := lookupPath(live, previous...) != nil
	ownsPrevious := o.isOwnedByInstaller(previous)
	if !isSet {
		isRolledBack := (isOwned && lookupPath(live, label...) == nil) || (ownsPrevious && !isRelabeled)
		return isRolledBack && o.isAppliedServerSide() && sn.runsAs(o, sn.accountsOf(c.waypoint)...)
	}
	if isOwned && (ownsPrevious || !isRelabeled) {
		return true
	}
	// Helm 3 does not come to own a label that is set already. The only sign of a
	// commit is then that a tool deploys the Gateway.
	mayBeCommitted := isOwned || !o.isAppliedServerSide()
	isGatewayCommitted := sn.findGateway(c.waypoint.name).knownManager() != ""
	if mayBeCommitted && !isGatewayCommitted {
		addOnce(&c.NotChecked, "whether the manifest of %s names waypoint %s; if it does, commit the change before the next Helm release",
			describeObject(o), c.waypoint)
	}
	return mayBeCommitted && isGatewayCommitted
}

// isOwnedByInstaller reports whether a tool that installs manifests owns the field
// of o at path.
func (o *kubeObject) isOwnedByInstaller(path []string) bool {
	fields := []string{"fieldsV1"}
	for _, name := range path {
		fields = append(fields, "f:"+name)
	}
	return slices.ContainsFunc(o.Metadata.ManagedFields, func(entry jsonObject) bool {
		return isInstaller(entry) && lookupPath(entry, fields...) != nil
	})
}

func (o *kubeObject) isAppliedServerSide() bool {
	return slices.ContainsFunc(o.Metadata.ManagedFields, func(entry jsonObject) bool {
		return entry["operation"] == "Apply" && entry["subresource"] == nil
	})
}

// lastApplied returns the string at path in the record of client-side apply, which
// Argo CD keeps too. After a change to server-side apply, that record is outdated.
func (o *kubeObject) lastApplied(path []string) string {
	var manifest jsonObject
	if !o.isAppliedServerSide() {
		_ = json.Unmarshal([]byte(o.Metadata.Annotations[lastAppliedAnnotation]), &manifest) // most objects have none
	}
	return stringAt(manifest, path...)
}
