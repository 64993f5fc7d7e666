package rollout

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// This file converts a snapshot, before or after some steps, into the model
// that "waypoint authz" uses.

// An objectSet is a state of the cluster: its decoded objects by [objectKey].
type objectSet map[string]jsonObject

func objectKey(kind, namespace, name string) string { return kind + " " + namespace + "/" + name }

// objects returns everything that was read, from all namespaces.
func (sn *Snapshot) objects() objectSet {
	all := sn.allPolicies()
	for _, n := range sn.namespaces() {
		all = slices.Concat(all, n.Pods, n.Services, n.entries, n.gateways, n.routing)
		// The model takes a Namespace to mean that it has all of its Gateways.
		if n.unread[gatewayKind] == nil {
			all = append(all, n.Namespace)
		}
	}
	s := objectSet{}
	for _, o := range all {
		if decoded := o.decode(); decoded != nil && !o.isFinished() {
			s[o.key()] = decoded
		}
	}
	return s
}

// object returns the object of s with the given key, or nil.
func (s objectSet) object(key string) *kubeObject {
	if s[key] == nil {
		return nil
	}
	return newKubeObject(s[key])
}

// apply changes s as step would change the cluster.
func (s objectSet) apply(step *KubectlStep) {
	if step.patch == nil {
		return
	}
	for _, c := range append(slices.Clip(step.podPatches), *step.patch) {
		key := objectKey(c.kind, c.namespace, c.name)
		switch {
		case c.mergePatch == nil:
			delete(s, key)
		case s[key] != nil || c.mergePatch["kind"] != nil: // s does not hold the owners of pods
			s[key] = mergePatch(s[key], c.mergePatch)
		}
	}
}

// A splitSide selects one of the two waypoints of each Service that splits its
// traffic, because a model gives each Service only one.
type splitSide bool

const (
	thisSide  splitSide = true // the waypoint that the command is about
	otherSide splitSide = false
)

// model returns the model of s, for a command that is about the waypoint w.
func (sn *Snapshot) model(s objectSet, w waypointRef, side splitSide) (*manifest.Set, error) {
	return sn.parseModel(sn.modelInput(s, w, side))
}

// modelInput returns the manifests from which [Snapshot.model] reads the model.
func (sn *Snapshot) modelInput(s objectSet, w waypointRef, side splitSide) []byte {
	accounts := map[string]string{} // of the Gateways' pods
	for _, o := range s {
		if gateway := stringAt(o, "metadata", "labels", gatewayNameLabel); o["kind"] == "Pod" && gateway != "" {
			accounts[objectKey("Gateway", stringAt(o, "metadata", "namespace"), gateway)] =
				stringAt(o, "spec", "serviceAccountName")
		}
	}
	items := []jsonObject{sn.meshConfigMap(s)}
	for _, key := range slices.Sorted(maps.Keys(s)) {
		o := s[key]
		labels := jsonObject{canaryLabel: nil, canaryNamespaceLabel: nil}
		annotations := jsonObject{
			canaryWeightAnnotation:     nil,
			accountsAnnotation:         nil,
			movedAnnotation:            nil,
			manifestAnnotation:         nil,
			previousWaypointAnnotation: nil,
			zeroPercentAnnotation:      nil,
			lastAppliedAnnotation:      nil,
		}
		canary, percent := sn.canaryOf(s, key)
		isSelected := (canary == w) == (side == thisSide)
		if percent == 100 || (percent > 0 && isSelected) {
			labels[useWaypointLabel] = canary.name
			labels[waypointNamespaceLabel] = canary.namespace
		}
		if o["kind"] == "Service" && hasWaypointLabels(stringsAt(o, "metadata", "labels")) {
			labels[useWaypointLabel] = "none" // Istio does not bind it
		}
		if accounts[key] != "" {
			annotations["gateway.istio.io/service-account"] = accounts[key]
		}
		addresses := pick(o["status"], "podIP", "podIPs")
		o = mergePatch(o, jsonObject{
			"status": nil, "metadata": jsonObject{"labels": labels, "annotations": annotations, "managedFields": nil},
		})
		// The model rejects unknown fields, which a newer Kubernetes may add.
		switch o["kind"] {
		case "Pod":
			o["spec"] = pick(o["spec"], "serviceAccountName", "hostNetwork", "containers", "initContainers")
			o["status"] = addresses
		case "Service":
			o["spec"] = pick(o["spec"], "selector", "ports", "clusterIP", "clusterIPs", "ipFamilies", "type", "externalName")
		}
		items = append(items, o)
	}
	return []byte(encodeJSON(jsonObject{"apiVersion": "v1", "kind": "List", "items": items}))
}

// pick returns the given fields of the object v. Containers keep only their
// names and ports.
func pick(v any, fields ...string) jsonObject {
	out := jsonObject{}
	for _, field := range fields {
		value := lookupPath(v, field)
		if containers, ok := value.([]any); ok && (field == "containers" || field == "initContainers") {
			var short []any
			for _, c := range containers {
				short = append(short, pick(c, "name", "ports"))
			}
			value = short
		}
		if value != nil {
			out[field] = value
		}
	}
	return out
}

// decodeMeshConfig decodes the MeshConfig into v, if it could be read.
func (sn *Snapshot) decodeMeshConfig(v any) {
	var configMap jsonObject
	_ = json.Unmarshal(sn.istio.MeshConfigMap, &configMap) // Discover has parsed both
	_ = yaml.Unmarshal([]byte(stringAt(configMap, "data", "mesh")), v)
}

// meshConfig returns the mesh settings that affect decisions. If they could not
// be read, it assumes that the providers of the CUSTOM policies in s exist.
func (sn *Snapshot) meshConfig(s objectSet, moreFields ...string) jsonObject {
	var config jsonObject
	sn.decodeMeshConfig(&config)
	// These settings override pathNormalization.
	paths := pick(lookupPath(config, "defaultConfig", "connectionSettings"), "httpMergeSlashes", "httpPathWithEscapedSlashesAction")
	variables := pick(lookupPath(config, "defaultConfig", "proxyMetadata"), proxysetting.TrustedGateways, proxysetting.KeepEscapedSlashes)
	config = pick(config, append(moreFields, "trustDomainAliases", "extensionProviders", "pathNormalization")...)
	defaults := jsonObject{}
	if len(paths) > 0 {
		defaults["connectionSettings"] = paths
	}
	if len(variables) > 0 {
		defaults["proxyMetadata"] = variables
	}
	if len(defaults) > 0 {
		config["defaultConfig"] = defaults
	}
	config["rootNamespace"] = sn.istio.RootNamespace
	config["trustDomain"] = sn.istio.TrustDomain
	if sn.istio.MeshConfigMap == nil {
		names := map[string]bool{}
		for _, o := range s {
			names[stringAt(o, "spec", "provider", "name")] = true
		}
		delete(names, "")
		providers := []jsonObject{}
		for _, name := range slices.Sorted(maps.Keys(names)) {
			providers = append(providers,
				jsonObject{"name": name, "envoyExtAuthzGrpc": jsonObject{"service": "unknown.invalid", "port": 9000}})
		}
		config["extensionProviders"] = providers
	}
	return config
}

// meshConfigMap returns [Snapshot.meshConfig] as a ConfigMap.
func (sn *Snapshot) meshConfigMap(s objectSet, moreFields ...string) jsonObject {
	return jsonObject{
		"apiVersion": "v1",
		"kind":       "ConfigMap",
		"metadata":   jsonObject{"name": "istio", "namespace": sn.namespaceName()},
		"data":       jsonObject{"mesh": encodeJSON(sn.meshConfig(s, moreFields...))},
	}
}

// parseModel parses the result of [Snapshot.modelInput].
func (sn *Snapshot) parseModel(input []byte) (*manifest.Set, error) {
	var o manifest.Options
	for _, n := range sn.namespaces() {
		if n.unread[gatewayKind] == nil {
			o.Coverage.Complete = append(o.Coverage.Complete, manifest.Extent{Namespace: n.namespaceName()})
		}
	}
	set, err := manifest.Read([]manifest.SourceFile{{Name: "cluster.json", Data: input}}, o)
	if err != nil {
		return nil, fmt.Errorf("cannot evaluate the policies: %w", err)
	}
	set.Mesh.Partial = false
	set.HasAllAuthentications = true
	return set.WithNamedRelease(sn.istio.Version), nil
}

// waypointOf returns the waypoint of the destination d, or the zero value.
func waypointOf(set *manifest.Set, d istio.Object) waypointRef {
	return refTo(proxypath.WaypointOf(set, d))
}

// extensionsOn returns the extensions on the paths of a request that may deny it.
func extensionsOn(paths *proxypath.Chains) (extensions []istio.Object) {
	for _, path := range paths.Paths {
		for _, u := range path.Unknowns {
			if u.Scope == manifest.BeforePolicies || u.Scope == manifest.AfterPolicies {
				extensions = append(extensions, u.Object)
			}
		}
	}
	return extensions
}
