package manifests

import (
	"errors"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

const gatewayAPIGroup = "gateway.networking.k8s.io"

type gatewaySpec struct {
	GatewayClassName string `json:"gatewayClassName"`
	Listeners        []struct {
		Port     uint16 `json:"port"`
		Protocol string `json:"protocol"`

		_ struct{} `others:"name hostname tls allowedRoutes"`
	} `json:"listeners"`

	_ struct{} `others:"addresses infrastructure backendTLS tls allowedListeners defaultScope"`
}

var errNoWaypoint = errors.New("the demo requires a Gateway with gatewayClassName istio-waypoint")

// isWaypointForServices reports whether a Gateway with the given class and
// labels is a waypoint for Services.
func isWaypointForServices(class string, labels map[string]string) bool {
	g := istio.Gateway{Class: class, For: labels[mesh.LabelWaypointFor]}
	return class == istio.WaypointClass && g.Takes("service")
}

// readGateway reads the Gateway in d. If the demo has no waypoint yet and the
// Gateway is a waypoint for Services, it becomes the waypoint that the demo
// runs. All other Gateways are skipped.
func (r *meshReader) readGateway(d *manifestDocument) error {
	var spec gatewaySpec
	if err := d.DecodeSpec(&spec); err != nil {
		return err
	}
	self, forServices := Waypoint{d.Namespace, d.Name}, isWaypointForServices(spec.GatewayClassName, d.Labels)
	r.servesServices[self] = forServices
	if forServices {
		r.waypointNamespaces[d.Namespace] = true
		r.mesh.assumedWaypoint = d.file.BuiltIn
	}
	w := r.mesh.Waypoint
	switch {
	case spec.GatewayClassName != istio.WaypointClass:
		r.warnf(d, "skipped because the demo does not simulate ingress or egress gateways")
	case !forServices:
		r.warnf(d, "skipped because the demo only sends requests to Services, and %s is %q", mesh.LabelWaypointFor,
			d.Labels[mesh.LabelWaypointFor])
	case w.Name != "" && w != self:
		r.warnf(d, "skipped because the demo runs only one waypoint, %s/%s", w.Namespace, w.Name)
	case len(spec.Listeners) != 1 || spec.Listeners[0].Port != 15008 || spec.Listeners[0].Protocol != "HBONE":
		return d.Errorf("spec.listeners",
			"a waypoint must have exactly one listener, with port 15008 and protocol HBONE")
	default:
		r.mesh.Waypoint = self
		outline := &decodePartialObject(d.UndecodedResource).Spec
		for _, l := range outline.Listeners {
			r.allowedRoutes = l.AllowedRoutes.Namespaces
		}
		if outline.Infrastructure.ParametersRef != nil {
			r.warnIgnoredField(d, "spec.infrastructure.parametersRef")
		}
		r.warnIstioSettings(d)
	}
	return nil
}
