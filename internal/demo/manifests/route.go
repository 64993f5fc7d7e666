package manifests

import (
	"slices"
	"time"

	networkingv1 "istio.io/api/networking/v1alpha3"
)

// Route is an HTTPRoute of Services, or a VirtualService.
type Route struct {
	Namespace, Name string
	Parents         []Parent
	Rules           []Rule
	// Ordered says that the first rule that matches counts, as in a VirtualService, and not the one that says most.
	Ordered bool
	doc     *document
}

// Parent is a service that a route is for. Port 0: all of its ports.
type Parent struct {
	Namespace, Name string
	Port            uint16
}

// Rule is one rule of a route.
type Rule struct {
	Name     string // "" : none
	Matches  []Match
	Filters  []Filter
	Backends []Backend
	Timeout  time.Duration // 0: none
	// Retries is nil for Istio's default retry policy.
	Retries *networkingv1.HTTPRetry
	// Fault and Direct are a VirtualService's.
	Fault          *networkingv1.HTTPFaultInjection
	DirectResponse *networkingv1.HTTPDirectResponse
}

// Match is what a request has to look like; all parts have to hold.
type Match struct {
	Path    *PathMatch   `json:"path"`
	Headers []ValueMatch `json:"headers"`
	Query   []ValueMatch `json:"queryParams"`
	Method  string       `json:"method"`

	// Only a VirtualService has the remaining conditions.
	WithoutHeaders []ValueMatch
	IgnorePathCase bool
	Port           uint16 // 0 matches any port
}

// PathMatch has Type Exact, PathPrefix (default) or RegularExpression, or of a VirtualService TextPrefix.
type PathMatch struct {
	Type  string `json:"type"`
	Value string `json:"value"`
}

// ValueMatch is for a header or a query parameter; Type is Exact (default) or RegularExpression, or of a VirtualService Prefix.
type ValueMatch struct {
	Type  string `json:"type"`
	Name  string `json:"name"`
	Value string `json:"value"`
}

// Filter changes what passes. The field that belongs to Type is set.
type Filter struct {
	Type     string          `json:"type"`
	Request  *HeaderModifier `json:"requestHeaderModifier"`
	Response *HeaderModifier `json:"responseHeaderModifier"`
	Redirect *Redirect       `json:"requestRedirect"`
	Rewrite  *Rewrite        `json:"urlRewrite"`

	_ struct{} `others:"requestMirror cors extensionRef externalAuth"`
}

// HeaderModifier sets, adds and removes headers.
type HeaderModifier struct {
	Set    []Header `json:"set"`
	Add    []Header `json:"add"`
	Remove []string `json:"remove"`
}

// Header is a name and a value.
type Header struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// Redirect answers with a Location.
type Redirect struct {
	Scheme     string        `json:"scheme"`
	Hostname   string        `json:"hostname"`
	Path       *PathModifier `json:"path"`
	Port       uint16        `json:"port"`
	StatusCode int           `json:"statusCode"`
}

// Rewrite changes host and path before the request is sent on.
type Rewrite struct {
	Hostname string        `json:"hostname"`
	Path     *PathModifier `json:"path"`
}

// PathModifier has Type ReplaceFullPath or ReplacePrefixMatch, or of a VirtualService Literal: Prefix takes the place of what matched, as it is.
type PathModifier struct {
	Type   string `json:"type"`
	Full   string `json:"replaceFullPath"`
	Prefix string `json:"replacePrefixMatch"`
}

// Backend is where a part of the requests goes.
type Backend struct {
	Namespace, Name string
	Port            uint16 // 0, of a VirtualService: that of the request
	Weight          uint32
	Subset          string // "": all pods
}

// checkRoute warns about the Services, ports and subsets that route refers to
// and that do not exist. As in a cluster, these are not errors.
func (r *reader) checkRoute(route *Route) {
	for _, p := range route.Parents {
		if s := r.mesh.Service(p.Namespace, p.Name); s == nil {
			r.warnf(route.doc, "has no effect on Service %s/%s, which does not exist or does not use the waypoint",
				p.Namespace, p.Name)
		} else if p.Port != 0 && s.Port(p.Port) == nil {
			r.warnf(route.doc, "has no effect on Service %s/%s, which has no port %d", p.Namespace, p.Name, p.Port)
		}
	}
	for _, rule := range route.Rules {
		for _, b := range rule.Backends {
			s := r.mesh.RouteBackend(b)
			isSubset := func(subset *networkingv1.Subset) bool { return subset.GetName() == b.Subset }
			switch {
			case s == nil:
				r.warnf(route.doc,
					"requests for the backend %s fail because it is not a Service in the manifests", b.Name)
			case b.Port != 0 && s.Port(b.Port) == nil:
				r.warnf(route.doc, "requests for the backend %s fail because it has no port %d", b.Name, b.Port)
			case b.Subset != "" && !slices.ContainsFunc(r.mesh.Subsets(s), isSubset):
				r.warnf(route.doc, "requests for the subset %s of %s fail because no DestinationRule defines it",
					b.Subset, b.Name)
			}
		}
	}
}
