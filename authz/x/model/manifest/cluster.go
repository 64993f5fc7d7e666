package manifest

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	meshconfig "istio.io/api/mesh/v1alpha1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// This file reads the objects of a live cluster, and applies the objects of files
// over them as "kubectl apply" would.

// ClusterFile is the file name in the locations of a cluster's objects.
const ClusterFile = "cluster"

// A liveCluster holds the objects of Options.Cluster.
type liveCluster struct {
	objects []*liveObject
	byKey   map[string]*liveObject
	// pods holds the pods by the namespace and name of their workload.
	pods map[string][]*liveObject
}

type liveObject struct {
	parsedDocument
	replaced bool // by an object of a file, or by a rollout that it starts
}

func isController(kind string) bool {
	return kind == "Deployment" || kind == "StatefulSet" || kind == "DaemonSet"
}

// liveKey identifies the object n within a cluster.
func (r *manifestReader) liveKey(n *documentNode) string {
	group := groupOf(n.stringField("apiVersion"))
	namespace := r.namespaceOf(n)
	if n.stringField("kind") == "Namespace" {
		namespace = ""
	}
	return group + " " + n.stringField("kind") + " " + namespace + "/" + n.memberValue("metadata").stringField("name")
}

// workloadOf returns the namespace and name of the workload that the pod or
// controller n belongs to.
func (r *manifestReader) workloadOf(n *documentNode) string {
	metadata := n.memberValue("metadata")
	meta := objectMeta{Name: metadata.stringField("name"), Labels: stringMap(metadata.memberValue("labels"))}
	if owner := metadata.valueAtPath("ownerReferences[0]"); owner != nil && n.stringField("kind") == "Pod" {
		meta.OwnerReferences = []ownerReference{{Kind: owner.stringField("kind"), Name: owner.stringField("name")}}
	}
	return r.namespaceOf(n) + "/" + ownerName(&meta)
}

// parseCluster parses Options.Cluster.
func (r *manifestReader) parseCluster() {
	r.live = &liveCluster{byKey: map[string]*liveObject{}, pods: map[string][]*liveObject{}}
	r.set.podWorkloads = map[string]string{}
	r.set.PodAddresses = map[string][]netip.Addr{}
	r.set.namespacesInFiles = map[string]bool{}
	r.set.resources.waypointSources.live = newWaypointSources()
	for _, data := range r.options.Cluster {
		parsed := parseSource(SourceFile{Name: ClusterFile, Data: data})
		r.errors = append(r.errors, parsed.errors...)
		for _, d := range parsed.documents {
			o := &liveObject{parsedDocument: d}
			o.location = SourceLocation{File: ClusterFile}
			r.live.objects = append(r.live.objects, o)
			r.live.byKey[r.liveKey(d.documentNode)] = o
			r.recordLiveWaypointSource(d.documentNode)
			if d.stringField("kind") == "Pod" {
				workload := r.workloadOf(d.documentNode)
				r.live.pods[workload] = append(r.live.pods[workload], o)
				name := r.namespaceOf(d.documentNode) + "/" + d.valueAtPath("metadata").stringField("name")
				r.set.podWorkloads[name] = workload
				if address, err := netip.ParseAddr(d.memberValue("status").stringField("podIP")); err == nil {
					for _, key := range slices.Compact([]string{workload, name}) {
						r.set.PodAddresses[key] = append(r.set.PodAddresses[key], address)
					}
				}
			}
		}
	}
}

// applyOverCluster returns the object that results from applying n, which comes
// from a file. It returns nil if running pods continue to stand for n.
func (r *manifestReader) applyOverCluster(n *documentNode) *documentNode {
	if group, _, _ := strings.Cut(n.stringField("apiVersion"), "/"); n.stringField("kind") == "Namespace" {
		r.set.namespacesInFiles[n.memberValue("metadata").stringField("name")] = true
	} else if _, known := r.readers[n.stringField("kind")]; known || mesh.IsMeshGroup(group) {
		r.set.namespacesInFiles[r.namespaceOf(n)] = true
	}
	r.set.AppliedObjects++
	o := r.live.byKey[r.liveKey(n)]
	if o == nil {
		return n
	}
	merged, template := withKnownFields(o.documentNode), n.valueAtPath("spec.template")
	rollsOut := !isSubset(template, o.valueAtPath("spec.template"))
	for _, last := range lastApplied(o.documentNode, n) {
		// Removing serviceAccountName has no effect, because the API server restores it
		// from its deprecated copy, serviceAccount.
		spec := last.valueAtPath("spec.template.spec")
		if spec != nil && spec.memberValue("serviceAccount") == nil && template.valueAtPath("spec.serviceAccount") == nil {
			*spec = *spec.without("serviceAccountName")
		}
		rollsOut = rollsOut || !isSubset(last.valueAtPath("spec.template"), template)
		merged = mergeApplied(merged, last, n, last.memberValue("kind") == nil)
	}
	if pods := r.live.pods[r.workloadOf(n)]; isController(n.stringField("kind")) && pods != nil {
		if !rollsOut {
			return nil
		}
		for _, pod := range pods {
			pod.replaced = true
		}
	}
	o.replaced = true
	return merged
}

// lastApplied returns the records in live of the tool that will apply next. That is
// the tool whose record has most in common with next, or each of several such tools.
func lastApplied(live, next *documentNode) []*documentNode {
	text := live.valueAtPath("metadata.annotations").stringField("kubectl.kubernetes.io/last-applied-configuration")
	best, all := 0, []*documentNode{nil}
	for _, d := range parseSource(SourceFile{Data: []byte(text)}).documents {
		shared := 1
		for _, path := range []string{"metadata.labels", "metadata.annotations"} {
			keys := slices.Collect(maps.Keys(stringMap(next.valueAtPath(path))))
			shared += len(pickMembers(d.valueAtPath(path), keys...).objectMembers)
		}
		if d.memberValue("spec") != nil {
			shared += 1 << 20 // Others only add labels and annotations.
		}
		if shared > best {
			best, all = shared, nil
		}
		if shared == best {
			all = append(all, d.documentNode)
		}
	}
	return all
}

// mergeApplied returns the result of applying the value next to live. A field of live
// remains unless next sets it or last, the value that was applied before, had it. Lists
// are replaced. kubectl removes the labels of others with its own last one, unless byKey
// is true.
func mergeApplied(live, last, next *documentNode, byKey bool) *documentNode {
	if live == nil || live.kind != kindObject || next.kind != kindObject {
		return next
	}
	out := *next
	out.objectMembers = nil
	for _, m := range next.objectMembers {
		if m.value.kind != kindNull {
			m.value = mergeApplied(live.memberValue(m.name), last.memberValue(m.name), m.value, byKey)
			out.objectMembers = append(out.objectMembers, m)
		}
	}
	for _, m := range live.objectMembers {
		was := last.memberValue(m.name)
		if given := next.memberValue(m.name); given != nil && (given.kind != kindNull || !byKey || was == nil) {
			continue
		}
		if was == nil {
			out.objectMembers = append(out.objectMembers, m)
		} else if m.name == "annotations" || (m.name == "labels" && byKey) { // kubectl always sends an annotation.
			m.value = mergeApplied(m.value, was, &documentNode{kind: kindObject}, byKey)
			out.objectMembers = append(out.objectMembers, m)
		}
	}
	return &out
}

// isSubset reports whether b has every value of a. The API server adds defaults
// to what is applied.
func isSubset(a, b *documentNode) bool {
	switch {
	case a == nil || (b == nil && isEmptyValue(a)):
		return true
	case b == nil:
		return false
	case a.kind == kindObject:
		return !slices.ContainsFunc(a.objectMembers, func(m yamlMappingEntry) bool {
			return !isSubset(m.value, b.memberValue(m.name))
		})
	}
	return a.scalarText == b.scalarText && slices.EqualFunc(a.listItems, b.listItems, isSubset)
}

// pickMembers returns a copy of the object n with only the given members.
func pickMembers(n *documentNode, names ...string) *documentNode {
	out := &documentNode{kind: kindObject}
	for _, name := range names {
		if value := n.memberValue(name); value != nil {
			out.objectMembers = append(out.objectMembers, yamlMappingEntry{name: name, value: value})
		}
	}
	return out
}

// withKnownFields returns the live object n without the fields that no decision
// needs. The strict readers would reject those that a newer Kubernetes adds.
func withKnownFields(n *documentNode) *documentNode {
	podSpec := func(spec *documentNode) *documentNode {
		out := pickMembers(spec, "serviceAccountName", "hostNetwork")
		for _, field := range []string{"containers", "initContainers"} {
			list := &documentNode{kind: kindList}
			for _, c := range spec.memberValue(field).elements() {
				list.listItems = append(list.listItems, pickMembers(c, "name", "ports"))
			}
			out = copyNodeWithField(out, field, list)
		}
		return out
	}
	controllerSpec := func(spec *documentNode) *documentNode {
		template := copyNodeWithField(pickMembers(nil), "metadata",
			pickMembers(spec.valueAtPath("template.metadata"), "labels", "annotations"))
		template = copyNodeWithField(template, "spec", podSpec(spec.valueAtPath("template.spec")))
		return copyNodeWithField(pickMembers(spec, "selector", "replicas"), "template", template)
	}
	spec := n.memberValue("spec")
	kind := n.stringField("kind")
	switch {
	case kind == "Pod":
		spec = podSpec(spec)
	case isController(kind) || kind == "Job":
		spec = controllerSpec(spec)
	case kind == "CronJob":
		job := copyNodeWithField(pickMembers(nil), "spec", controllerSpec(spec.valueAtPath("jobTemplate.spec")))
		spec = copyNodeWithField(pickMembers(spec, "schedule", "suspend"), "jobTemplate", job)
	case kind == "Service":
		spec = pickMembers(spec, "selector", "ports", "clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "type", "externalName")
	}
	metadata := pickMembers(n.memberValue("metadata"), "name", "namespace", "uid", "creationTimestamp", "labels",
		"annotations", "ownerReferences")
	if annotations := metadata.memberValue("annotations"); annotations != nil {
		kept := *annotations
		kept.objectMembers = slices.DeleteFunc(slices.Clone(kept.objectMembers), func(m yamlMappingEntry) bool {
			return strings.HasPrefix(m.name, "kubectl.kubernetes.io/")
		})
		metadata = copyNodeWithField(metadata, "annotations", &kept)
	}
	out := copyNodeWithField(pickMembers(n, "apiVersion", "kind", "data"), "metadata", metadata)
	if spec != nil {
		out = copyNodeWithField(out, "spec", spec)
	}
	return out
}

// LabelRolloutHash names the revision of an Argo Rollout. Argo also adds it to the
// selectors of the Rollout's Services, and changes it with each release.
const LabelRolloutHash = "rollouts-pod-template-hash"

// perPodLabels differ between pods that are otherwise the same.
var perPodLabels = []string{
	labelTemplateHash, "controller-revision-hash", "pod-template-generation", "statefulset.kubernetes.io/pod-name",
	"apps.kubernetes.io/pod-index", "batch.kubernetes.io/job-completion-index",
	"topology.kubernetes.io/zone", "topology.kubernetes.io/region",
}

// AddressesOf returns the addresses of the cluster's pods that have one of identities.
func (s *Set) AddressesOf(identities ...string) (all []netip.Addr) {
	if len(s.PodAddresses) == 0 {
		return nil
	}
	for i := range s.Mesh.Workloads {
		w := &s.Mesh.Workloads[i]
		account := "/ns/" + w.Namespace + "/sa/" + w.ServiceAccount
		if slices.ContainsFunc(identities, func(id string) bool { return strings.HasSuffix(id, account) }) {
			all = append(all, s.PodAddresses[w.Namespace+"/"+w.Name]...)
		}
	}
	return all
}

// runningPod returns the pod n as it runs, and a key that is equal for pods that
// take part in the mesh in the same way.
func runningPod(n *documentNode) (pod *documentNode, key string) {
	hasProxy := slices.ContainsFunc(
		slices.Concat(n.valueAtPath("spec.containers").elements(), n.valueAtPath("spec.initContainers").elements()),
		func(c *documentNode) bool { return c.stringField("name") == "istio-proxy" })
	metadata := n.memberValue("metadata")
	labels := cmp.Or(metadata.memberValue("labels"), pickMembers(nil))
	// Injection does not reach the pods that were already running.
	if !hasProxy {
		labels = copyNodeWithField(labels, mesh.LabelInject, &documentNode{kind: kindString, scalarText: "false"})
	}
	shared := stringMap(labels)
	maps.DeleteFunc(shared, func(name, _ string) bool { return slices.Contains(perPodLabels, name) })
	key = n.memberValue("spec").stringField("serviceAccountName")
	for _, name := range slices.Sorted(maps.Keys(shared)) {
		key += " " + name + "=" + shared[name]
	}
	return copyNodeWithField(n, "metadata", copyNodeWithField(metadata, "labels", labels)), key
}

// readCluster reads the live objects that no file has replaced.
func (r *manifestReader) readCluster() {
	live := r.live
	if live == nil {
		return
	}
	r.live = nil
	r.fromDirScan = true                  // An invalid object must not affect other namespaces.
	seen := map[string][]string{}         // the keys of each workload's pods
	parsed := map[string]parsedWorkload{} // by workload and key
	for _, o := range live.objects {
		kind, workload := o.stringField("kind"), r.workloadOf(o.documentNode)
		r.recordSelector(kind, workload, o.memberValue("spec"))
		if o.replaced || (isController(kind) && live.pods[workload] != nil) ||
			(holdsMeshConfig(o.documentNode) && r.set.MeshConfig != nil) {
			continue
		}
		if kind == "Pod" { // The image is not one of the known fields.
			r.recordWaypointSource(r.set.resources.waypointSources, o.documentNode, kind)
		}
		n := withKnownFields(o.documentNode)
		var key string
		if kind == "Pod" {
			if n, key = runningPod(n); slices.Contains(seen[workload], key) {
				r.set.resources.trafficPeers.addPod(o.documentNode, parsed[workload+" "+key])
				continue
			}
			// During a rollout, a request may reach either kind of pod. Without an
			// owner, the second counts as another definition of the workload.
			if seen[workload] = append(seen[workload], key); len(seen[workload]) > 1 {
				_, name, _ := strings.Cut(workload, "/")
				n = copyNodeWithField(n, "metadata", copyNodeWithField(
					pickMembers(n.memberValue("metadata"), "namespace", "labels", "annotations"),
					"name", &documentNode{kind: kindString, scalarText: name}))
			}
		}
		r.currentObjectSpan = o.sourceSpan
		count := len(r.set.resources.workloads)
		r.readObject(o.location, n, "", "")
		if kind == "Pod" && len(r.set.resources.workloads) > count {
			parsed[workload+" "+key] = r.set.resources.workloads[count]
			r.set.resources.trafficPeers.addPod(o.documentNode, r.set.resources.workloads[count])
		}
	}
}

// isUndiscovered reports whether a cluster's discovery selectors leave out
// namespace.
func (s *Set) isUndiscovered(namespace string) bool {
	own, known := s.resources.namespaceLabels[namespace]
	selectors := s.MeshConfig.GetDiscoverySelectors()
	if s.podWorkloads == nil || !known || len(selectors) == 0 || namespace == s.RootNamespace() {
		return false
	}
	all := map[string]string{"kubernetes.io/metadata.name": namespace}
	maps.Copy(all, own)
	return !slices.ContainsFunc(selectors, func(from *meshconfig.LabelSelector) bool {
		var selector mesh.LabelSelector
		text, err := protojson.Marshal(from)
		return err != nil || json.Unmarshal(text, &selector) != nil || selector.Selects(all)
	})
}

// LacksService reports whether o is a Service that neither the cluster nor the
// files have.
func (s *Set) LacksService(o istio.Object) bool {
	return s.podWorkloads != nil && o.Kind == "Service" && s.IsComplete(o.Kind, o.Namespace) && s.Service(o) == nil
}

// NamespacesInFiles returns the namespaces of the objects that were applied over
// [Options.Cluster], sorted.
func (s *Set) NamespacesInFiles() []string { return slices.Sorted(maps.Keys(s.namespacesInFiles)) }
