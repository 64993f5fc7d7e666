package manifest

import (
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// Ingress and egress gateways come in two forms. One is a Gateway of the Gateway API, for which istiod makes pods. The other, the classic one, is a
// Deployment of its own, by istioctl or by Istio's charts, that an Istio Gateway object selects by labels. Its pods have an Envoy, and no ztunnel ever
// looks at what enters there.

// GatewayName is the label that the pods of a Gateway have.
const GatewayNameLabel = "gateway.networking.k8s.io/gateway-name"

// Annotation with the injection templates of a pod: "gateway" for that of Istio's chart.
const annotationInjectTemplates = "inject.istio.io/templates"

// classic are the values that Istio's own manifests and the names in its documentation give the labels istio, and with "istio-" before them app.
var classicGatewayNames = []string{
	"ingressgateway", "egressgateway", "eastwestgateway", "ingress", "egress", "ingress-gateway", "egress-gateway",
}

// IsGateway tells whether pods with some labels are those of an ingress or egress gateway.
func (s *Set) IsGateway(namespace string, podLabels map[string]string) bool {
	if name := podLabels[GatewayNameLabel]; name != "" {
		g := s.Gateway(namespace, name)
		if g == nil { // it lives elsewhere, and selectors say nothing to waypoints
			return !strings.Contains(name, "waypoint")
		}
		return !g.IsWaypoint()
	}
	return s.mesh.isClassicGateway(podLabels)
}

// GatewayLabels are those of the pods that istiod makes for a Gateway: its name, and the labels of its infrastructure, or else its own.
func (s *Set) GatewayLabels(namespace, name string) map[string]string {
	out := map[string]string{}
	maps.Copy(out, s.mesh.gatewayPodLabels[istio.Object{Namespace: namespace, Name: name}])
	out[GatewayNameLabel], out["service.istio.io/canonical-name"] = name, name
	if g := s.Gateway(namespace, name); g != nil {
		out["service.istio.io/canonical-name"] = name + "-" + g.Class
	}
	return out
}

// SelectsGateway tells whether a selector is for the pods of an ingress or egress Gateway of a namespace.
func (s *Set) SelectsGateway(namespace string, selector map[string]string) bool {
	return slices.ContainsFunc(s.Mesh.Gateways, func(g istio.Gateway) bool {
		return g.Namespace == namespace && !g.IsWaypoint() &&
			matchesSelector(selector, s.GatewayLabels(g.Namespace, g.Name))
	})
}

func (m *meshState) isClassicGateway(podLabels labels) bool {
	return slices.Contains(classicGatewayNames, podLabels["istio"]) ||
		strings.Contains(podLabels["istio"], "gateway") || isGatewayName(podLabels["app"]) ||
		isGatewayName(podLabels["app.kubernetes.io/name"]) ||
		isGatewayName(podLabels["asm"]) || slices.ContainsFunc(m.classicGatewaySelectors, func(selector labels) bool {
		return matchesSelector(selector, podLabels)
	})
}

// isGatewayName knows Istio's names, and those that people make of them, such as internal-ingressgateway. Nobody else writes these words as one.
func isGatewayName(name string) bool {
	rest, isIstio := strings.CutPrefix(name, "istio-")
	return isIstio && slices.Contains(classicGatewayNames, rest) || strings.Contains(name, "ingressgateway") ||
		strings.Contains(name, "egressgateway")
}

// IsGatewayAccount tells whether the service account has a name that Istio's own manifests give that of a gateway.
func IsGatewayAccount(account string) bool {
	return isGatewayName(strings.TrimSuffix(account, "-service-account"))
}

func matchesSelector(selector, podLabels labels) bool {
	for k, v := range selector {
		if got, ok := podLabels[k]; !ok || got != v {
			return false
		}
	}
	return true
}
