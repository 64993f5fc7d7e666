package manifests

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

func (r *meshReader) readHTTPRoute(d *manifestDocument) error {
	var spec httpRouteSpec
	if err := d.DecodeSpec(&spec); err != nil {
		return err
	}
	if spec.Rules == nil {
		spec.Rules = []routeRule{{}} // the API server's default
	}
	return r.addHTTPRoute(d, &spec)
}

// addHTTPRoute adds the route that d defines to the mesh.
func (r *meshReader) addHTTPRoute(d *manifestDocument, spec *httpRouteSpec) error {
	parents := r.serviceParents(d, spec.ParentRefs)
	if len(parents) == 0 {
		return nil
	}
	if len(spec.Hostnames) > 0 {
		r.warnf(d, "spec.hostnames has no effect on a route for a Service")
	}
	text, err := json.Marshal(spec)
	if err != nil {
		return err
	}
	route := newRoute(d, "HTTPRoute", text)
	route.Parents = parents
	parsed := route.Rules // one for each match
	for i := range spec.Rules {
		in, path := &spec.Rules[i], fmt.Sprintf("spec.rules[%d]", i)
		if err := r.checkRule(d, path, in); err != nil {
			return err
		}
		action := convertAction(d.Namespace, in, &parsed[0].Rewrite)
		action.Name = cmp.Or(in.Name, fmt.Sprintf("%s.%s.%d", d.Namespace, d.Name, i))
		for j := range max(len(in.Matches), 1) {
			if d.Kind == "GRPCRoute" && (len(in.Matches) == 0 || in.Matches[j].Path == nil) {
				// Unlike the prefix "/", this ranks below a regular expression.
				parsed[0].Path = mesh.StringMatch{}
			}
			route.rules[parsed[0]] = &RouteRule{convertMatch(&parsed[0].Match), action}
			parsed = parsed[1:]
		}
	}
	r.mesh.Routes = append(r.mesh.Routes, route)
	return nil
}

// serviceParents returns the Services among refs, and warns about the others.
func (r *meshReader) serviceParents(d *manifestDocument, refs []parentRef) []mesh.Parent {
	if len(refs) == 0 {
		r.warnf(d, "skipped because it has no parentRefs")
	}
	var parents []mesh.Parent
	for i, p := range refs {
		switch {
		case p.Kind != "Service":
			r.warnf(d, "skipped for %s %s because the demo only simulates routes for Services",
				cmp.Or(p.Kind, "Gateway"), p.Name)
		case p.Group == nil || (*p.Group != "" && *p.Group != "core"):
			r.warnf(d, `skipped for Service %s because spec.parentRefs[%d].group must be ""`, p.Name, i)
		default:
			if p.SectionName != "" {
				r.warnIgnoredField(d, fmt.Sprintf("spec.parentRefs[%d].sectionName", i))
			}
			parents = append(parents,
				mesh.Parent{Namespace: cmp.Or(p.Namespace, d.Namespace), Name: p.Name, Port: p.Port})
		}
	}
	return parents
}

func convertMatch(m *mesh.Match) *networkingv1.HTTPMatchRequest {
	byName := func(all []mesh.NamedMatch) map[string]*networkingv1.StringMatch {
		out := map[string]*networkingv1.StringMatch{}
		for i := range all {
			out[all[i].Name] = convertStringMatch(&all[i].StringMatch)
		}
		return out
	}
	return &networkingv1.HTTPMatchRequest{
		Uri:         convertStringMatch(&m.Path),
		Method:      convertStringMatch(&m.Method),
		Headers:     byName(m.Headers),
		QueryParams: byName(m.Params),
	}
}

func convertStringMatch(m *mesh.StringMatch) *networkingv1.StringMatch {
	switch {
	case m.Exact != "":
		return &networkingv1.StringMatch{MatchType: &networkingv1.StringMatch_Exact{Exact: m.Exact}}
	case m.Prefix != "":
		return &networkingv1.StringMatch{MatchType: &networkingv1.StringMatch_Prefix{Prefix: m.Prefix}}
	case m.Regex != "":
		return &networkingv1.StringMatch{MatchType: &networkingv1.StringMatch_Regex{Regex: m.Regex}}
	}
	return nil
}

// convertAction converts the rule of a route in namespace. r holds the rule's
// changes to the request.
func convertAction(namespace string, in *routeRule, r *mesh.Rewrite) *networkingv1.HTTPRoute {
	out := &networkingv1.HTTPRoute{
		Headers: &networkingv1.Headers{Request: headerOperations(r.Set, r.Add, r.Remove)},
		Rewrite: &networkingv1.HTTPRewrite{Authority: r.Host, Uri: r.Prefix},
	}
	if r.Path != "" {
		out.Rewrite.UriRegexRewrite = &networkingv1.RegexRewrite{Match: "/.*", Rewrite: r.Path}
	}
	for _, f := range in.Filters {
		if h := f.ResponseHeaderModifier; h != nil {
			out.Headers.Response = headerOperations(h.Set.headers(), h.Add.headers(), h.Remove)
		}
		if f.Redirect != nil {
			out.Redirect = convertRedirect(f.Redirect)
		}
	}
	for _, b := range in.BackendRefs {
		to := &networkingv1.HTTPRouteDestination{
			Weight: 1,
			Destination: &networkingv1.Destination{
				Host: b.Name,
				Port: &networkingv1.PortSelector{Number: uint32(b.Port)},
			},
		}
		if b.isService() {
			to.Destination.Host = mesh.ServiceHost(cmp.Or(b.Namespace, namespace), b.Name)
		}
		if b.Weight != nil {
			to.Weight = *b.Weight
		}
		if to.GetWeight() > 0 {
			out.Route = append(out.Route, to)
		}
	}
	if out.GetRedirect() == nil && len(out.GetRoute()) == 0 {
		out.DirectResponse = &networkingv1.HTTPDirectResponse{Status: http.StatusInternalServerError}
	}
	convertRetries(in, out)
	return out
}

func headerOperations(set, add []query.Header, remove []string) *networkingv1.Headers_HeaderOperations {
	byName := func(all []query.Header) map[string]string {
		out := map[string]string{}
		for _, h := range slices.Backward(all) { // the first value wins
			out[strings.ToLower(h.Name)] = h.Value
		}
		return out
	}
	return &networkingv1.Headers_HeaderOperations{Set: byName(set), Add: byName(add), Remove: remove}
}

func convertRedirect(in *redirect) *networkingv1.HTTPRedirect {
	out := &networkingv1.HTTPRedirect{
		Scheme:       in.Scheme,
		Authority:    in.Hostname,
		RedirectCode: uint32(cmp.Or(in.StatusCode, http.StatusFound)),
	}
	if in.Port != 0 {
		out.RedirectPort = &networkingv1.HTTPRedirect_Port{Port: uint32(in.Port)}
	} else if in.Scheme == "" {
		out.RedirectPort = &networkingv1.HTTPRedirect_DerivePort{
			DerivePort: networkingv1.HTTPRedirect_FROM_REQUEST_PORT,
		}
	}
	if p := in.Path; p != nil {
		out.Uri = p.ReplaceFullPath
		out.PrefixRewrite = *cmp.Or(p.ReplacePrefixMatch, new(string))
	}
	return out
}

// convertRetries sets the timeout and the retry policy of out.
func convertRetries(in *routeRule, out *networkingv1.HTTPRoute) {
	parse := func(text string) *durationpb.Duration {
		if d, err := time.ParseDuration(text); err == nil && d > 0 {
			return durationpb.New(d)
		}
		return nil
	}
	out.Timeout = parse(in.Timeouts.Request)
	perTry := parse(in.Timeouts.BackendRequest)
	if in.Retry == nil {
		// Without a retry policy, backendRequest replaces the route's timeout.
		out.Timeout = cmp.Or(perTry, out.GetTimeout())
		return
	}
	conditions := []string{"connect-failure", "refused-stream", "unavailable", "cancelled"}
	for _, code := range in.Retry.Codes {
		conditions = append(conditions, strconv.Itoa(code))
	}
	out.Retries = &networkingv1.HTTPRetry{
		Attempts:      2,
		RetryOn:       strings.Join(conditions, ","),
		PerTryTimeout: perTry,
		Backoff:       parse(in.Retry.Backoff),
	}
	if in.Retry.Attempts != nil {
		out.Retries.Attempts = *in.Retry.Attempts
	}
}
