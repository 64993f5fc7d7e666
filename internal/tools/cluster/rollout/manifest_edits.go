package rollout

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// This file words the advice to edit an object that a tool deploys. What must survive
// a deployment belongs in the manifest, whatever the tool is.

// A manifestEdit is a change that the user must make in the manifest of an object.
type manifestEdit struct {
	object *kubeObject
	action string // in the imperative
	text   string // to paste; may be empty
}

// targetEdit returns the edit that makes the policy or extension o target w too.
func targetEdit(o *kubeObject, w waypointRef) manifestEdit {
	action := "add Gateway " + w.name + " to the targetRefs"
	if o.Spec.TargetRef != nil && !o.targetsGateway(w.name) { // the two fields are exclusive
		action = "turn targetRef into the list targetRefs, and add Gateway " + w.name + " to it"
	}
	return manifestEdit{
		object: o,
		action: action,
		text:   "{group: gateway.networking.k8s.io, kind: Gateway, name: " + w.name + "}",
	}
}

// advice returns a clause that asks for e, for a user who is working on the namespace.
func (e manifestEdit) advice(namespace string) string {
	advice := fmt.Sprintf("%s in the manifest of %s, deploy it, and run the command again",
		e.action, describeObjectFrom(namespace, e.object))
	if e.text != "" {
		advice += ": " + e.text
	}
	return advice
}

// adviseEdit returns the command for the edit s or, if the next sync could undo that,
// a clause that asks for the same edit in the manifest.
func (s *KubectlStep) adviseEdit(k kubectl.Command) string {
	if s.target.knownManager() == "" {
		return s.ShellCommand(k)
	}
	return fmt.Sprintf("merge %s into the manifest of %s, which is managed by %s, and deploy it",
		encodeJSON(s.patch.mergePatch), describeObject(s.target), s.target.knownManager())
}

// addManifestFix adds a fix without which the traffic must not use the waypoint.
func (c *comparison) addManifestFix(e manifestEdit) {
	addOnce(&c.Fixes, "%s", e.advice(c.waypoint.namespace))
	c.needsDeployment = true
}

// addLabelsToPin asks for the present waypoint in the manifest of each object that
// steps move. Every tool restores a field that a reverted deployment has set, so a
// revert of the other fixes then moves the traffic back as well.
func (c *comparison) addLabelsToPin(steps []KubectlStep) {
	for _, step := range steps {
		if step.target == nil || step.target.knownManager() == "" {
			continue
		}
		if advice := c.revertAdvice(&step); advice != "" {
			addOnce(&c.Fixes, "%s", advice)
		}
	}
}

// revertAdvice asks for the fields that keep the object that step moves where it is.
// If no label can do that, it asks for a rollback before the revert. It returns "" for
// a step that moves nothing from another waypoint.
func (c *comparison) revertAdvice(step *KubectlStep) string {
	// The target of a step may have the labels of earlier steps.
	moved, patch := c.today.object(step.target.key()), step.patch.mergePatch
	subject := describeObject(step.target)
	if len(step.podPatches) > 0 {
		pod := step.podPatches[0]
		moved, patch = c.today.object(objectKey(pod.kind, pod.namespace, pod.name)), pod.mergePatch
		subject = "the pods of " + subject
	}
	isMoving := slices.Contains(labeledWaypoints(patch, c.waypoint.namespace, anyLabel), c.waypoint.String())
	if moved == nil || !isMoving {
		return ""
	}
	present := c.cluster.effectiveWaypoint(moved)
	if present == c.waypoint || !c.cluster.hasWaypoint(moved) {
		return ""
	}
	if !c.cluster.hasGateway(present) || c.wouldOptOut(moved) {
		return fmt.Sprintf(`before any revert of that deployment, move %s back with "waypoint canary 0%%"`, subject)
	}
	pin := fmt.Sprintf("%s the label %s=%s", subject, useWaypointLabel, present.name)
	if moved.Kind == "Service" {
		pin += fmt.Sprintf(` and the annotation %s="0"`, canaryWeightAnnotation)
	}
	return "in the same deployment, give " + pin + ", so that a revert also moves the traffic back"
}

// wouldOptOut reports whether a label for its present waypoint would exempt the Service
// or pod o from the move, because its account has started to use the new one.
func (c *comparison) wouldOptOut(o *kubeObject) bool {
	sn := c.cluster
	return slices.ContainsFunc(sn.accountsOf(c.waypoint), func(account string) bool {
		m := sn.membersOf(c.waypoint, account)
		isStray := slices.ContainsFunc(m.strays, func(stray *kubeObject) bool { return stray.key() == o.key() })
		return isStray && m.percent > 0 && sn.findGateway(c.waypoint.name).takes(o.trafficType())
	})
}

// labelsToCommit returns a sentence that asks for the present labels of the Services
// that use w, unless their manifests name it already. It may be empty.
func (sn *Snapshot) labelsToCommit(w waypointRef) string {
	var clauses []string
	for _, s := range sn.Services {
		if !s.isLabeledFor(w) || s.knownManager() == "" {
			continue
		}
		if inManifest, _ := sn.manifestWaypoints(&s); slices.Contains(inManifest, w.String()) {
			continue
		}
		fields := sn.describeWaypointLabels(&s)
		if weight, isSet := s.Metadata.Annotations[canaryWeightAnnotation]; isSet {
			fields = fmt.Sprintf("the annotation %s=%q and %s", canaryWeightAnnotation, weight, fields)
		}
		clauses = append(clauses, describeObject(&s)+" needs "+fields)
	}
	if len(clauses) == 0 {
		return ""
	}
	return "Commit the move in a later deployment, so that a revert also moves the traffic back: " + strings.Join(clauses, "; ") + "."
}
