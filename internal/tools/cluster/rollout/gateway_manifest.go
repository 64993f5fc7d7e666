package rollout

import (
	"maps"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"
)

// This file turns a live Gateway into a manifest for a repository.

// These annotations can stop a tool from deleting an object that has left its manifests.
const (
	argoOptionsAnnotation = "argocd.argoproj.io/sync-options"
	helmPolicyAnnotation  = "helm.sh/resource-policy"
	fluxPruneAnnotation   = "kustomize.toolkit.fluxcd.io/prune"
)

// noPruning returns the values with which those annotations do so.
func noPruning() map[string]string {
	return map[string]string{
		argoOptionsAnnotation: "Prune=false",
		helmPolicyAnnotation:  "keep",
		fluxPruneAnnotation:   "disabled",
	}
}

// isAddedByTool reports whether a label or an annotation comes from istiod or from the
// tool that deploys an object, rather than from its manifest.
func isAddedByTool(key string, value any) bool {
	switch key {
	case lastAppliedAnnotation, "gateway.istio.io/controller-version",
		"argocd.argoproj.io/tracking-id", "argocd.argoproj.io/instance",
		"kustomize.toolkit.fluxcd.io/name", "kustomize.toolkit.fluxcd.io/namespace",
		"helm.toolkit.fluxcd.io/name", "helm.toolkit.fluxcd.io/namespace",
		helmReleaseAnnotation, helmNamespaceAnnotation:
		return true
	}
	return key == "app.kubernetes.io/managed-by" && value == "Helm"
}

// manifest returns the Gateway o without what its deployment has added. Deploying the
// result and reading it back gives the same result, so a repository sees no false change.
func (o *kubeObject) manifest() jsonObject {
	live := o.decode()
	metadata := pick(live["metadata"], "name", "namespace", "labels", "annotations")
	for _, field := range []string{"labels", "annotations"} {
		maps.DeleteFunc(objectAt(metadata, field), isAddedByTool)
		if len(objectAt(metadata, field)) == 0 {
			delete(metadata, field)
		}
	}

	const defaultRoutes = `{"namespaces":{"from":"Same"}}` // from the API server
	for _, listener := range listAt(live, "spec", "listeners") {
		if encodeJSON(lookupPath(listener, "allowedRoutes")) == defaultRoutes {
			delete(objectAt(listener), "allowedRoutes")
		}
	}

	manifest := pick(live, "apiVersion", "kind", "spec")
	manifest["metadata"] = metadata
	return manifest
}

// withPruning returns a copy of manifest that tools may or may not prune. It keeps the
// other options in Argo CD's list.
func withPruning(manifest jsonObject, isAllowed bool) jsonObject {
	annotations := jsonObject{}
	for key, option := range noPruning() {
		options := strings.Fields(strings.ReplaceAll(stringAt(manifest, "metadata", "annotations", key), ",", " "))
		if slices.Contains(options, option) != isAllowed {
			continue
		}
		switch {
		case isAllowed:
			options = slices.DeleteFunc(options, func(o string) bool { return o == option })
		case key == argoOptionsAnnotation:
			options = append(options, option)
		default:
			options = []string{option}
		}
		annotations[key] = nil
		if len(options) > 0 {
			annotations[key] = strings.Join(options, ",")
		}
	}
	if len(annotations) == 0 {
		return manifest
	}
	return mergePatch(manifest, jsonObject{"metadata": jsonObject{"annotations": annotations}})
}

// gatewayManifest returns the live Gateway o as a new manifest in YAML. A label can
// survive a revert, so no tool may prune the Gateway that it names.
func (o *kubeObject) gatewayManifest() string { return encodeYAML(withPruning(o.manifest(), false)) }

// GatewayManifest returns the present manifest of the named waypoint in YAML, or "" if
// it does not exist.
func (sn *Snapshot) GatewayManifest(waypoint string) string {
	g := sn.findGateway(waypoint)
	if g == nil {
		return ""
	}
	return encodeYAML(g.manifest())
}

func encodeYAML(o jsonObject) string {
	text, _ := yaml.Marshal(o) // decoded JSON encodes
	return string(text)
}
