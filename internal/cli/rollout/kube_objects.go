package rollout

import (
	"encoding/json"
	"slices"
)

// These are the labels and annotations that configure Istio's waypoints.
const (
	useWaypointLabel       = "istio.io/use-waypoint"
	waypointNamespaceLabel = "istio.io/use-waypoint-namespace"
	canaryLabel            = "istio.io/use-waypoint-canary"
	canaryNamespaceLabel   = "istio.io/use-waypoint-canary-namespace"
	canaryWeightAnnotation = "istio.io/use-waypoint-canary-weight"
	waypointForLabel       = "istio.io/waypoint-for"
	revisionLabel          = "istio.io/rev"
	proxyImageAnnotation   = "sidecar.istio.io/proxyImage"
	gatewayNameLabel       = "gateway.networking.k8s.io/gateway-name" // set on a waypoint's pods
	waypointClass          = "istio-waypoint"
	// previousWaypointAnnotation records the waypoint label that a Service or
	// pod had before the rollout, so that a rollback can restore it.
	previousWaypointAnnotation = "gowaypoint.io/waypoint-before"
)

// A kubeObject holds the fields that this package reads from Kubernetes objects
// of any kind.
type kubeObject struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name              string            `json:"name"`
		Namespace         string            `json:"namespace"`
		Labels            map[string]string `json:"labels"`
		Annotations       map[string]string `json:"annotations"`
		Owners            []ownerReference  `json:"ownerReferences"`
		DeletionTimestamp string            `json:"deletionTimestamp"`
	} `json:"metadata"`
	Spec struct {
		Selector           any    `json:"selector"`           // of a Service
		ServiceAccountName string `json:"serviceAccountName"` // of a Pod
		// Of a policy or an extension.
		TargetRefs       []targetRef       `json:"targetRefs"`
		TargetRef        *targetRef        `json:"targetRef"`
		PodSelector      podSelector       `json:"podSelector"`      // of a NetworkPolicy
		GatewayClassName string            `json:"gatewayClassName"` // of a Gateway
		Listeners        []gatewayListener `json:"listeners"`        // of a Gateway
		// Of a Gateway; a ServiceEntry has strings.
		Addresses      any `json:"addresses"`
		Infrastructure any `json:"infrastructure"` // of a Gateway
		Type           any `json:"type"`           // of a Service
	} `json:"spec"`
	Status struct {
		Conditions []statusCondition `json:"conditions"`
		Phase      any               `json:"phase"` // of a Pod; owners may use other types
	} `json:"status"`

	raw json.RawMessage // the complete object
}

// UnmarshalJSON decodes the object and also keeps its complete JSON, because
// finding the proxies that enforce a policy needs more fields than kubeObject
// has.
func (o *kubeObject) UnmarshalJSON(b []byte) error {
	type plain kubeObject
	o.raw = slices.Clone(b)
	return json.Unmarshal(b, (*plain)(o))
}

type gatewayListener struct {
	Protocol string `json:"protocol"`
}

func (l gatewayListener) isHBONE() bool { return l.Protocol == "HBONE" }

// isManuallyDeployedGateway reports whether the Deployment of the Gateway o is
// created by something other than istiod, such as the Helm chart. Such a
// Gateway has a Hostname address.
func (o *kubeObject) isManuallyDeployedGateway() bool {
	addresses, _ := o.Spec.Addresses.([]any)
	return slices.ContainsFunc(addresses, func(a any) bool { return lookupPath(a, "type") == "Hostname" })
}

// isGatewayService reports whether o is the Service of a waypoint.
func (o *kubeObject) isGatewayService() bool {
	return o.Metadata.Labels["gateway.istio.io/managed"] == "istio.io-mesh-controller" ||
		o.Metadata.Labels["gateway.networking.k8s.io/gateway-class-name"] == waypointClass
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

type podSelector struct {
	MatchLabels      map[string]string `json:"matchLabels"`
	MatchExpressions []matchExpression `json:"matchExpressions"`
}

type matchExpression struct {
	Key      string   `json:"key"`
	Operator string   `json:"operator"`
	Values   []string `json:"values"`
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
	selector, _ := o.Spec.Selector.(map[string]any)
	for name, value := range selector {
		if pod.Metadata.Labels[name] != value {
			return false
		}
	}
	return len(selector) > 0
}

// serviceAccount returns the service account that the pod o runs as.
func (o *kubeObject) serviceAccount() string {
	if o.Spec.ServiceAccountName == "" {
		return "default"
	}
	return o.Spec.ServiceAccountName
}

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
