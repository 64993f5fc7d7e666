package kubectl

import (
	"slices"
	"strings"
)

// ManagedFields is the list metadata.managedFields of an object. kubectl prints
// it only with --show-managed-fields.
type ManagedFields []map[string]any

// Deployer returns the field manager that wrote the object's spec, or "" if only
// commands did that people run by hand: istioctl, and kubectl's client-side ones.
func (m ManagedFields) Deployer() string {
	for _, entry := range m {
		name, _ := entry["manager"].(string)
		fields, _ := entry["fieldsV1"].(map[string]any)
		clientSide := strings.HasPrefix(name, "kubectl") && entry["operation"] != "Apply"
		wroteSpec := fields["f:spec"] != nil && entry["subresource"] == nil // an autoscaler uses "scale"
		if wroteSpec && !clientSide && name != "istioctl" && name != "before-first-apply" {
			return name
		}
	}
	return ""
}

// TakesOverEdits reports whether the deployer is a Kustomization of Flux. That takes
// over the fields that kubectl owns, but no other field that has the right value
// already. A revert therefore undoes an edit only if kubectl has owned it.
func (m ManagedFields) TakesOverEdits() bool { return m.Deployer() == "kustomize-controller" }

// KeepOwners returns a shell command that runs the command edit, and then gives
// the object its previous managedFields back. object holds the arguments that
// select it. If its owners show no deployer, or one that takes over edits, the
// result is edit.
//
// Otherwise kubectl would own the edited fields. Server-side apply would then
// report a conflict for any other value, and keep a field that its manifest
// drops, so that reverting a commit would have no effect.
func (c Command) KeepOwners(edit string, owners ManagedFields, object ...string) string {
	if owners.Deployer() == "" || owners.TakesOverEdits() {
		return edit
	}
	read := c.CommandLine(slices.Concat([]string{"get"}, object, []string{"-o", "jsonpath={.metadata.managedFields}"})...)
	write := c.CommandLine(slices.Concat([]string{"patch"}, object, []string{"--type", "merge", "-p"})...)
	return "owners=$(" + read + ") && " + edit + " && " + write + ` '{"metadata":{"managedFields":'"$owners"'}}'`
}
