package rollout

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// This file finds out what the manifest of a live object says. The object itself does
// not show that, because a command or a user may have changed it since the last sync.

// These annotations name the Helm release of an object.
const (
	helmReleaseAnnotation   = "meta.helm.sh/release-name"
	helmNamespaceAnnotation = "meta.helm.sh/release-namespace"
)

// deployedManifest returns the manifest from which o was last deployed. It returns nil
// if the tool keeps none, as with server-side apply, and an error if it cannot read a
// Helm release.
func (sn *Snapshot) deployedManifest(o *kubeObject) (jsonObject, error) {
	switch {
	case o.helmRelease() != "":
		return sn.releasedManifest(o)
	case o.isAppliedServerSide() && o.serverSideEntry()["manager"] != "kubectl":
		return nil, nil // the API server updates the record of client-side apply for no other manager
	}
	return o.lastApplied(), nil
}

// releasedManifest returns the manifest of o in its Helm release, or nil if that lacks o.
func (sn *Snapshot) releasedManifest(o *kubeObject) (jsonObject, error) {
	objects, err := sn.readRelease(o.helmRelease())
	// By default, Flux stores a release beside its HelmRelease, wherever it installs it.
	if namespace := o.Metadata.Labels["helm.toolkit.fluxcd.io/namespace"]; err != nil && namespace != "" {
		objects, err = sn.readRelease(namespace + "/" + o.Metadata.Annotations[helmReleaseAnnotation])
	}
	for _, m := range objects {
		namespace := cmp.Or(stringAt(m, "metadata", "namespace"), o.namespace())
		if m["kind"] == o.Kind && stringAt(m, "metadata", "name") == o.Metadata.Name && namespace == o.namespace() {
			return m, nil
		}
	}
	return nil, err
}

// manifestWaypoints returns the waypoints that the labels in the deployed manifest
// of o name. That includes "none". It returns an error if it cannot read a Helm release.
func (sn *Snapshot) manifestWaypoints(o *kubeObject) ([]string, error) {
	if o.helmRelease() != "" && !o.isAppliedServerSide() {
		// Helm 3 does not come to own a label that is set already.
		manifest, err := sn.releasedManifest(o)
		return labeledWaypoints(manifest, o.namespace(), anyLabel), err
	}
	if list, isRecorded := o.recordedWaypoints(); isRecorded {
		return list, nil
	}
	// After a change to server-side apply, the record of client-side apply is outdated.
	if manifest := o.lastApplied(); manifest != nil && !o.isAppliedServerSide() {
		return labeledWaypoints(manifest, o.namespace(), anyLabel), nil
	}
	if len(o.Metadata.ManagedFields) == 0 {
		return labeledWaypoints(o.decode(), o.namespace(), anyLabel), nil
	}
	return labeledWaypoints(o.decode(), o.namespace(), o.isOwnedByInstaller), nil
}

// labeledWaypoints returns the waypoints, as NAMESPACE/NAME, that an object of the
// given namespace names in the labels whose paths include accepts.
func labeledWaypoints(o jsonObject, namespace string, include func(path []string) bool) (waypoints []string) {
	for _, path := range waypointLabelPaths() {
		labels, key := objectAt(o, path[:len(path)-1]...), path[len(path)-1]
		if name := stringAt(labels, key); name != "" && include(path) {
			addOnce(&waypoints, "%s", waypointRef{cmp.Or(stringAt(labels, key+"-namespace"), namespace), name})
		}
	}
	return waypoints
}

func anyLabel([]string) bool { return true }

// lastApplied returns the record of client-side apply, which Argo CD keeps too, or
// nil if o has none.
func (o *kubeObject) lastApplied() (manifest jsonObject) {
	_ = json.Unmarshal([]byte(o.Metadata.Annotations[lastAppliedAnnotation]), &manifest) // most objects have none
	return manifest
}

// isWrittenWithRecord reports whether o is deployed with client-side apply, and only the
// manager that wrote its record has written the field at path.
func (o *kubeObject) isWrittenWithRecord(path []string) bool {
	if o.helmRelease() != "" || o.isAppliedServerSide() {
		return false // an edit by hand has left the record
	}
	writers := o.ownersOf([]string{"metadata", "annotations", lastAppliedAnnotation})
	isWriter := func(owner jsonObject) bool {
		return slices.ContainsFunc(writers, func(w jsonObject) bool { return w["manager"] == owner["manager"] })
	}
	others := slices.DeleteFunc(o.ownersOf(path), isWriter)
	return len(writers) > 0 && len(others) == 0
}

// ownersOf returns the entries in the managedFields of o that list the field at path.
func (o *kubeObject) ownersOf(path []string) []jsonObject {
	return slices.DeleteFunc(slices.Clone(o.Metadata.ManagedFields), func(entry jsonObject) bool {
		return lookupPath(entry, ownedFieldPath(path)...) == nil
	})
}

// isOwnedByInstaller reports whether a tool that installs manifests owns the field
// of o at path.
func (o *kubeObject) isOwnedByInstaller(path []string) bool {
	return slices.ContainsFunc(o.ownersOf(path), isInstaller)
}

// ownedFieldPath returns the path at which an entry of managedFields lists the field at path.
func ownedFieldPath(path []string) []string {
	fields := []string{"fieldsV1"}
	for _, name := range path {
		fields = append(fields, "f:"+name)
	}
	return fields
}

// helmRelease returns the Helm release of o as NAMESPACE/NAME, or "" if it has none.
func (o *kubeObject) helmRelease() string {
	name := o.Metadata.Annotations[helmReleaseAnnotation]
	if name == "" || !o.isManagedByHelm() {
		return ""
	}
	return cmp.Or(o.Metadata.Annotations[helmNamespaceAnnotation], o.namespace()) + "/" + name
}

// documentSeparator matches the start of a YAML document.
var documentSeparator = regexp.MustCompile(`(?m)^---(\s|$)`)

// A releaseSecret holds one revision of a Helm release.
type releaseSecret struct {
	Metadata struct{ Labels struct{ Version string } }
	Data     struct{ Release []byte }
}

func (s releaseSecret) revision() int {
	n, _ := strconv.Atoi(s.Metadata.Labels.Version) // Helm always sets it
	return n
}

// readHelmRelease returns the objects in the latest revision of a Helm release, whose
// name has the form NAMESPACE/NAME. That revision may have failed, because Helm leaves
// its objects in place after a timeout.
func readHelmRelease(ctx context.Context, k kubectl.Command, release string) (objects []jsonObject, err error) {
	namespace, name, _ := strings.Cut(release, "/")
	var secrets struct{ Items []releaseSecret }
	selector := "owner=helm,status notin (superseded,uninstalled),name=" + name
	if err := k.Get(ctx, &secrets, "secrets", "-n", namespace, "-l", selector); err != nil {
		return nil, err
	}
	if len(secrets.Items) == 0 {
		return nil, fmt.Errorf("namespace %s has no Secret for it", namespace)
	}
	latest := slices.MaxFunc(secrets.Items, func(a, b releaseSecret) int { return a.revision() - b.revision() })
	record, err := gzip.NewReader(base64.NewDecoder(base64.StdEncoding, bytes.NewReader(latest.Data.Release)))
	if err != nil {
		return nil, err
	}
	var revision struct{ Manifest string }
	if err := json.NewDecoder(record).Decode(&revision); err != nil {
		return nil, err
	}
	for _, document := range documentSeparator.Split(revision.Manifest, -1) {
		var o jsonObject
		if yaml.Unmarshal([]byte(document), &o) != nil { // the error could quote a Secret
			return nil, fmt.Errorf("the manifest of release %s is not valid YAML", release)
		}
		objects = append(objects, o)
		for _, item := range listAt(o, "items") {
			objects = append(objects, objectAt(item))
		}
	}
	return objects, nil
}
