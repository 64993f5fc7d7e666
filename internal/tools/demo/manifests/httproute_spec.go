package manifests

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// An httpRouteSpec is the schema of an HTTPRoute. Decoding into it reports
// misspelled fields with their line.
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
	Matches     []routeMatch  `json:"matches"`
	Filters     []routeFilter `json:"filters"`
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

type routeMatch struct {
	Path    *pathMatch   `json:"path"`
	Headers []valueMatch `json:"headers"`
	Query   []valueMatch `json:"queryParams"`
	Method  string       `json:"method"`
}

type pathMatch struct {
	Type  string `json:"type"`
	Value string `json:"value"`
}

type valueMatch struct {
	Type  string `json:"type"`
	Name  string `json:"name"`
	Value string `json:"value"`
}

type backendRef struct {
	Group     string        `json:"group"`
	Kind      string        `json:"kind"`
	Namespace string        `json:"namespace"`
	Name      string        `json:"name"`
	Port      uint16        `json:"port"`
	Weight    *int32        `json:"weight"`
	Filters   []routeFilter `json:"filters"`
}

func (b *backendRef) isService() bool {
	return (b.Group == "" || b.Group == "core") && (b.Kind == "" || b.Kind == "Service")
}

type routeFilter struct {
	Type                   string          `json:"type"`
	RequestHeaderModifier  *headerModifier `json:"requestHeaderModifier"`
	ResponseHeaderModifier *headerModifier `json:"responseHeaderModifier"`
	Redirect               *redirect       `json:"requestRedirect"`
	Rewrite                *struct {
		Hostname string        `json:"hostname"`
		Path     *pathModifier `json:"path"`
	} `json:"urlRewrite"`

	_ struct{} `others:"requestMirror cors extensionRef externalAuth"`
}

type headerModifier struct {
	Set    headerList `json:"set"`
	Add    headerList `json:"add"`
	Remove []string   `json:"remove"`
}

type headerList []struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

func (l headerList) headers() []query.Header {
	var all []query.Header
	for _, h := range l {
		all = append(all, query.Header{Name: h.Name, Value: h.Value})
	}
	return all
}

type redirect struct {
	Scheme     string        `json:"scheme"`
	Hostname   string        `json:"hostname"`
	Path       *pathModifier `json:"path"`
	Port       uint16        `json:"port"`
	StatusCode int           `json:"statusCode"`
}

type pathModifier struct {
	Type               string  `json:"type"`
	ReplaceFullPath    string  `json:"replaceFullPath"`
	ReplacePrefixMatch *string `json:"replacePrefixMatch"`
}

// checkRule validates the rule at path as the API server does, and warns about
// the fields that the demo does not simulate.
func (r *meshReader) checkRule(d *manifestDocument, path string, in *routeRule) error {
	v := &validator{d: d}
	for i := range in.Matches {
		v.routeMatch(fmt.Sprintf("%s.matches[%d]", path, i), &in.Matches[i])
	}
	seen := map[string]bool{}
	for i, f := range in.Filters {
		at := fmt.Sprintf("%s.filters[%d]", path, i)
		if f.Type == "RequestMirror" || f.Type == "CORS" {
			r.warnIgnoredField(d, at+" ("+f.Type+")")
			continue
		}
		v.check(!f.canDeny(), at, unsupportedAuthzFeatureMessage)
		v.check(!seen[f.Type], at, "a rule can have only one %s", f.Type)
		v.filter(at, &f, in)
		seen[f.Type] = true
	}
	v.check(!seen["RequestRedirect"] || (!seen["URLRewrite"] && len(in.BackendRefs) == 0), path,
		"RequestRedirect cannot be combined with URLRewrite or backendRefs")
	for i, b := range in.BackendRefs {
		at := fmt.Sprintf("%s.backendRefs[%d]", path, i)
		v.check(b.Port != 0 || !b.isService(), at+".port", "missing")
		v.check(b.Weight == nil || *b.Weight >= 0, at+".weight", "must not be negative")
		v.check(!slices.ContainsFunc(b.Filters, routeFilter.canDeny), at+".filters", unsupportedAuthzFeatureMessage)
		if len(b.Filters) > 0 {
			r.warnIgnoredField(d, at+".filters")
		}
	}
	if in.SessionPersistence != nil {
		r.warnIgnoredField(d, path+".sessionPersistence")
	}
	v.durationText(path+".timeouts.request", in.Timeouts.Request)
	v.durationText(path+".timeouts.backendRequest", in.Timeouts.BackendRequest)
	if in.Retry != nil {
		v.durationText(path+".retry.backoff", in.Retry.Backoff)
	}
	return v.err
}

func (f routeFilter) canDeny() bool { return f.Type == "ExternalAuth" || f.Type == "ExtensionRef" }

func (v *validator) durationText(path, text string) {
	_, err := time.ParseDuration(cmp.Or(text, "0"))
	v.check(err == nil, path, "invalid duration %q; expected a value such as 500ms or 2s", text)
}

func (v *validator) routeMatch(path string, m *routeMatch) {
	switch p := cmp.Or(m.Path, &pathMatch{}); p.Type {
	case "RegularExpression":
		v.regex(path+".path.value", p.Value)
	case "", "Exact", "PathPrefix":
		v.check(strings.HasPrefix(cmp.Or(p.Value, "/"), "/"), path, "path.value: %q must start with /", p.Value)
	default:
		v.check(false, path, "path.type: unknown type %q", p.Type)
	}
	v.check(slices.Contains(strings.Fields("GET HEAD POST PUT DELETE CONNECT OPTIONS TRACE PATCH"),
		cmp.Or(m.Method, "GET")), path+".method", "invalid method %q; expected a name such as GET", m.Method)
	for field, list := range map[string][]valueMatch{"headers": m.Headers, "queryParams": m.Query} {
		for i, one := range list {
			at := fmt.Sprintf("%s.%s[%d]", path, field, i)
			v.check(one.Name != "" && one.Value != "", at, "name and value are required")
			if one.Type == "RegularExpression" {
				v.regex(at+".value", one.Value)
			} else {
				v.check(one.Type == "" || one.Type == "Exact", at+".type", "must be Exact or RegularExpression")
			}
		}
	}
}

func (v *validator) filter(path string, f *routeFilter, rule *routeRule) {
	set := map[string]bool{
		"RequestHeaderModifier": f.RequestHeaderModifier != nil, "RequestRedirect": f.Redirect != nil,
		"ResponseHeaderModifier": f.ResponseHeaderModifier != nil, "URLRewrite": f.Rewrite != nil,
	}
	_, known := set[f.Type]
	v.check(known, path, "type: %q is not supported", f.Type)
	for name, has := range set {
		v.check(has == (name == f.Type), path, "type: %s requires the field of the same name and no other filter field",
			f.Type)
	}
	var p *pathModifier
	if f.Rewrite != nil {
		p = f.Rewrite.Path
	}
	if x := f.Redirect; x != nil {
		p = x.Path
		v.check(isRedirectCode(x.StatusCode), path, "requestRedirect.statusCode: "+redirectCodeMessage, x.StatusCode)
		v.check(slices.Contains([]string{"", "http", "https"}, x.Scheme), path, "the scheme must be http or https")
	}
	switch {
	case p == nil:
	case p.Type == "ReplaceFullPath":
		v.check(p.ReplacePrefixMatch == nil, path, "path.replacePrefixMatch requires the type ReplacePrefixMatch")
	case p.Type == "ReplacePrefixMatch":
		v.check(p.ReplacePrefixMatch != nil && p.ReplaceFullPath == "", path,
			"ReplacePrefixMatch requires path.replacePrefixMatch and no path.replaceFullPath")
		v.check(len(rule.Matches) < 2 && !slices.ContainsFunc(rule.Matches, func(m routeMatch) bool {
			return m.Path != nil && cmp.Or(m.Path.Type, "PathPrefix") != "PathPrefix"
		}), path, "ReplacePrefixMatch requires exactly one match, of the type PathPrefix")
	default:
		v.check(false, path, "path.type: unknown type %q", p.Type)
	}
}
