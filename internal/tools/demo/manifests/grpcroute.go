package manifests

import (
	"cmp"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

type grpcRouteSpec struct {
	ParentRefs []parentRef `json:"parentRefs"`
	Hostnames  []string    `json:"hostnames"`
	Rules      []struct {
		Name    string `json:"name"`
		Matches []struct {
			Method  grpcMethod   `json:"method"`
			Headers []valueMatch `json:"headers"`
		} `json:"matches"`
		Filters            []routeFilter    `json:"filters"`
		BackendRefs        []backendRef     `json:"backendRefs"`
		SessionPersistence manifest.RawJSON `json:"sessionPersistence"`
	} `json:"rules"`

	_ struct{} `others:"useDefaultGateways"`
}

type grpcMethod struct {
	Type    string `json:"type"`
	Service string `json:"service"`
	Method  string `json:"method"`
}

// readGRPCRoute converts the GRPCRoute in d to the equivalent HTTPRoute and
// adds it to the mesh. The demo cannot simply ignore GRPCRoutes, because a call
// that matches none of a route's rules must not reach the Service.
func (r *meshReader) readGRPCRoute(d *manifestDocument) error {
	var spec grpcRouteSpec
	if err := d.DecodeSpec(&spec); err != nil {
		return err
	}
	out := httpRouteSpec{ParentRefs: spec.ParentRefs, Hostnames: spec.Hostnames}
	for _, in := range spec.Rules {
		rule := routeRule{
			Name:               in.Name,
			Filters:            in.Filters,
			BackendRefs:        in.BackendRefs,
			SessionPersistence: in.SessionPersistence,
		}
		for _, m := range in.Matches {
			rule.Matches = append(rule.Matches, routeMatch{Path: m.Method.pathMatch(), Headers: m.Headers})
		}
		out.Rules = append(out.Rules, rule)
	}
	return r.addHTTPRoute(d, &out)
}

// pathMatch returns the match for the path /SERVICE/METHOD, or nil if m matches
// every call.
func (m grpcMethod) pathMatch() *pathMatch {
	switch {
	case m.Service == "" && m.Method == "":
		return nil
	case m.Type == "RegularExpression" || m.Service == "":
		return &pathMatch{"RegularExpression", "/" + cmp.Or(m.Service, "[^/]+") + "/" + cmp.Or(m.Method, ".+")}
	case m.Method == "":
		return &pathMatch{"PathPrefix", "/" + m.Service}
	}
	return &pathMatch{"Exact", "/" + m.Service + "/" + m.Method}
}
