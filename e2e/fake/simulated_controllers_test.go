package fake

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A simulatedCluster adds to manifests what the controllers of Kubernetes and Istio
// would: addresses, service accounts, conditions, and one pod for each workload. The
// pod has the name of its workload.
type simulatedCluster struct {
	manifestSet
	t                      *testing.T
	podCount, serviceCount int
}

// deploy returns the cluster that results from the given manifests.
func deploy(t *testing.T, manifests ...string) *simulatedCluster {
	c := &simulatedCluster{t: t}
	for _, text := range manifests {
		_, err := c.parse(text)
		testutil.NoError(t, err)
	}
	for i, o := range c.list() {
		o.SetUID(types.UID(fmt.Sprint("uid-", i)))
		switch o.GetKind() {
		case "Namespace":
			c.addServiceAccount(o.GetName(), "default")
		case "Service":
			c.completeService(o)
		case "Gateway":
			c.set(o, conditions("Programmed", ""), "status", "conditions")
			address := map[string]any{"type": "Hostname", "value": o.GetName() + "." + o.GetNamespace() + ".svc.cluster.local"}
			c.set(o, []any{address}, "status", "addresses")
		case "HTTPRoute", "GRPCRoute", "TCPRoute", "TLSRoute":
			c.acceptRoute(o)
		case "Deployment", "StatefulSet", "DaemonSet", "Job":
			c.runWorkload(o)
		}
	}
	return c
}

func (m *manifestSet) list() (all []*unstructured.Unstructured) {
	for _, key := range m.orderedKeys {
		all = append(all, m.objects[key])
	}
	return all
}

func (c *simulatedCluster) set(o *unstructured.Unstructured, value any, path ...string) {
	testutil.NoError(c.t, unstructured.SetNestedField(o.Object, value, path...))
}

func conditions(kind, message string) []any {
	return []any{map[string]any{
		"type": kind, "status": "True", "reason": "Ready", "message": message, "lastTransitionTime": "2026-01-01T00:00:00Z",
	}}
}

func (c *simulatedCluster) addServiceAccount(namespace, name string) {
	_, err := c.parse(fmt.Sprintf("{apiVersion: v1, kind: ServiceAccount, metadata: {name: %s, namespace: %s}}", name, namespace))
	testutil.NoError(c.t, err)
}

func (c *simulatedCluster) namespaceLabels(namespace string) map[string]string {
	return c.objects["Namespace /"+namespace].GetLabels()
}

func (c *simulatedCluster) completeService(o *unstructured.Unstructured) {
	if ip, _, _ := unstructured.NestedString(o.Object, "spec", "clusterIP"); ip == "" {
		c.serviceCount++
		c.set(o, fmt.Sprint("10.96.1.", c.serviceCount), "spec", "clusterIP")
	}
	namespace, name := mesh.Waypoint(o.GetNamespace(), o.GetLabels(), c.namespaceLabels(o.GetNamespace()))
	isOfGateway := o.GetLabels()["gateway.istio.io/managed"] == "istio.io-mesh-controller"
	if name != "" && !isOfGateway {
		message := "Successfully attached to waypoint " + namespace + "/" + name
		c.set(o, conditions("istio.io/WaypointBound", message), "status", "conditions")
	}
}

// acceptRoute adds the status that istiod writes for each parent of a correct route.
func (c *simulatedCluster) acceptRoute(o *unstructured.Unstructured) {
	refs, _, err := unstructured.NestedSlice(o.Object, "spec", "parentRefs")
	testutil.NoError(c.t, err)

	var parents []any
	for _, ref := range refs {
		parents = append(parents, map[string]any{
			"parentRef":      ref,
			"controllerName": "istio.io/gateway-controller",
			"conditions":     slices.Concat(conditions("Accepted", ""), conditions("ResolvedRefs", "")),
		})
	}
	c.set(o, parents, "status", "parents")
}

// runWorkload adds the pod of a controller. That of a Job has finished.
func (c *simulatedCluster) runWorkload(o *unstructured.Unstructured) {
	var spec struct {
		Replicas *int64                 `json:"replicas"`
		Template corev1.PodTemplateSpec `json:"template"`
	}
	testutil.NoError(c.t, runtime.DefaultUnstructuredConverter.FromUnstructured(o.Object["spec"].(map[string]any), &spec))
	c.addServiceAccount(o.GetNamespace(), cmp.Or(spec.Template.Spec.ServiceAccountName, "default"))
	if spec.Replicas != nil && *spec.Replicas == 0 {
		return
	}
	pod := corev1.Pod{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"},
		ObjectMeta: spec.Template.ObjectMeta,
		Spec:       spec.Template.Spec,
	}
	pod.Name = o.GetName()
	pod.Namespace = o.GetNamespace()
	pod.Spec.NodeName = "node"
	owner := metav1.OwnerReference{
		APIVersion: o.GetAPIVersion(),
		Kind:       o.GetKind(),
		Name:       o.GetName(),
		Controller: new(true),
	}
	if o.GetKind() == "Deployment" {
		const hash = "5d9f7c"
		owner.Kind = "ReplicaSet"
		owner.Name += "-" + hash
		pod.Labels["pod-template-hash"] = hash
		c.set(o, int64(1), "spec", "replicas")
		c.set(o, map[string]any{"replicas": int64(1), "updatedReplicas": int64(1), "availableReplicas": int64(1)}, "status")
	}
	pod.OwnerReferences = []metav1.OwnerReference{owner}
	if mesh.IsAmbient(pod.Labels, c.namespaceLabels(pod.Namespace)) {
		metav1.SetMetaDataAnnotation(&pod.ObjectMeta, "ambient.istio.io/redirection", "enabled")
	}
	pod.Status.PodIP = waypointIP
	if pod.Name != "waypoint" {
		c.podCount++
		pod.Status.PodIP = fmt.Sprint("10.244.1.", c.podCount)
	}
	for _, container := range pod.Spec.Containers {
		running := corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}
		pod.Status.ContainerStatuses = append(pod.Status.ContainerStatuses,
			corev1.ContainerStatus{Name: container.Name, Image: container.Image, Ready: true, State: running})
	}
	added, err := c.parse(string(testutil.Must(yaml.Marshal(pod))))
	testutil.NoError(c.t, err)
	if o.GetKind() == "Job" {
		c.set(added[0], map[string]any{"phase": string(corev1.PodSucceeded)}, "status")
		c.set(o, conditions("Complete", ""), "status", "conditions")
	}
}

// meshManifests returns the objects that a [Mesh] needs. Only the pods of
// [BuiltinImages] keep their containers.
func (c *simulatedCluster) meshManifests() string {
	var objects []*unstructured.Unstructured
	for _, o := range c.list() {
		group := o.GroupVersionKind().Group
		phase, _, _ := unstructured.NestedString(o.Object, "status", "phase")
		if group == "apps" || group == "batch" || o.GetKind() == "ConfigMap" || phase == string(corev1.PodSucceeded) {
			continue
		}
		containers, _, _ := unstructured.NestedSlice(o.Object, "spec", "containers")
		isNotBuiltIn := func(container map[string]any) bool { return BuiltinImages[container["image"].(string)] == nil }
		if slices.ContainsFunc(toJSONObjectSlice(containers), isNotBuiltIn) {
			o = o.DeepCopy()
			unstructured.RemoveNestedField(o.Object, "spec", "containers")
		}
		objects = append(objects, o)
	}
	return formatManifests(objects)
}

func formatManifests(objects []*unstructured.Unstructured) string {
	var documents []string
	for _, o := range objects {
		documents = append(documents, string(testutil.Must(yaml.Marshal(o.Object))))
	}
	return strings.Join(documents, "---\n")
}

// parseManifests returns the objects in manifests. A later object replaces an earlier
// one with the same name.
func parseManifests(t *testing.T, manifests ...string) []*unstructured.Unstructured {
	var set manifestSet
	for _, text := range manifests {
		_, err := set.parse(text)
		testutil.NoError(t, err)
	}
	return set.list()
}
