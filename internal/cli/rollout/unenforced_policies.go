package rollout

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// FindPoliciesUnenforcedAfterSteps returns the policies that are enforced now
// but would no longer be enforced after steps have run.
func (f *NamespaceSnapshot) FindPoliciesUnenforcedAfterSteps(
	steps []KubectlStep,
) ([]proxypath.NoLongerEnforcedPolicy, error) {
	now := f.allObjectsAsJSON()
	if root := f.istio.RootNamespace; root != "" {
		// Only this setting of the MeshConfig affects where policies apply.
		now[objectKey("ConfigMap", root, "istio")] = jsonObject{
			"apiVersion": "v1", "kind": "ConfigMap", "metadata": jsonObject{"name": "istio", "namespace": root},
			"data": jsonObject{"mesh": fmt.Sprintf("rootNamespace: %q", root)},
		}
	}
	before, err := now.toManifestSet()
	if err != nil {
		return nil, err
	}
	for i := range steps {
		if c := steps[i].equivalentMergePatch; c != nil {
			now.applyChange(c)
		}
	}
	var out []proxypath.NoLongerEnforcedPolicy
	for _, after := range now.splitIntoPrimaryAndCanaryViews() {
		set, err := after.toManifestSet()
		if err != nil {
			return nil, err
		}
		lost, err := proxypath.FindPoliciesNoLongerEnforced(before, set)
		if err != nil {
			return nil, err
		}
		for _, l := range lost {
			if !slices.Contains(out, l) {
				out = append(out, l)
			}
		}
	}
	return out, nil
}

// A kubeObjectsByKindAndName is an in-memory snapshot of Kubernetes objects.
// Each key combines an object's kind, namespace and name, and the value is the
// object's decoded JSON.
type kubeObjectsByKindAndName map[string]jsonObject

func objectKey(kind, namespace, name string) string { return kind + " " + namespace + "/" + name }

func (f *NamespaceSnapshot) allObjectsAsJSON() kubeObjectsByKindAndName {
	s := kubeObjectsByKindAndName{}
	for _, list := range [][]kubeObject{
		{f.Namespace}, f.Pods, f.Services, f.serviceAndWorkloadEntries, f.gateways, f.policies,
		f.waypointUsersInOtherNamespaces,
	} {
		for i := range list {
			o := &list[i]
			var all jsonObject
			if json.Unmarshal(o.raw, &all) == nil { // this JSON has been decoded before
				s[objectKey(o.Kind, o.Metadata.Namespace, o.Metadata.Name)] = all
			}
		}
	}
	return s
}

func (s kubeObjectsByKindAndName) applyChange(c *kubeObjectMergePatch) {
	key := objectKey(c.kind, c.namespace, c.name)
	switch {
	case c.mergePatch == nil:
		delete(s, key)
		return
	case s[key] == nil && c.mergePatch["kind"] == nil:
		return // a pod owner, which the set does not hold
	}
	s[key] = mergePatch(s[key], c.mergePatch)
}

// mergePatch returns the result of applying a JSON merge patch (RFC 7396) to an
// object. It does not modify the original object.
func mergePatch(to, patch jsonObject) jsonObject {
	out := maps.Clone(to)
	if out == nil {
		out = jsonObject{}
	}
	for name, value := range patch {
		inner, isObject := value.(jsonObject)
		switch {
		case value == nil:
			delete(out, name)
		case isObject:
			old, _ := out[name].(jsonObject)
			out[name] = mergePatch(old, inner)
		default:
			out[name] = value
		}
	}
	return out
}

// splitIntoPrimaryAndCanaryViews returns the cluster snapshots to check for
// unenforced policies. The first is s itself.
//
// During a gradual rollout, part of a Service's traffic goes to a second,
// canary waypoint. If s has such a Service, there is a second snapshot in which
// each of those Services uses only its canary waypoint.
func (s kubeObjectsByKindAndName) splitIntoPrimaryAndCanaryViews() []kubeObjectsByKindAndName {
	shared := maps.Clone(s)
	second := false
	for key, o := range s {
		meta, _ := o["metadata"].(jsonObject)
		labels, _ := meta["labels"].(jsonObject)
		if canary, ok := labels[canaryLabel].(string); ok && canary != "" && canary != "none" {
			second = true
			shared[key] = mergePatch(o, jsonObject{
				"metadata": jsonObject{
					"labels": jsonObject{
						useWaypointLabel: canary, waypointNamespaceLabel: labels[canaryNamespaceLabel],
					},
				},
			})
		}
	}
	if second {
		return []kubeObjectsByKindAndName{s, shared}
	}
	return []kubeObjectsByKindAndName{s}
}

// toManifestSet parses the objects in s into a manifest set, from which the
// enforcing proxies of each policy can be determined.
func (s kubeObjectsByKindAndName) toManifestSet() (*manifest.Set, error) {
	var sources []manifest.SourceFile
	for _, key := range slices.Sorted(maps.Keys(s)) {
		b, err := json.Marshal(s[key])
		if err != nil {
			return nil, err
		}
		sources = append(sources, manifest.SourceFile{Name: key, Data: b})
	}
	set, err := manifest.Read(sources, manifest.Options{})
	if err != nil {
		return nil, fmt.Errorf("cannot determine where the policies are enforced: %w", err)
	}
	set.Mesh.Partial = false // the namespace has been read in full
	return set, nil
}
