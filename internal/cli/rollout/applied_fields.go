package rollout

import (
	"maps"
	"slices"
	"strings"
)

const lastAppliedAnnotation = "kubectl.kubernetes.io/last-applied-configuration"

// withAppliedFields returns the live object o in the form of [manifest.Options.Cluster].
// Only client-side apply records what it applied. For Helm, server-side apply and other
// installers, it derives such a record from managedFields, and appends it to kubectl's.
func withAppliedFields(o jsonObject) jsonObject {
	metadata := objectAt(o, "metadata")
	records := stringAt(metadata, "annotations", lastAppliedAnnotation)
	var all []jsonObject
	for _, m := range listAt(metadata, "managedFields") {
		if m, ok := m.(jsonObject); ok && m["subresource"] == nil {
			all = append(all, m)
		}
	}
	for i, m := range all {
		if isInstaller(m) {
			others := slices.Delete(slices.Clone(all), i, i+1)
			records += encodeJSON(appliedBy(o, m, others))
		}
	}
	if records == "" { // A file replaces the spec all the same.
		records = encodeJSON(appliedBy(o, jsonObject{"fieldsV1": jsonObject{"f:spec": jsonObject{}}}, nil))
	}
	return mergePatch(o, jsonObject{"metadata": jsonObject{
		"managedFields": nil,
		"annotations":   jsonObject{lastAppliedAnnotation: records},
	}})
}

// isInstaller reports whether the entry of managedFields belongs to a tool that removes
// the fields that its files no longer have, and that keeps no record in the object.
func isInstaller(entry jsonObject) bool {
	name, _ := entry["manager"].(string)
	switch {
	case entry["operation"] == "Apply" || strings.HasPrefix(name, "helm"):
		return true
	case strings.HasPrefix(name, "kube") || name == "istioctl" || name == "argocd-controller":
		return false
	}
	return objectAt(entry, "fieldsV1", "f:spec") != nil
}

// appliedBy returns the part of o that disappears if the manager of entry leaves it out
// of its files. others holds the other entries of managedFields.
func appliedBy(o, entry jsonObject, others []jsonObject) jsonObject {
	// owned returns the labels and annotations below path that no other manager shares.
	owned := func(path ...string) jsonObject {
		out := jsonObject{}
		for _, field := range []string{"labels", "annotations"} {
			fields := []string{"fieldsV1"}
			for _, name := range append(path, field) {
				fields = append(fields, "f:"+name)
			}
			values := maps.Clone(objectAt(o, append(path, field)...))
			maps.DeleteFunc(values, func(key string, _ any) bool {
				owns := func(m jsonObject) bool { return objectAt(m, fields...)["f:"+key] != nil }
				return !owns(entry) || (entry["operation"] == "Apply" && slices.ContainsFunc(others, owns))
			})
			if len(values) > 0 {
				out[field] = values
			}
		}
		return out
	}
	out := jsonObject{"metadata": owned("metadata")}
	spec := maps.Clone(objectAt(o, "spec"))
	if objectAt(entry, "fieldsV1", "f:spec") == nil || o["kind"] == "Namespace" {
		return out
	}
	delete(spec, "clusterIP") // It cannot change.
	if pod := objectAt(spec, "template", "spec"); pod != nil {
		// The rest has many defaults, whose absence from a file is not a change.
		template := jsonObject{"metadata": owned("spec", "template", "metadata")}
		if pod["hostNetwork"] == true {
			template["spec"] = jsonObject{"hostNetwork": true}
		}
		spec = jsonObject{"template": template}
	}
	out["spec"] = spec
	return out
}
