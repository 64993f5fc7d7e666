// Package mesh holds the rules by which Istio interprets Kubernetes objects:
// which pods a selector matches, which proxy a pod gets, which waypoint a
// Service uses, which protocol a port has, and which route a request takes.
// Every tool that predicts a mesh's behavior uses these functions, and
// e2e/policy/generated compares the predictions with istiod.
//
// All functions are safe for concurrent use. The API of this package may change
// in any release.
package mesh

import (
	"cmp"
	"strconv"
)

// Labels that determine which proxies serve a Service or workload.
const (
	LabelUseWaypoint          = "istio.io/use-waypoint"
	LabelUseWaypointNamespace = "istio.io/use-waypoint-namespace"
	LabelIngressUseWaypoint   = "istio.io/ingress-use-waypoint"
	LabelWaypointFor          = "istio.io/waypoint-for"
	LabelDataplaneMode        = "istio.io/dataplane-mode"
	LabelInjection            = "istio-injection"
	LabelRevision             = "istio.io/rev"
	LabelInject               = "sidecar.istio.io/inject" // before Istio 1.33, also an annotation
)

// Selects reports whether labels has every key and value of selector. An empty
// selector matches everything, as in a policy. A Service without a selector has
// no pods, so check for that first.
func Selects(selector, labels map[string]string) bool {
	for key, want := range selector {
		if got, ok := labels[key]; !ok || got != want {
			return false
		}
	}
	return true
}

// Waypoint returns the namespace and name of the Gateway that the labels of a
// Service or pod in namespace select. The object's own labels take precedence
// over those of its Namespace. The name is empty if there is no waypoint.
func Waypoint(namespace string, own, inherited map[string]string) (gatewayNamespace, name string) {
	from := own
	if _, ok := own[LabelUseWaypoint]; !ok {
		from = inherited
	}
	return WaypointNamed(namespace, from, LabelUseWaypoint, LabelUseWaypointNamespace)
}

// WaypointNamed is like [Waypoint] for one object's labels, whose keys nameKey
// and namespaceKey hold the reference. A canary has its own pair of keys.
func WaypointNamed(
	namespace string, labels map[string]string, nameKey, namespaceKey string,
) (gatewayNamespace, name string) {
	name = labels[nameKey]
	if name == "" || name == "none" {
		return "", ""
	}
	return cmp.Or(labels[namespaceKey], namespace), name
}

// IngressUsesWaypoint reports whether gateways send the traffic of a Service
// through its waypoint, given the labels of the Service and of its Namespace.
func IngressUsesWaypoint(own, inherited map[string]string) bool {
	value, ok := own[LabelIngressUseWaypoint]
	if !ok {
		value = inherited[LabelIngressUseWaypoint]
	}
	uses, err := strconv.ParseBool(value)
	return err == nil && uses
}

// Injects reports whether the injector adds a sidecar to a pod with the given
// labels and annotations, in a Namespace with the labels inherited.
func Injects(own, annotations, inherited map[string]string) bool {
	injection, hasInjection := inherited[LabelInjection]
	if injection == "disabled" || cmp.Or(own[LabelInject], annotations[LabelInject]) == "false" {
		return false
	}
	// The annotation can only opt out, because webhooks select pods by label.
	// They ignore the label for ambient mode.
	return injection == "enabled" || own[LabelInject] == "true" || own[LabelRevision] != "" ||
		(!hasInjection && inherited[LabelRevision] != "")
}

// IsAmbient reports whether the labels of a pod and of its Namespace enroll the
// pod in ambient mode. A sidecar takes precedence.
func IsAmbient(own, inherited map[string]string) bool {
	return cmp.Or(own[LabelDataplaneMode], inherited[LabelDataplaneMode]) == "ambient"
}
