package rollout

import (
	"maps"
	"slices"
	"strings"
)

// This file prepares live objects for the policy tools, which apply files over them.
// A field that a file lacks is removed only if the tool that installs the file has
// set it before. The policy tools therefore need a record of what each tool has set.

// lastAppliedAnnotation holds the record of client-side "kubectl apply".
const lastAppliedAnnotation = "kubectl.kubernetes.io/last-applied-configuration"

// withAppliedFields returns the live object o in the form of [manifest.Options.Cluster].
//
// Package manifest reads records only from [lastAppliedAnnotation], as a sequence of
// JSON documents. Helm, server-side apply and other installers write none, so theirs
// are derived from managedFields and follow kubectl's. For example, if kubectl has
// applied a Service and Helm has set its label "team", the annotation becomes:
//
//	{"kind":"Service","metadata":{...},"spec":{...}}
//	{"metadata":{"labels":{"team":"shop"}}}
//
// Only kubectl's record has a kind. The result is never sent to the cluster.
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
	case entry["operation"] == "Apply":
		// With server-side apply, the API server removes such fields for any tool.
		return true
	case strings.HasPrefix(name, "helm"):
		// Helm and Flux's helm-controller keep their records in Secrets.
		return true
	case strings.HasPrefix(name, "kube") || name == "istioctl":
		// Commands such as "kubectl label" and Kubernetes' controllers have no files,
		// and client-side "kubectl apply" keeps its own record.
		return false
	case name == "argocd-controller":
		// Without server-side apply, Argo CD writes kubectl's record.
		return false
	}
	// Any other tool is taken for an installer if it has written the spec.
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
