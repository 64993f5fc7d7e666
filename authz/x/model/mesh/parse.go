package mesh

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/xdsmatch"
)

// ParseSpec fills in r from the JSON of its spec. Kind and Namespace must be
// set. Fields that [UnknownFields] reports are ignored. After an error, r holds
// the parts that could be parsed.
func (r *Route) ParseSpec(spec []byte) error {
	parse := r.parseVirtualService
	if r.Kind == "HTTPRoute" {
		parse = r.parseHTTPRoute
	}
	err := parse(spec)
	for _, rule := range r.Rules {
		err = cmp.Or(err, rule.compile())
	}
	return err
}

// compile compiles the regular expressions of r, and rejects the values whose
// effect cannot be predicted from a request.
func (r *Rule) compile() (err error) {
	all := []*StringMatch{&r.Path, &r.Method, &r.Host}
	for _, list := range [][]NamedMatch{r.Headers, r.Params} {
		for i := range list {
			if name := list[i].Name; strings.HasPrefix(name, "@") || strings.HasPrefix(name, ":") {
				return fmt.Errorf("the match on %s is not evaluated", name)
			}
			all = append(all, &list[i].StringMatch)
		}
	}
	for _, m := range all {
		if m.Regex != "" && m.Regex != "*" { // istiod takes "*" for presence
			pattern, err := authz.Regex(m.Regex)
			if err != nil {
				return err
			}
			m.compiled = &pattern
		}
	}
	w := &r.Rewrite
	for _, h := range slices.Concat(w.Set, w.Add) {
		if strings.Contains(h.Value, "%") {
			return fmt.Errorf("the variable in the header %s is not evaluated", h.Name)
		}
	}
	if w.Regex != "" {
		r.regexRewrite = xdsmatch.ParseRegexRewrite(w.Regex, w.Substitution)
		w.Substitution = backreference.ReplaceAllString(strings.ReplaceAll(w.Substitution, "$", "$$"), "$${$1}")
		w.compiled, err = regexp.Compile(w.Regex)
	}
	return err
}

var backreference = regexp.MustCompile(`\\(\d)`)

// ServiceHost returns the host name of a Service.
func ServiceHost(namespace, name string) string { return name + "." + namespace + ".svc.cluster.local" }

// Qualify returns the host that a VirtualService or DestinationRule in
// namespace means. Only a name without dots is short for a Service.
func Qualify(host, namespace string) string {
	if host == "*" || strings.Contains(host, ".") {
		if name, of, ok := SplitServiceHost(host); ok {
			return ServiceHost(of, name) // in a cluster with any domain
		}
		return host
	}
	return ServiceHost(namespace, host)
}

// SplitServiceHost returns the Service that a fully qualified host names. It
// returns false for any other host.
func SplitServiceHost(host string) (name, namespace string, ok bool) {
	parts := strings.SplitN(host, ".", 4)
	if len(parts) < 4 || parts[2] != "svc" {
		return "", "", false
	}
	return parts[0], parts[1], true
}

// MatchesHost reports whether host matches pattern, which may start with "*".
func MatchesHost(pattern, host string) bool {
	if suffix, ok := strings.CutPrefix(pattern, "*"); ok {
		return strings.HasSuffix(host, suffix)
	}
	return pattern == host
}

type destinationSpec struct {
	Host, Subset string
	Port         struct{ Number uint16 }
}

func (d *destinationSpec) backend(namespace string) Backend {
	return Backend{Qualify(d.Host, namespace), d.Port.Number, d.Subset}
}

type virtualServiceRule struct {
	Match []struct {
		URI, Method, Authority               StringMatch
		Headers, WithoutHeaders, QueryParams map[string]StringMatch
		IgnoreURICase                        bool
		Port                                 uint16
		Gateways                             []string
	}
	Route []struct {
		Destination destinationSpec
		Weight      int
	}
	Mirror  *destinationSpec
	Mirrors []struct{ Destination destinationSpec }
	Rewrite struct {
		URI, Authority  string
		URIRegexRewrite struct{ Match, Rewrite string }
	}
	Headers struct {
		Request struct {
			Set, Add map[string]string
			Remove   []string
		}
	}
}

func (r *Route) parseVirtualService(text []byte) error {
	var spec struct {
		Hosts, Gateways []string
		HTTP            []virtualServiceRule
	}
	err := json.Unmarshal(text, &spec)
	r.Gateways = r.qualifyGateways(spec.Gateways)
	r.Hosts = spec.Hosts
	if len(r.Gateways) == 0 {
		r.Gateways = []string{"mesh"}
	}
	for i := range spec.HTTP {
		in := &spec.HTTP[i]
		rule := r.virtualServiceAction(in)
		if len(in.Match) == 0 {
			r.Rules = append(r.Rules, &rule)
		}
		for _, m := range in.Match {
			one := rule
			one.Match = Match{
				Path:     m.URI,
				Method:   m.Method,
				Host:     m.Authority,
				Port:     m.Port,
				Gateways: r.qualifyGateways(m.Gateways),
				Headers:  append(namedMatches(m.Headers, false), namedMatches(m.WithoutHeaders, true)...),
				Params:   namedMatches(m.QueryParams, false),
			}
			one.Path.ignoreCase = m.IgnoreURICase
			r.Rules = append(r.Rules, &one)
		}
	}
	return err
}

func (r *Route) virtualServiceAction(in *virtualServiceRule) Rule {
	rule := Rule{Route: r}
	for _, to := range in.Route {
		backend := to.Destination.backend(r.Namespace)
		if to.Weight > 0 || len(in.Route) == 1 {
			rule.Backends = append(rule.Backends, backend)
		} else {
			rule.Standby = append(rule.Standby, backend)
		}
	}
	if in.Mirror != nil {
		rule.Mirrors = append(rule.Mirrors, in.Mirror.backend(r.Namespace))
	}
	for _, m := range in.Mirrors {
		rule.Mirrors = append(rule.Mirrors, m.Destination.backend(r.Namespace))
	}
	w, headers := &rule.Rewrite, in.Headers.Request
	for _, name := range slices.Sorted(maps.Keys(headers.Set)) {
		w.addHeader(&w.Set, name, headers.Set[name])
	}
	for _, name := range slices.Sorted(maps.Keys(headers.Add)) {
		w.addHeader(&w.Add, name, headers.Add[name])
	}
	w.Remove = headers.Remove
	w.Host = cmp.Or(in.Rewrite.Authority, w.Host)
	w.Prefix = in.Rewrite.URI
	w.Regex = in.Rewrite.URIRegexRewrite.Match
	w.Substitution = in.Rewrite.URIRegexRewrite.Rewrite
	return rule
}

// addHeader appends a header to list, unless it is the host.
func (r *Rewrite) addHeader(list *[]query.Header, name, value string) {
	if strings.EqualFold(name, "host") || strings.EqualFold(name, ":authority") {
		r.Host = value
		return
	}
	*list = append(*list, query.Header{Name: name, Value: value})
}

func (r *Route) qualifyGateways(names []string) []string {
	var out []string
	for _, name := range names {
		name = strings.TrimPrefix(name, "./")
		if short, rest, ok := strings.Cut(name, "."); ok && !strings.Contains(name, "/") {
			namespace, _, _ := strings.Cut(rest, ".")
			name = namespace + "/" + short
		} else if name != "mesh" && !strings.Contains(name, "/") {
			name = r.Namespace + "/" + name
		}
		out = append(out, name)
	}
	return out
}

func namedMatches(byName map[string]StringMatch, negated bool) []NamedMatch {
	var out []NamedMatch
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		out = append(out, NamedMatch{name, byName[name], negated})
	}
	return out
}

type referenceSpec struct {
	Kind, Namespace, Name string
	SectionName           string
	Port                  uint16
	Weight                *int
}

type valueMatchSpec struct{ Type, Name, Value string }

type httpRouteMatch struct {
	Path                 valueMatchSpec
	Method               string
	Headers, QueryParams []valueMatchSpec
}

type httpRouteRule struct {
	Matches     []httpRouteMatch
	BackendRefs []referenceSpec
	Filters     []struct {
		RequestRedirect *struct{}
		RequestMirror   *struct{ BackendRef referenceSpec }
		URLRewrite      struct {
			Hostname string
			Path     struct {
				ReplaceFullPath    string
				ReplacePrefixMatch *string
			}
		}
		RequestHeaderModifier struct {
			Set, Add []query.Header
			Remove   []string
		}
	}
}

func (r *Route) parseHTTPRoute(text []byte) error {
	var spec struct {
		Hostnames  []string
		ParentRefs []referenceSpec
		Rules      []httpRouteRule
	}
	err := json.Unmarshal(text, &spec)
	r.Hosts = spec.Hostnames
	r.addParents(spec.ParentRefs)
	for i := range spec.Rules {
		in := &spec.Rules[i]
		rule := r.httpRouteAction(in)
		if len(in.Matches) == 0 {
			in.Matches = []httpRouteMatch{{}}
		}
		for _, m := range in.Matches {
			one := rule
			one.Match = Match{
				Path:    pathMatch(m.Path),
				Method:  StringMatch{Exact: m.Method},
				Headers: valueMatches(m.Headers),
				Params:  valueMatches(m.QueryParams),
			}
			r.Rules = append(r.Rules, &one)
		}
	}
	return err
}

func (r *Route) addParents(references []referenceSpec) {
	for _, p := range references {
		namespace := cmp.Or(p.Namespace, r.Namespace)
		if p.Kind == "Service" || p.Kind == "ServiceEntry" {
			r.Parents = append(r.Parents, Parent{p.Kind, namespace, p.Name, p.Port})
		} else {
			r.Gateways = append(r.Gateways, namespace+"/"+p.Name)
			r.Listeners = append(r.Listeners, ListenerRef{namespace + "/" + p.Name, p.SectionName, p.Port})
		}
	}
}

func (r *Route) httpRouteAction(in *httpRouteRule) Rule {
	rule := Rule{Route: r}
	host := func(to referenceSpec) string {
		if to.Kind == "Hostname" {
			return to.Name
		}
		return ServiceHost(cmp.Or(to.Namespace, r.Namespace), to.Name)
	}
	for _, to := range in.BackendRefs {
		backend := Backend{Host: host(to), Port: to.Port}
		if to.Weight == nil || *to.Weight > 0 {
			rule.Backends = append(rule.Backends, backend)
		} else {
			rule.Standby = append(rule.Standby, backend)
		}
	}
	w := &rule.Rewrite
	for _, f := range in.Filters {
		if f.RequestRedirect != nil {
			rule.Backends = nil
		}
		if f.RequestMirror != nil {
			to := f.RequestMirror.BackendRef
			rule.Mirrors = append(rule.Mirrors, Backend{Host: host(to), Port: to.Port})
		}
		for _, h := range f.RequestHeaderModifier.Set {
			w.addHeader(&w.Set, h.Name, h.Value)
		}
		for _, h := range f.RequestHeaderModifier.Add {
			w.addHeader(&w.Add, h.Name, h.Value)
		}
		w.Remove = append(w.Remove, f.RequestHeaderModifier.Remove...)
		w.Host = cmp.Or(f.URLRewrite.Hostname, w.Host)
		w.Path = cmp.Or(f.URLRewrite.Path.ReplaceFullPath, w.Path)
		if prefix := f.URLRewrite.Path.ReplacePrefixMatch; prefix != nil {
			w.Prefix = cmp.Or(strings.TrimSuffix(*prefix, "/"), "/")
		}
	}
	return rule
}

func pathMatch(in valueMatchSpec) StringMatch {
	switch in.Type {
	case "Exact":
		return StringMatch{Exact: in.Value}
	case "RegularExpression":
		return StringMatch{Regex: in.Value}
	}
	prefix := strings.TrimSuffix(in.Value, "/")
	return StringMatch{Prefix: cmp.Or(prefix, "/"), segments: prefix != ""}
}

func valueMatches(all []valueMatchSpec) []NamedMatch {
	var out []NamedMatch
	for _, in := range all {
		m := NamedMatch{Name: in.Name, StringMatch: StringMatch{Exact: in.Value}}
		if in.Type == "RegularExpression" {
			m.StringMatch = StringMatch{Regex: in.Value}
		}
		out = append(out, m)
	}
	return out
}
