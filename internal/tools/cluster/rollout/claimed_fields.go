package rollout

import (
	"slices"
	"strings"
)

// This file makes a server-side manager the owner of fields that its manifest does
// not have. Its next sync or rollback then removes them, unless they were committed.

// manifestAnnotation lists the waypoints that the manifest of an object names,
// separated by commas. It lasts from a command's edit until the next sync, because
// server-side apply keeps no record of the values that it has set.
const manifestAnnotation = "gowaypoint.io/waypoints-in-manifest"

var manifestAnnotationPath = []string{"metadata", "annotations", manifestAnnotation}

// recordedWaypoints returns the value of [manifestAnnotation]. It returns false if o
// has none, or one that an interrupted command has left and that no sync removes.
func (o *kubeObject) recordedWaypoints() ([]string, bool) {
	list, isSet := o.Metadata.Annotations[manifestAnnotation]
	endsWithSync := o.isOwnedByInstaller(manifestAnnotationPath) || o.Metadata.ManagedFields.TakesOverEdits()
	return strings.Split(list, ","), isSet && endsWithSync
}

// withClaims prepends the steps that prepare the objects whose waypoint labels steps
// edit, if a tool applies them server-side. The steps move traffic to or from w.
func (sn *Snapshot) withClaims(w waypointRef, steps []KubectlStep) []KubectlStep {
	if sn.ByCommits {
		return steps
	}

	var targets []*kubeObject
	edits := objectSet{}
	for _, step := range steps {
		o := step.target
		if o == nil || !o.isAppliedServerSide() || (o.Kind != "Service" && len(step.podPatches) == 0) {
			continue
		}
		changesObject := len(diffObjects(o.decode(), mergePatch(o.decode(), step.patch.mergePatch))) > 0
		if changesObject && !slices.ContainsFunc(targets, func(t *kubeObject) bool { return t.key() == o.key() }) {
			targets = append(targets, o)
		}
		edits[o.key()] = mergePatch(edits[o.key()], step.patch.mergePatch)
	}
	var claims []KubectlStep
	for _, o := range targets {
		waypoints, _ := sn.manifestWaypoints(o) // only a client-side release must be read
		record := annotateStep(o, jsonObject{manifestAnnotation: strings.Join(waypoints, ",")})
		record.target = nil // the annotation is not to be committed
		if o.Metadata.ManagedFields.TakesOverEdits() {
			claims = append(claims, record) // the next sync removes whatever kubectl owns
			continue
		}

		record.Args = append(record.Args, "--field-manager", editManager)
		fields := record.patch.mergePatch
		if sn.releaseHoldsPolicyOf(o, w) {
			fields = mergePatch(fields, edits[o.key()])
		}
		claims = append(claims, record, claimStep(o, fields))
	}
	return append(claims, steps...)
}

// releaseHoldsPolicyOf reports whether the Helm release of o has a policy or an
// extension that follows traffic from another Gateway to the waypoint w. A rollback of
// the release can remove that target, so it must move o back as well, even if the
// manifest of o lacks the label that [comparison.addLabelsToPin] asks for.
func (sn *Snapshot) releaseHoldsPolicyOf(o *kubeObject, w waypointRef) bool {
	isOtherGateway := func(r targetRef) bool { return r.Kind == "Gateway" && r.Name != w.name }
	return o.helmRelease() != "" && slices.ContainsFunc(slices.Concat(sn.policies, sn.extensionResources), func(p kubeObject) bool {
		isInRelease := p.helmRelease() == o.helmRelease()
		return isInRelease && p.Kind != "Telemetry" && slices.ContainsFunc(p.targetRefs(), isOtherGateway)
	})
}

// claimStep returns a step that gives the server-side manager of o the given fields
// too, and takes all fields from editManager. See [restoreOwnersTemplate] for how.
func claimStep(o *kubeObject, fields jsonObject) KubectlStep {
	var patch []jsonObject
	for _, entry := range []jsonObject{
		mergePatch(o.serverSideEntry(), jsonObject{"fieldsV1": fieldSet(fields)}),
		{"manager": editManager, "operation": "Update", "apiVersion": o.APIVersion, "fieldsType": "FieldsV1"},
	} {
		patch = append(patch, jsonObject{"op": "add", "path": "/metadata/managedFields/-", "value": entry})
	}
	return KubectlStep{Args: o.command("patch", "--type", "json", "-p", encodeJSON(patch))}
}

// fieldSet returns the fields of o in the format of managedFields.
func fieldSet(o jsonObject) jsonObject {
	set := jsonObject{}
	for name := range o {
		set["f:"+name] = fieldSet(objectAt(o, name))
	}
	return set
}

// serverSideEntry returns the entry in managedFields of the tool that deploys o with
// server-side apply, or nil if there is none.
func (o *kubeObject) serverSideEntry() jsonObject {
	deployer := o.Metadata.ManagedFields.Deployer()
	for _, entry := range o.Metadata.ManagedFields {
		// The manifest of a Namespace has no spec that would show its deployer.
		isDeployer := entry["manager"] == deployer || o.Kind == "Namespace"
		if isDeployer && entry["operation"] == "Apply" && entry["subresource"] == nil {
			return entry
		}
	}
	return nil
}

func (o *kubeObject) isAppliedServerSide() bool { return o.serverSideEntry() != nil }
