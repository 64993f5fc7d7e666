package manifest

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// Ingress and egress gateways exist in two forms. One is a Gateway API Gateway,
// for which istiod creates pods. The other, the classic form, is a separate
// Deployment that is installed by istioctl or Istio's charts and that an Istio
// Gateway object selects by label. Its pods run Envoy, and ztunnel never
// inspects the traffic that enters through them.

// GatewayNameLabel is the label that identifies the pods of a Gateway.
const GatewayNameLabel = "gateway.networking.k8s.io/gateway-name"

// annotationInjectTemplates is the annotation that lists a pod's injection
// templates. Istio's gateway chart sets it to "gateway".
const annotationInjectTemplates = "inject.istio.io/templates"

// istioGatewayLabelValues lists the values of the "istio" label that Istio's
// manifests and documentation use for gateways. With the prefix "istio-", they
// are also the values of the "app" label.
var istioGatewayLabelValues = []string{
	"ingressgateway", "egressgateway", "eastwestgateway", "ingress", "egress", "ingress-gateway", "egress-gateway",
}

// IsGateway reports whether pods in namespace with the given labels belong to
// an ingress or egress gateway.
func (s *Set) IsGateway(namespace string, podLabels map[string]string) bool {
	if name := podLabels[GatewayNameLabel]; name != "" {
		g := s.GatewayByName(namespace, name)
		// The Gateway is defined elsewhere. Waypoints ignore selectors, so
		// assume an ingress gateway unless the name suggests a waypoint.
		if g == nil {
			return !strings.Contains(name, "waypoint")
		}
		return !g.IsWaypoint()
	}
	return s.resources.isIstioGatewayPod(podLabels)
}

// GatewayAccount returns the service account of an ingress or egress Gateway.
func GatewayAccount(g *istio.Gateway) string { return cmp.Or(g.ServiceAccount, g.Name+"-"+g.Class) }

// GatewayLabels returns the labels of the pods that istiod creates for a
// Gateway. They consist of the Gateway's name and its infrastructure labels or,
// if it has none, its own labels.
func (s *Set) GatewayLabels(namespace, name string) map[string]string {
	out := map[string]string{}
	maps.Copy(out, s.resources.podLabelsByGateway[istio.Object{Namespace: namespace, Name: name}])
	out[GatewayNameLabel] = name
	out["service.istio.io/canonical-name"] = name
	if g := s.GatewayByName(namespace, name); g != nil {
		out["service.istio.io/canonical-name"] = name + "-" + g.Class
	}
	return out
}

// SelectsGateway reports whether selector matches the pods of an ingress or
// egress Gateway in namespace.
func (s *Set) SelectsGateway(namespace string, selector map[string]string) bool {
	return slices.ContainsFunc(s.Mesh.Gateways, func(g istio.Gateway) bool {
		return g.Namespace == namespace && !g.IsWaypoint() &&
			mesh.Selects(selector, s.GatewayLabels(g.Namespace, g.Name))
	})
}

func (r *resources) isIstioGatewayPod(podLabels labels) bool {
	return slices.Contains(istioGatewayLabelValues, podLabels["istio"]) ||
		strings.Contains(podLabels["istio"], "gateway") || isGatewayName(podLabels["app"]) ||
		isGatewayName(podLabels["app.kubernetes.io/name"]) ||
		isGatewayName(podLabels["asm"]) || slices.ContainsFunc(r.gatewaySelectors, func(selector labels) bool {
		return mesh.Selects(selector, podLabels)
	})
}

// isGatewayName reports whether name is one of Istio's gateway names or is
// derived from one, such as internal-ingressgateway. Only Istio spells
// "ingressgateway" and "egressgateway" as single words.
func isGatewayName(name string) bool {
	rest, isIstio := strings.CutPrefix(name, "istio-")
	return (isIstio && slices.Contains(istioGatewayLabelValues, rest)) || strings.Contains(name, "ingressgateway") ||
		strings.Contains(name, "egressgateway")
}

// IsGatewayServiceAccount reports whether account is named like the service
// account of a gateway in Istio's own manifests.
func IsGatewayServiceAccount(account string) bool {
	return isGatewayName(strings.TrimSuffix(account, "-service-account"))
}

// LacksWaypointLabel reports whether the input does not show which waypoint the Service or
// ServiceEntry o uses, if any.
func (s *Set) LacksWaypointLabel(o istio.Object) bool {
	if service := s.Service(o); service != nil {
		return service.WaypointUnknown
	}
	labeled, _ := s.NamespaceWaypoint(o.Namespace)
	return labeled == nil
}
