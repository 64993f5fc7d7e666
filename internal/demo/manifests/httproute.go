package manifests

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

type httpRouteSpec struct {
	ParentRefs []parentRef `json:"parentRefs"`
	Hostnames  []string    `json:"hostnames"`
	Rules      []routeRule `json:"rules"`

	_ struct{} `others:"useDefaultGateways"`
}

type parentRef struct {
	Group       *string `json:"group"`
	Kind        string  `json:"kind"`
	Namespace   string  `json:"namespace"`
	Name        string  `json:"name"`
	Port        uint16  `json:"port"`
	SectionName string  `json:"sectionName"`
}

type routeRule struct {
	Name        string        `json:"name"`
	Matches     []RouteMatch  `json:"matches"`
	Filters     []RouteFilter `json:"filters"`
	BackendRefs []backendRef  `json:"backendRefs"`
	Timeouts    struct {
		Request        string `json:"request"`
		BackendRequest string `json:"backendRequest"`
	} `json:"timeouts"`
	Retry *struct {
		Attempts *int32 `json:"attempts"`
		Codes    []int  `json:"codes"`
		Backoff  string `json:"backoff"`
	} `json:"retry"`
	SessionPersistence manifest.RawJSON `json:"sessionPersistence"`
}

type backendRef struct {
	Group     string        `json:"group"`
	Kind      string        `json:"kind"`
	Namespace string        `json:"namespace"`
	Name      string        `json:"name"`
	Port      uint16        `json:"port"`
	Weight    *uint32       `json:"weight"`
	Filters   []RouteFilter `json:"filters"`
}

func (r *meshReader) readHTTPRoute(d *manifestDocument) error {
	var spec httpRouteSpec
	if err := d.DecodeSpec(&spec); err != nil {
		return err
	}
	return r.addHTTPRoute(d, &spec)
}

// addHTTPRoute adds an HTTPRoute to the mesh. The argument d is the route's
// manifest, and spec is its decoded spec.
func (r *meshReader) addHTTPRoute(d *manifestDocument, spec *httpRouteSpec) error {
	if len(spec.ParentRefs) == 0 {
		r.warnf(d, "skipped because it has no parentRefs")
	}
	route := &Route{Namespace: d.Namespace, Name: d.Name, sourceManifest: d}
	for i, p := range spec.ParentRefs {
		switch {
		case p.Kind != "Service":
			r.warnf(d, "skipped for %s %s because the demo only simulates routes for Services",
				cmp.Or(p.Kind, "Gateway"), p.Name)
		case p.Group == nil || *p.Group != "" && *p.Group != "core":
			r.warnf(d, `skipped for Service %s because spec.parentRefs[%d].group must be ""`, p.Name, i)
		case cmp.Or(p.Namespace, d.Namespace) != d.Namespace:
			r.warnf(d, "skipped for Service %s/%s because waypoints ignore routes from another namespace",
				p.Namespace, p.Name)
		default:
			if p.SectionName != "" {
				r.warnIgnoredField(d, fmt.Sprintf("spec.parentRefs[%d].sectionName", i))
			}
			route.Parents = append(route.Parents, RouteParent{d.Namespace, p.Name, p.Port})
		}
	}
	if len(route.Parents) == 0 {
		return nil
	}
	if len(spec.Hostnames) > 0 {
		r.warnf(d, "spec.hostnames has no effect on a route for a Service")
	}
	for i := range spec.Rules {
		rule, err := r.convertRouteRule(d, fmt.Sprintf("spec.rules[%d]", i), &spec.Rules[i])
		if err != nil {
			return err
		}
		route.Rules = append(route.Rules, rule)
	}
	r.mesh.Routes = append(r.mesh.Routes, route)
	return nil
}

// convertRouteRule converts the HTTPRoute rule at path in d.
func (r *meshReader) convertRouteRule(d *manifestDocument, path string, in *routeRule) (RouteRule, error) {
	out := RouteRule{Name: in.Name, Matches: in.Matches}
	if len(out.Matches) == 0 {
		out.Matches = []RouteMatch{{}}
	}
	for i := range out.Matches {
		if err := out.Matches[i].validate(); err != nil {
			return out, d.Errorf(fmt.Sprintf("%s.matches[%d]", path, i), "%v", err)
		}
	}
	for i, f := range in.Filters {
		at := fmt.Sprintf("%s.filters[%d]", path, i)
		switch f.Type {
		case "RequestMirror", "CORS":
			r.warnIgnoredField(d, at+" ("+f.Type+")")
		case "ExternalAuth", "ExtensionRef":
			return out, d.Errorf(at, unsupportedAuthzFeatureMessage)
		default:
			if err := f.validate(); err != nil {
				return out, d.Errorf(at, "%v", err)
			}
			out.Filters = append(out.Filters, f)
		}
	}
	for i, b := range in.BackendRefs {
		at := fmt.Sprintf("%s.backendRefs[%d]", path, i)
		backend := Backend{Namespace: cmp.Or(b.Namespace, d.Namespace), Name: b.Name, Port: b.Port, Weight: 1}
		switch {
		case b.Group != "" && b.Group != "core" || b.Kind != "" && b.Kind != "Service":
			backend.Namespace = "" // matches no Service, so checkRoute warns about it
		case b.Port == 0:
			return out, d.Errorf(at+".port", "missing")
		}
		if slices.ContainsFunc(b.Filters, func(f RouteFilter) bool {
			return f.Type == "ExternalAuth" || f.Type == "ExtensionRef"
		}) {
			return out, d.Errorf(at+".filters", unsupportedAuthzFeatureMessage)
		}
		if len(b.Filters) > 0 {
			r.warnIgnoredField(d, at+".filters")
		}
		if b.Weight != nil {
			backend.Weight = *b.Weight
		}
		out.Backends = append(out.Backends, backend)
	}
	if in.SessionPersistence != nil {
		r.warnIgnoredField(d, path+".sessionPersistence")
	}
	return out, convertTimeoutsAndRetries(d, path, in, &out)
}

// convertTimeoutsAndRetries sets the timeout and the retry policy of out as
// istiod does.
func convertTimeoutsAndRetries(d *manifestDocument, path string, in *routeRule, out *RouteRule) error {
	var failure error
	parse := func(field, text string) time.Duration {
		duration, err := time.ParseDuration(cmp.Or(text, "0"))
		if err != nil {
			failure = d.Errorf(path+"."+field, "invalid duration %q; expected a value such as 500ms or 2s", text)
		}
		return duration
	}
	out.Timeout = parse("timeouts.request", in.Timeouts.Request)
	perTry := parse("timeouts.backendRequest", in.Timeouts.BackendRequest)
	if in.Retry == nil {
		// Without a retry policy, backendRequest replaces the route's timeout.
		out.Timeout = cmp.Or(perTry, out.Timeout)
		return failure
	}
	conditions := []string{"connect-failure", "refused-stream", "unavailable", "cancelled"}
	for _, code := range in.Retry.Codes {
		conditions = append(conditions, strconv.Itoa(code))
	}
	out.Retries = &networkingv1.HTTPRetry{Attempts: 2, RetryOn: strings.Join(conditions, ",")}
	if in.Retry.Attempts != nil {
		out.Retries.Attempts = *in.Retry.Attempts
	}
	if perTry > 0 {
		out.Retries.PerTryTimeout = durationpb.New(perTry)
	}
	if backoff := parse("retry.backoff", in.Retry.Backoff); backoff > 0 {
		out.Retries.Backoff = durationpb.New(backoff)
	}
	return failure
}

func (m *RouteMatch) validate() error {
	if p := m.Path; p != nil {
		p.Type = cmp.Or(p.Type, "PathPrefix")
		if !slices.Contains([]string{"Exact", "PathPrefix", "RegularExpression"}, p.Type) {
			return fmt.Errorf("path.type: unknown type %q", p.Type)
		}
		if p.Value = cmp.Or(p.Value, "/"); p.Type != "RegularExpression" && !strings.HasPrefix(p.Value, "/") {
			return fmt.Errorf("path.value: %q must start with /", p.Value)
		}
	}
	for field, list := range map[string][]HeaderOrQueryParamMatch{"headers": m.Headers, "queryParams": m.Query} {
		for i := range list {
			v := &list[i]
			if v.Type = cmp.Or(v.Type, "Exact"); v.Type != "Exact" && v.Type != "RegularExpression" || v.Name == "" {
				return fmt.Errorf("%s[%d]: name is required, and type must be Exact or RegularExpression", field, i)
			}
		}
	}
	return nil
}

func (f *RouteFilter) validate() error {
	set := map[string]bool{"RequestHeaderModifier": f.RequestHeaderModifier != nil,
		"ResponseHeaderModifier": f.ResponseHeaderModifier != nil,
		"RequestRedirect":        f.Redirect != nil, "URLRewrite": f.Rewrite != nil}
	if _, ok := set[f.Type]; !ok {
		return fmt.Errorf("type: %q is not supported", f.Type)
	}
	for name, has := range set {
		if has != (name == f.Type) {
			return fmt.Errorf("type: %s requires the field of the same name and no other filter field", f.Type)
		}
	}
	path := func() *PathModifier {
		switch {
		case f.Redirect != nil:
			return f.Redirect.Path
		case f.Rewrite != nil:
			return f.Rewrite.Path
		}
		return nil
	}()
	if path != nil && path.Type != "ReplaceFullPath" && path.Type != "ReplacePrefixMatch" {
		return fmt.Errorf("path.type: unknown type %q", path.Type)
	}
	if r := f.Redirect; r != nil && !slices.Contains([]int{0, 301, 302, 303, 307, 308}, r.StatusCode) {
		return fmt.Errorf("requestRedirect.statusCode: %d is not supported; use 301, 302, 303, 307 or 308",
			r.StatusCode)
	}
	return nil
}
