package rollout

import (
	"fmt"
	"maps"
	"slices"

	"sigs.k8s.io/yaml"
)

// manager is like [kubeObject.knownManager], but also guesses.
func (o *kubeObject) manager() string {
	// Argo CD 2 tracks objects with this label, but others set it too.
	if o.knownManager() == "" && o.Metadata.Labels["app.kubernetes.io/instance"] != "" {
		return "Argo CD or a similar tool"
	}
	return o.knownManager()
}

// knownManager returns the tool that deploys o from a repository, and that may
// therefore undo an edit. It returns "" if o shows none.
func (o *kubeObject) knownManager() string {
	labels, annotations := o.Metadata.Labels, o.Metadata.Annotations
	switch {
	case annotations["argocd.argoproj.io/tracking-id"] != "", labels["argocd.argoproj.io/instance"] != "":
		return "Argo CD"
	case labels["kustomize.toolkit.fluxcd.io/name"] != "", labels["helm.toolkit.fluxcd.io/name"] != "":
		return "Flux"
	case annotations[helmReleaseAnnotation] != "", labels["app.kubernetes.io/managed-by"] == "Helm":
		return "Helm"
	case o.Metadata.ManagedFields.Deployer() != "":
		return "the field manager " + o.Metadata.ManagedFields.Deployer()
	case o.isAppliedServerSide():
		return "the field manager " + stringAt(o.serverSideEntry(), "manager")
	case annotations[lastAppliedAnnotation] != "" && !o.isUncommittedGateway():
		return "kubectl apply"
	}
	return ""
}

// isUncommittedGateway reports whether the last "kubectl apply" of o was the one with
// which "waypoint apply" created it, rather than that of [kubeObject.gatewayManifest].
func (o *kubeObject) isUncommittedGateway() bool {
	applied := objectAt(o.lastApplied(), "metadata", "annotations")
	return applied[accountsAnnotation] != nil && applied[fluxPruneAnnotation] == nil
}

// A ManifestChange is the lasting effect of a plan on one object. Scripts rely
// on its JSON keys.
type ManifestChange struct {
	// Object is the kind and name, such as "Service shop/cart".
	Object string `json:"object"`
	// ManagedBy names the tool that deploys the object, if it is known.
	ManagedBy string `json:"managedBy,omitempty"`
	// Patch is a merge patch in YAML, in which null removes a field. It is empty
	// if the object is deleted.
	Patch string `json:"patch,omitempty"`
	// Commit numbers the commits that the changes of a plan need, from 1. Each must be
	// deployed before the next. [InSafeOrder] sets it.
	Commit int `json:"commit,omitempty"`
	// isNew is true if no tool deploys the object yet. Patch is then its manifest.
	isNew bool
	// isForHelm is true if the new object is for a Helm release, which must adopt it.
	isForHelm bool
}

// Advice returns the sentence that introduces c.Patch to the user.
func (c *ManifestChange) Advice() string {
	switch {
	case c.isNew && c.isForHelm:
		return "add " + c.Object + ` to your manifests, and release it with "helm upgrade --take-ownership":`
	case c.isNew:
		return "add " + c.Object + " to your manifests:"
	case c.Patch == "":
		return fmt.Sprintf("%s is managed by %s, which may create it again: remove its manifest", c.Object, c.ManagedBy)
	case c.ManagedBy == "":
		return "to keep the change to " + c.Object + ", commit this to its manifest:"
	}
	return fmt.Sprintf("%s is managed by %s, which may undo the change: commit this to its manifest:", c.Object,
		c.ManagedBy)
}

// ManifestChanges returns the changes that the steps leave behind in objects
// that already exist, in the order of their first edit.
func ManifestChanges(steps []KubectlStep) (changes []ManifestChange) {
	var targets []*kubeObject
	results := objectSet{}
	for i := range steps {
		o := steps[i].target
		if o == nil || o.raw == nil || o.isGatewayService() { // istiod creates those
			continue
		}
		if results[o.key()] == nil {
			targets = append(targets, o)
			results[o.key()] = o.decode()
		}
		results.apply(&steps[i])
	}
	for _, o := range targets {
		result := results.object(o.key())
		if result == nil {
			changes = append(changes, newManifestChange(o, nil))
		} else if patch := diffObjects(o.decode(), result.decode()); len(patch) > 0 {
			changes = append(changes, newManifestChange(o, patch))
		}
	}
	return changes
}

// newManifestChange returns the change that applies a merge patch to o. A nil patch
// deletes o.
func newManifestChange(o *kubeObject, patch jsonObject) ManifestChange {
	change := ManifestChange{Object: describeObject(o), ManagedBy: o.manager()}
	metadata := jsonObject{"name": o.Metadata.Name}
	if o.Kind != "Namespace" {
		change.Object = o.key()
		metadata["namespace"] = o.namespace()
	}

	if patch != nil {
		maps.Copy(metadata, objectAt(patch, "metadata"))
		maps.Copy(patch, jsonObject{"apiVersion": o.APIVersion, "kind": o.Kind, "metadata": metadata})
		change.Patch = encodeYAML(patch)
	}
	return change
}

// decodePatch returns c.Patch, or nil if the object is deleted.
func (c *ManifestChange) decodePatch() (patch jsonObject) {
	_ = yaml.Unmarshal([]byte(c.Patch), &patch) // this package has encoded it
	return patch
}

// InSafeOrder sorts changes into commits that are safe in a cluster where the plan has
// not run, and numbers those. A waypoint and its policies precede the labels that rely
// on them, and a waypoint is removed only after those labels.
func InSafeOrder(changes []ManifestChange) (ordered []ManifestChange) {
	var preparations, labels, removals []ManifestChange
	for _, change := range changes {
		switch patch := change.decodePatch(); {
		case patch == nil:
			removals = append(removals, change)
		case patch["kind"] == "Gateway", lookupPath(patch, "spec", "targetRefs") != nil:
			preparations = append(preparations, change)
		default:
			labels = append(labels, change)
		}
	}

	number := 0
	for _, commit := range [][]ManifestChange{preparations, labels, removals} {
		if len(commit) > 0 {
			number++
		}
		for _, change := range commit {
			change.Commit = number
			ordered = append(ordered, change)
		}
	}
	return ordered
}

// GatewaysToCommit returns the manifests, after steps, of the Gateways that a label
// in changes names, and that no tool deploys yet.
func (sn *Snapshot) GatewaysToCommit(steps []KubectlStep, changes []ManifestChange) (gateways []ManifestChange) {
	after := sn.objectsAfter(steps)
	for _, change := range changes {
		patch := change.decodePatch()
		for _, path := range waypointLabelPaths() {
			key := objectKey("Gateway", stringAt(patch, "metadata", "namespace"), stringAt(patch, path...))
			if g := after.object(key); g != nil && g.manager() == "" {
				gateways = append(gateways, ManifestChange{
					Object:    key,
					Patch:     g.gatewayManifest(),
					isNew:     true,
					isForHelm: change.ManagedBy == "Helm",
				})
				delete(after, key) // other labels may name it too
			}
		}
	}
	return gateways
}

// waypointLabelPaths returns the paths of the labels that can name a waypoint.
func waypointLabelPaths() [][]string {
	paths := [][]string{{"metadata", "labels", useWaypointLabel}, {"metadata", "labels", canaryLabel}}
	for _, template := range podTemplatePaths {
		paths = append(paths, slices.Concat(template, []string{"labels", useWaypointLabel}))
	}
	return paths
}
