package rollout

import (
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// This file finds what the commits of a plan need besides the plan's own steps.

// compareWithAdmissions is like [Snapshot.comparePlan], for a cluster whose pods admit
// the waypoints that they would otherwise deny. It also returns the steps that admit
// them, each of which allows nothing else.
func (sn *Snapshot) compareWithAdmissions(waypoint string, steps []KubectlStep) (*comparison, []KubectlStep) {
	var admissions []KubectlStep
	c := sn.comparePlan(sn.kubectl, waypoint, steps)
	// Two admissions can replace the rules of the same policy, so only one takes effect.
	// Each round adds a principal, of which there is a finite number.
	for len(c.admissions) > 0 {
		admissions = append(admissions, c.admissions...)
		c = sn.withObjects(sn.objectsAfter(admissions)).comparePlan(sn.kubectl, waypoint, steps)
	}
	return c, admissions
}

// isNamedAfter reports whether a label names the waypoint w once steps have run.
func (sn *Snapshot) isNamedAfter(w waypointRef, steps []KubectlStep) bool {
	for _, o := range sn.objectsAfter(steps) {
		if newKubeObject(o).names(w) {
			return true
		}
	}
	return false
}

// names reports whether a label of o or of its pod template names the waypoint w.
func (o *kubeObject) names(w waypointRef) bool {
	return slices.Contains(labeledWaypoints(o.decode(), o.namespace(), anyLabel), w.String())
}

// plannedGateway returns the manifest that the waypoint w needs after steps. It returns
// nil if the steps neither apply the Gateway nor leave it in use.
func (sn *Snapshot) plannedGateway(w waypointRef, steps []KubectlStep) jsonObject {
	g := sn.objectsAfter(steps).object(w.key())
	isApplied := slices.ContainsFunc(steps, func(s KubectlStep) bool { return s.patch != nil && s.patch.kind == "Gateway" })
	if g == nil || (!isApplied && !sn.isNamedAfter(w, steps)) {
		return nil
	}
	if sn.hasManifest(g) {
		return g.manifest()
	}
	return withPruning(g.manifest(), false) // see [kubeObject.gatewayManifest]
}

// hasManifest reports whether a tool deploys the Gateway g. Helm 3 leaves no mark on a
// Gateway that it adopts, so the releases of the Services must show that.
func (sn *Snapshot) hasManifest(g *kubeObject) bool {
	isGateway := func(m jsonObject) bool {
		return m["kind"] == "Gateway" && stringAt(m, "metadata", "name") == g.Metadata.Name
	}
	return g.manager() != "" || slices.ContainsFunc(sn.Services, func(s kubeObject) bool {
		if s.helmRelease() == "" || s.isAppliedServerSide() {
			return false
		}
		objects, _ := sn.readRelease(s.helmRelease()) // if it is unknown, the Gateway is asked for
		return slices.ContainsFunc(objects, isGateway)
	})
}

// adoptionNotes says how Helm takes over the waypoint w, if that exists without a manifest.
func (sn *Snapshot) adoptionNotes(w waypointRef) []string {
	usesHelm := slices.ContainsFunc(sn.Services, func(s kubeObject) bool { return s.knownManager() == "Helm" })
	if g := sn.findGateway(w.name); g == nil || sn.hasManifest(g) || !usesHelm {
		return nil
	}
	return []string{`the Gateway exists already, so release it with "helm upgrade --take-ownership"`}
}

// pinSteps returns the steps that write their present waypoint into the Services that
// steps move to w. See [comparison.addLabelsToPin] for why.
func (sn *Snapshot) pinSteps(w waypointRef, steps []KubectlStep) (pins []KubectlStep) {
	after := sn.objectsAfter(steps)
	// Once an account uses its waypoint, a label for another one opts out.
	started := slices.DeleteFunc(sn.serviceAccounts(), func(account string) bool {
		return sn.membersOf(w, account).percent == 0
	})
	for _, s := range sn.Services {
		present := sn.effectiveWaypoint(&s)
		isMoving := !s.isLabeledFor(w) && after.object(s.key()).isLabeledFor(w)
		// With a label of its own, the Service would lose the canary of its Namespace.
		canary, _ := declaredCanary(&s, &sn.Namespace)
		canBePinned := present != w && sn.hasGateway(present) && canary == noWaypoint && !sn.runsAs(&s, started...)
		if isMoving && canBePinned {
			pins = append(pins,
				labelStep(&s, jsonObject{useWaypointLabel: present.name}),
				annotateStep(&s, jsonObject{canaryWeightAnnotation: "0"}))
		}
	}
	return pins
}

// keepMembersSteps returns the steps that keep Services and pods in the move to w. An
// account that uses w already may get more traffic types or a first record on the Gateway.
// Once that is deployed, a label for another waypoint opts out, unless it is recorded as
// the previous one. See [Snapshot.choosesWaypoint].
func (sn *Snapshot) keepMembersSteps(w waypointRef, steps []KubectlStep) (records []KubectlStep) {
	after := sn.objectsAfter(steps)
	if after[w.key()] == nil {
		return nil
	}
	objects := sn.objects()
	objects[w.key()] = after[w.key()]
	prepared := sn.withObjects(objects)

	for _, account := range prepared.accountsOf(w) {
		for _, o := range prepared.membersOf(w, account).optedOut {
			if after.object(o.key()).isLabeledFor(w) {
				records = append(records, sn.recordLabelSteps(o)...)
			}
		}
	}
	return records
}

// recordLabelSteps returns the steps that record the waypoint label of the Service or pod o
// as its previous one, so that the label does not opt out of a move.
func (sn *Snapshot) recordLabelSteps(o *kubeObject) []KubectlStep {
	label, isLabeled := o.Metadata.Labels[useWaypointLabel]
	if !isLabeled {
		return nil
	}
	record := jsonObject{previousWaypointAnnotation: label}
	if o.Kind == "Service" {
		return []KubectlStep{annotateStep(o, record)}
	}
	owner, path, err := sn.findPodTemplate(o)
	if err != nil { // the plan has found it
		return nil
	}
	return []KubectlStep{patchStep(owner, nestJSONUnderPath(path, jsonObject{"annotations": record}))}
}

// isPinned reports whether the waypoint label of o only keeps it in place until its move.
func (o *kubeObject) isPinned() bool {
	_, hasCanary := o.labeledCanary()
	return !hasCanary && o.Metadata.Annotations[canaryWeightAnnotation] == "0"
}

// uncommittedPolicies returns the mentions of the waypoint that policies have only in the
// cluster, if the waypoint is in use after steps.
func (c *comparison) uncommittedPolicies(steps []KubectlStep) (changes []ManifestChange) {
	model, err := c.model(c.today, thisSide)
	if err != nil || !c.cluster.isNamedAfter(c.waypoint, steps) {
		return nil // the comparison has reported an error
	}

	edits, unknown := c.cluster.findUncommittedEdits(c.waypoint, model.WaypointPrincipal(c.waypoint.object()))
	for _, e := range edits {
		spec := pick(e.object.spec, e.field)
		if e.field == "targetRefs" {
			spec["targetRef"] = nil // the manifest may have that instead
		}
		changes = append(changes, newManifestChange(e.object, jsonObject{"spec": spec}))
	}
	for _, u := range unknown {
		addOnce(&c.NotChecked, "%s: %s", u.what, oneLine(u.err))
	}
	return changes
}

// uncommittedLabels returns the changes that give manifests the labels for the waypoint
// that their objects have in the cluster. The commits of steps rely on that, because a
// deployment does not remove a label that no manifest has had.
func (c *comparison) uncommittedLabels(steps []KubectlStep) (changes []ManifestChange) {
	sn, w := c.cluster, c.waypoint
	if !sn.hasGateway(w) {
		return nil
	}

	staysInUse := sn.isNamedAfter(w, steps)
	seen := map[string]bool{}
	for _, o := range c.deployedObjects(steps) {
		inManifest, err := sn.manifestWaypoints(&o)
		isInManifest := slices.Contains(inManifest, w.String())
		if seen[o.key()] || (!isInManifest && !o.names(w)) {
			continue
		}
		seen[o.key()] = true

		if err != nil {
			addOnce(&c.NotChecked, "whether the manifest of %s names waypoint %s: %s", describeObject(&o), w, oneLine(err))
		} else if !isInManifest && !staysInUse {
			addOnce(&c.Unsafe, "%s names waypoint %s only in the cluster, so no commit can remove that label", describeObject(&o), w)
			addOnce(&c.Fixes, `run the command with --yes instead of "-o yaml"`)
		} else if patch := sn.editedLabels(&o, isInManifest != o.names(w)); len(patch) > 0 {
			changes = append(changes, newManifestChange(&o, patch))
		}
	}
	return changes
}

// editedLabels returns the merge patch that gives the manifest of o the waypoint labels
// and annotations of o. mustDiffer is true if the two are known to differ.
func (sn *Snapshot) editedLabels(o *kubeObject, mustDiffer bool) jsonObject {
	path := []string{"metadata"}
	hasTemplate := func(at []string) bool { return objectAt(o.decode(), at...) != nil }
	if i := slices.IndexFunc(podTemplatePaths, hasTemplate); i >= 0 {
		path = podTemplatePaths[i]
	}
	fieldsOf := func(object jsonObject) jsonObject {
		return nestJSONUnderPath(path, newKubeObject(jsonObject{"metadata": objectAt(object, path...)}).waypointMetadata())
	}

	live := fieldsOf(o.decode())
	if manifest, _ := sn.deployedManifest(o); manifest != nil { // without one, the owners must tell
		withoutNulls := func(patch jsonObject) jsonObject { return mergePatch(nil, patch) }
		return diffObjects(withoutNulls(fieldsOf(manifest)), withoutNulls(live))
	}
	if _, wasEdited := o.recordedWaypoints(); wasEdited || mustDiffer {
		return live
	}
	return nil
}

// forgetWaypointSteps returns the steps that remove the unused waypoint from the policies
// and extensions of its namespace. They empty no list, because an empty one matches more.
func (c *comparison) forgetWaypointSteps() (steps []KubectlStep) {
	sn, w := c.cluster, c.waypoint
	isWaypoint := func(r targetRef) bool { return r.Kind == "Gateway" && r.Name == w.name }
	for _, p := range slices.Concat(sn.policies, sn.extensionResources) {
		if others := slices.DeleteFunc(p.targetRefs(), isWaypoint); len(others) > 0 && p.targetsGateway(w.name) {
			steps = append(steps, patchStep(&p, jsonObject{"spec": jsonObject{"targetRefs": others}}))
		}
	}

	// Only a service account that istiod has created for the Gateway ends with it.
	model, err := c.model(c.today, thisSide)
	if err != nil {
		return steps
	}
	identity, _ := istioname.ParsePrincipal(model.WaypointPrincipal(w.object()))
	isShared := slices.ContainsFunc(sn.Pods, func(p kubeObject) bool {
		return p.serviceAccount() == identity.ServiceAccount && p.Metadata.Labels[gatewayNameLabel] != w.name
	})
	if isShared || identity.ServiceAccount != w.name {
		return steps
	}
	for _, p := range sn.policies {
		rules := withoutPrincipal(p.spec["rules"], identity)
		step := patchStep(&p, jsonObject{"spec": jsonObject{"rules": rules}})
		isChanged := encodeJSON(rules) != encodeJSON(p.spec["rules"])
		if isChanged && len(p.targetRefs()) == 0 && sn.riskOfAdvice(w, []KubectlStep{step}, "") == "" {
			steps = append(steps, step)
		}
	}
	return steps
}

// withoutPrincipal returns a copy of the JSON value v without the given principal in the
// lists that have another item. It is the inverse of [Snapshot.mirrorIdentity].
func withoutPrincipal(v any, identity istioname.Principal) any {
	switch v := v.(type) {
	case jsonObject:
		fields := maps.Clone(v)
		for key, value := range v {
			fields[key] = withoutPrincipal(value, identity)
		}
		return fields
	case []any:
		var others []any
		for _, item := range v {
			// A policy may use an alias of the trust domain, or the field serviceAccounts.
			text := stringAt(item)
			if !strings.HasSuffix(text, identity.Path()) && text != identity.Namespace+"/"+identity.ServiceAccount {
				others = append(others, withoutPrincipal(item, identity))
			}
		}
		if len(others) > 0 {
			return others
		}
	}
	return v
}
