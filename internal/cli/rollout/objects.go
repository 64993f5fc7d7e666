package rollout

import (
	"encoding/json"
	"slices"
)

// The labels and annotations by which Istio is told.
const (
	useWaypoint     = "istio.io/use-waypoint"
	useNamespace    = "istio.io/use-waypoint-namespace"
	useCanary       = "istio.io/use-waypoint-canary"
	canaryNamespace = "istio.io/use-waypoint-canary-namespace"
	canaryWeight    = "istio.io/use-waypoint-canary-weight"
	waypointFor     = "istio.io/waypoint-for"
	revisionLabel   = "istio.io/rev"
	proxyImage      = "sidecar.istio.io/proxyImage"
	gatewayName     = "gateway.networking.k8s.io/gateway-name" // of a waypoint's pods
	waypointClass   = "istio-waypoint"
	// before keeps the waypoint that a Service or pod named itself, for the way back.
	before = "gowaypoint.io/waypoint-before"
)

// object has what is read of Kubernetes objects.
type object struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name              string            `json:"name"`
		Namespace         string            `json:"namespace"`
		Labels            map[string]string `json:"labels"`
		Annotations       map[string]string `json:"annotations"`
		Owners            []owner           `json:"ownerReferences"`
		DeletionTimestamp string            `json:"deletionTimestamp"`
	} `json:"metadata"`
	Spec struct {
		Selector           any         `json:"selector"`           // of a Service
		ServiceAccountName string      `json:"serviceAccountName"` // of a Pod
		TargetRefs         []targetRef `json:"targetRefs"`         // of a policy or an extension
		TargetRef          *targetRef  `json:"targetRef"`
		PodSelector        podSelector `json:"podSelector"`      // of a NetworkPolicy
		GatewayClassName   string      `json:"gatewayClassName"` // of a Gateway
		Listeners          []listener  `json:"listeners"`        // of a Gateway
		Addresses          any         `json:"addresses"`        // of a Gateway; a ServiceEntry has strings
		Infrastructure     any         `json:"infrastructure"`   // of a Gateway
		Type               any         `json:"type"`             // of a Service
	} `json:"spec"`
	Status struct {
		Conditions []condition `json:"conditions"`
		Phase      any         `json:"phase"` // of a Pod; owners may use other types
	} `json:"status"`

	raw json.RawMessage // all of it
}

// UnmarshalJSON keeps the whole object, too: who enforces policies depends on more than is read here.
func (o *object) UnmarshalJSON(b []byte) error {
	type plain object
	o.raw = slices.Clone(b)
	return json.Unmarshal(b, (*plain)(o))
}

type listener struct {
	Protocol string `json:"protocol"`
}

func (l listener) isHBONE() bool { return l.Protocol == "HBONE" }

// selfManaged reports whether a Gateway's Deployment comes from somewhere other
// than istiod, such as the Helm chart. Such a Gateway has a Hostname address.
func (o *object) selfManaged() bool {
	addresses, _ := o.Spec.Addresses.([]any)
	return slices.ContainsFunc(addresses, func(a any) bool { return look(a, "type") == "Hostname" })
}

// isGatewayService reports whether o is the Service of a waypoint.
func (o *object) isGatewayService() bool {
	return o.Metadata.Labels["gateway.istio.io/managed"] == "istio.io-mesh-controller" ||
		o.Metadata.Labels["gateway.networking.k8s.io/gateway-class-name"] == waypointClass
}

type owner struct {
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
	MatchExpressions []expression      `json:"matchExpressions"`
}

type expression struct {
	Key      string   `json:"key"`
	Operator string   `json:"operator"`
	Values   []string `json:"values"`
}

type condition struct {
	Type    string `json:"type"`
	Status  string `json:"status"`
	Reason  string `json:"reason"`
	Message string `json:"message"`
}

type list struct {
	Items []object `json:"items"`
}

// selects tells whether a Service leads to a pod.
func (o *object) selects(pod *object) bool {
	selector, _ := o.Spec.Selector.(map[string]any)
	for name, value := range selector {
		if pod.Metadata.Labels[name] != value {
			return false
		}
	}
	return len(selector) > 0
}

// account is the service account that a pod runs as.
func (o *object) account() string {
	if o.Spec.ServiceAccountName == "" {
		return "default"
	}
	return o.Spec.ServiceAccountName
}

// condition finds one by its type; nil if there is none.
func (o *object) condition(kind string) *condition {
	for i := range o.Status.Conditions {
		if o.Status.Conditions[i].Type == kind {
			return &o.Status.Conditions[i]
		}
	}
	return nil
}
