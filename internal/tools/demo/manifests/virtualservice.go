package manifests

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protojson"
	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// appliesToMesh reports whether a VirtualService or match with the given list
// of gateways applies to requests inside the mesh.
func appliesToMesh(gateways []string) bool {
	return len(gateways) == 0 || slices.Contains(gateways, "mesh")
}

func (r *meshReader) readVirtualService(d *manifestDocument) error {
	spec := &networkingv1.VirtualService{}
	if err := d.DecodeProtoSpec(spec); err != nil {
		return err
	}
	switch {
	case !appliesToMesh(spec.GetGateways()):
		r.warnf(d, "skipped because it applies only to the gateway %s", strings.Join(spec.GetGateways(), ", "))
		return nil
	case len(spec.GetHosts()) == 0:
		r.warnf(d, "skipped because the demo does not simulate delegation")
		return nil
	}
	if err := validateVirtualService(d, spec); err != nil {
		return err
	}
	// Istio accepts several spellings of a field, which this reduces to one.
	text, err := protojson.Marshal(spec)
	if err != nil {
		return d.Errorf("spec", "%v", err)
	}
	route := newRoute(d, d.Kind, text)
	route.exportTo = spec.GetExportTo()
	for _, host := range spec.GetHosts() {
		if isServiceWildcard(host) {
			route.wildcards = append(route.wildcards, host)
		} else if namespace, name, ok := r.parseHost(d, host); ok {
			route.Parents = append(route.Parents, mesh.Parent{Namespace: namespace, Name: name})
		} else {
			r.warnf(d, "skipped for the host %q, which is not a Service", host)
		}
	}
	if len(route.Parents)+len(route.wildcards) == 0 {
		return nil
	}
	r.warnUnsupported(d, "spec", spec, "hosts", "http", "gateways", "exportTo")
	parsed := route.Rules // one for each match
	route.Rules = nil
	for i, in := range spec.GetHttp() {
		path := fmt.Sprintf("spec.http[%d]", i)
		if err := r.readAction(d, path, in); err != nil {
			return err
		}
		matches := in.GetMatch()
		if len(matches) == 0 {
			matches = []*networkingv1.HTTPMatchRequest{nil}
		}
		for j, m := range matches {
			if r.usesMatch(d, fmt.Sprintf("%s.match[%d]", path, j), m) {
				route.Rules = append(route.Rules, parsed[j])
				route.rules[parsed[j]] = &RouteRule{m, in}
			}
		}
		parsed = parsed[len(matches):]
	}
	if len(route.Rules) > 0 {
		r.mesh.Routes = append(r.mesh.Routes, route)
	}
	return nil
}

// readAction qualifies the hosts of the rule at path, and warns about the
// fields that the demo does not simulate.
func (r *meshReader) readAction(d *manifestDocument, path string, in *networkingv1.HTTPRoute) error {
	if in.GetDelegate() != nil {
		return d.Errorf(path+".delegate", unsupportedAuthzFeatureMessage)
	}
	r.warnUnsupported(d, path, in, "name", "match", "route", "redirect", "rewrite", "timeout", "retries",
		"headers", "fault", "directResponse")
	r.warnUnsupported(d, path+".retries", in.GetRetries(), "attempts", "perTryTimeout", "retryOn", "backoff")
	delay, abort := in.GetFault().GetDelay(), in.GetFault().GetAbort()
	//nolint:staticcheck // percent is deprecated, but istiod honors it
	if (delay != nil && delay.GetPercentage() == nil && delay.GetPercent() == 0) ||
		(abort != nil && abort.GetPercentage() == nil) {
		r.warnf(d, "%s.fault has no percentage, so it affects no request", path)
	}
	for i, to := range in.GetRoute() {
		r.warnUnsupported(d, fmt.Sprintf("%s.route[%d]", path, i), to, "destination", "weight")
		if namespace, name, ok := r.parseHost(d, to.GetDestination().GetHost()); ok {
			to.Destination.Host = mesh.ServiceHost(namespace, name)
		}
	}
	return nil
}

// usesMatch reports whether the waypoint receives the match at path. It warns
// about the conditions that do not work as they do in a sidecar.
func (r *meshReader) usesMatch(d *manifestDocument, path string, m *networkingv1.HTTPMatchRequest) bool {
	switch {
	case !appliesToMesh(m.GetGateways()):
		r.warnf(d, "%s is skipped because it applies only to a gateway", path)
		return false
	case len(m.GetSourceLabels()) > 0:
		r.warnf(d, "%s is skipped because waypoints do not support sourceLabels", path)
		return false
	case m.GetSourceNamespace() != "":
		r.warnf(d, "%s.sourceNamespace is compared with the namespace of the waypoint, not of the client", path)
		return len(m.GetGateways()) > 0 || m.GetSourceNamespace() == r.mesh.Waypoint.Namespace
	}
	return true
}

// GRPCStatus returns the gRPC code with the given name, such as UNAVAILABLE. It
// returns false if there is none.
func GRPCStatus(name string) (codes.Code, bool) {
	var code codes.Code
	err := code.UnmarshalJSON([]byte(strconv.Quote(name)))
	return code, err == nil
}
