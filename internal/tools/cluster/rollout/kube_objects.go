package rollout

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// These are the labels and annotations that configure Istio's waypoints.
const (
	useWaypointLabel       = mesh.LabelUseWaypoint
	waypointNamespaceLabel = mesh.LabelUseWaypointNamespace
	canaryLabel            = "istio.io/use-waypoint-canary"
	canaryNamespaceLabel   = "istio.io/use-waypoint-canary-namespace"
	canaryWeightAnnotation = "istio.io/use-waypoint-canary-weight"
	waypointForLabel       = mesh.LabelWaypointFor
	revisionLabel          = mesh.LabelRevision
	proxyImageAnnotation   = "sidecar.istio.io/proxyImage"
	gatewayNameLabel       = manifest.GatewayNameLabel // set on a waypoint's pods
	waypointClass          = istio.WaypointClass
	// previousWaypointAnnotation records the waypoint label that a Service or
	// pod had before the rollout, so that a rollback can restore it.
	previousWaypointAnnotation = "gowaypoint.io/waypoint-before"
)

// hbonePort is the port of a waypoint's listener.
const hbonePort = 15008

// A kubeObject holds the fields that this package reads from Kubernetes objects
// of any kind.
type kubeObject struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name              string                `json:"name"`
		Namespace         string                `json:"namespace"`
		Labels            map[string]string     `json:"labels"`
		Annotations       map[string]string     `json:"annotations"`
		Owners            []ownerReference      `json:"ownerReferences"`
		DeletionTimestamp string                `json:"deletionTimestamp"`
		ManagedFields     kubectl.ManagedFields `json:"managedFields"`
	} `json:"metadata"`
	Spec struct {
		Selector           any    `json:"selector"`           // of a Service
		ServiceAccountName string `json:"serviceAccountName"` // of a Pod
		NodeName           string `json:"nodeName"`           // of a Pod
		ClusterIP          string `json:"clusterIP"`          // of a Service
		// Of a policy or an extension.
		TargetRefs       []targetRef        `json:"targetRefs"`
		TargetRef        *targetRef         `json:"targetRef"`
		PodSelector      mesh.LabelSelector `json:"podSelector"`      // of a NetworkPolicy
		GatewayClassName string             `json:"gatewayClassName"` // of a Gateway
		Listeners        []gatewayListener  `json:"listeners"`        // of a Gateway
		Infrastructure   any                `json:"infrastructure"`   // of a Gateway
		Type             any                `json:"type"`             // of a Service
	} `json:"spec"`
	Status struct {
		Conditions []statusCondition `json:"conditions"`
		Phase      any               `json:"phase"` // of a Pod; owners may use other types
	} `json:"status"`

	raw json.RawMessage // the complete object
	// spec is the decoded spec of any kind but a Pod, whose spec is large. It must
	// not be modified.
	spec jsonObject
}

// UnmarshalJSON decodes the object and also keeps its complete JSON, because
// finding the proxies that enforce a policy needs more fields than kubeObject
// has.
func (o *kubeObject) UnmarshalJSON(b []byte) error {
	type plain kubeObject
	o.raw = slices.Clone(b)
	err := json.Unmarshal(b, (*plain)(o))
	if err == nil && o.Kind != "Pod" {
		o.spec, _ = o.decode()["spec"].(jsonObject)
	}
	return err
}

type gatewayListener struct {
	Protocol      string `json:"protocol"`
	AllowedRoutes struct {
		Namespaces mesh.AllowedRoutes `json:"namespaces"`
	} `json:"allowedRoutes"`
}

// isShared reports whether other namespaces may use the Gateway o.
func (o *kubeObject) isShared() bool {
	return slices.ContainsFunc(o.Spec.Listeners, func(l gatewayListener) bool {
		return l.AllowedRoutes.Namespaces.From == "All" || l.AllowedRoutes.Namespaces.From == "Selector"
	})
}

// allows reports whether the Gateway o accepts the traffic of a Namespace.
func (o *kubeObject) allows(namespace *kubeObject) bool {
	var allowed mesh.AllowedRoutes
	if i := slices.IndexFunc(o.Spec.Listeners, gatewayListener.isHBONE); i >= 0 {
		allowed = o.Spec.Listeners[i].AllowedRoutes.Namespaces
	}
	return allowed.Allows(o.Metadata.Namespace, namespace.Metadata.Name, namespace.Metadata.Labels)
}

func (o *kubeObject) isDryRun() bool {
	dry, _ := strconv.ParseBool(o.Metadata.Annotations[istio.DryRun]) // an invalid value means false
	return dry
}

// isAllowPolicy reports whether o is an AuthorizationPolicy with the action ALLOW.
func isAllowPolicy(o kubeObject) bool {
	return o.Kind == "AuthorizationPolicy" && cmp.Or(stringAt(o.spec, "action"), "ALLOW") == "ALLOW"
}

// isGatewayPod reports whether the pod o belongs to a waypoint or another Gateway.
func (o *kubeObject) isGatewayPod() bool { return o.Metadata.Labels[gatewayNameLabel] != "" }

// isJobPod reports whether o is a pod of a Job.
func (o *kubeObject) isJobPod() bool {
	return o.Kind == "Pod" && len(o.Metadata.Owners) > 0 && o.Metadata.Owners[0].Kind == "Job"
}

// takes reports whether the Gateway o handles "service" or "workload" traffic.
func (o *kubeObject) takes(traffic string) bool {
	return (&istio.Gateway{For: o.Metadata.Labels[waypointForLabel]}).Takes(traffic)
}

// isFinished reports whether o is a pod that will not run again.
func (o *kubeObject) isFinished() bool {
	return o.Status.Phase == "Succeeded" || o.Status.Phase == "Failed"
}

// isReady reports whether o is a pod that is ready.
func (o *kubeObject) isReady() bool {
	c := o.findCondition("Ready")
	return c != nil && c.Status == "True"
}

// isLive reports whether o has neither finished nor been deleted.
func (o *kubeObject) isLive() bool { return !o.isFinished() && o.Metadata.DeletionTimestamp == "" }

func (o *kubeObject) isHeadless() bool { return o.Spec.ClusterIP == "None" }

// destination returns the model's name for the Service or pod o. The pods of one
// owner are one workload.
func (o *kubeObject) destination() istio.Object {
	d := istio.Object{Kind: o.Kind, Namespace: o.namespace(), Name: o.Metadata.Name}
	if o.Kind == "Pod" {
		d.Kind = "Workload"
		if len(o.Metadata.Owners) > 0 {
			d.Name = strings.TrimSuffix(o.Metadata.Owners[0].Name, "-"+o.Metadata.Labels["pod-template-hash"])
		}
	}
	return d
}

// trafficType returns "service" for a Service and "workload" for a pod.
func (o *kubeObject) trafficType() string { return strings.ToLower(o.destination().Kind) }

// decode returns a new copy of the complete object.
func (o *kubeObject) decode() (all jsonObject) {
	_ = json.Unmarshal(o.raw, &all) // this JSON has been decoded before
	return all
}

// newKubeObject is the inverse of [kubeObject.decode].
func newKubeObject(decoded jsonObject) *kubeObject {
	var o kubeObject
	_ = json.Unmarshal([]byte(encodeJSON(decoded)), &o) // it came from a kubeObject
	return &o
}

// key returns the key of o in an [objectSet].
func (o *kubeObject) key() string { return objectKey(o.Kind, o.Metadata.Namespace, o.Metadata.Name) }

// specJSON returns the spec of o as compact JSON with sorted keys, for searching.
func (o *kubeObject) specJSON() string { return encodeJSON(o.spec) }

// waypointMetadata returns a merge patch for metadata that restores the current
// waypoint labels and annotations of o.
func (o *kubeObject) waypointMetadata() jsonObject {
	current := func(from map[string]string, keys ...string) jsonObject {
		out := jsonObject{}
		for _, key := range keys {
			out[key] = nil
			if value, ok := from[key]; ok {
				out[key] = value
			}
		}
		return out
	}
	return jsonObject{
		"labels":      current(o.Metadata.Labels, useWaypointLabel, waypointNamespaceLabel, canaryLabel, canaryNamespaceLabel),
		"annotations": current(o.Metadata.Annotations, canaryWeightAnnotation, previousWaypointAnnotation, movedAnnotation),
	}
}

func (l gatewayListener) isHBONE() bool { return l.Protocol == "HBONE" }

// isManualGateway reports whether the Deployment of the Gateway o is created by
// something other than istiod, such as the Helm chart.
func (o *kubeObject) isManualGateway() bool { return !o.podSettings().Managed() }

// canBeWaypoint reports whether istiod binds traffic to the Gateway o.
func (o *kubeObject) canBeWaypoint() bool {
	return o.Spec.GatewayClassName == waypointClass || slices.ContainsFunc(o.Spec.Listeners, gatewayListener.isHBONE)
}

// isGatewayService reports whether o is the Service of a waypoint.
func (o *kubeObject) isGatewayService() bool { return hasWaypointLabels(o.Metadata.Labels) }

// hasWaypointLabels reports whether labels mark an object as part of a waypoint.
func hasWaypointLabels(labels map[string]string) bool {
	return labels["gateway.istio.io/managed"] == "istio.io-mesh-controller" ||
		labels["gateway.networking.k8s.io/gateway-class-name"] == waypointClass
}

type ownerReference struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Name       string `json:"name"`
	Controller bool   `json:"controller"`
}

type targetRef struct {
	Group     string `json:"group,omitempty"`
	Kind      string `json:"kind"`
	Name      string `json:"name"`
	Namespace string `json:"namespace,omitempty"`
}

type statusCondition struct {
	Type    string `json:"type"`
	Status  string `json:"status"`
	Reason  string `json:"reason"`
	Message string `json:"message"`
}

type objectList struct {
	Items []kubeObject `json:"items"`
}

// selectsPod reports whether the selector of the Service o matches pod.
func (o *kubeObject) selectsPod(pod *kubeObject) bool {
	selector := stringsAt(o.Spec.Selector)
	return len(selector) > 0 && mesh.Selects(selector, pod.Metadata.Labels)
}

// serviceAccount returns the service account that the pod o runs as.
func (o *kubeObject) serviceAccount() string { return cmp.Or(o.Spec.ServiceAccountName, "default") }

// findCondition returns o's status condition of the given type, or nil if there
// is none.
func (o *kubeObject) findCondition(kind string) *statusCondition {
	for i := range o.Status.Conditions {
		if o.Status.Conditions[i].Type == kind {
			return &o.Status.Conditions[i]
		}
	}
	return nil
}

// waypointFor returns the type of traffic that the Gateway o handles. If o is nil,
// it returns Istio's default.
func (o *kubeObject) waypointFor() string {
	if o == nil {
		return "service"
	}
	return cmp.Or(o.Metadata.Labels[waypointForLabel], "service")
}
