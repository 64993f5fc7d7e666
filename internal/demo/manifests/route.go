package manifests

import (
	"slices"
	"time"

	networkingv1 "istio.io/api/networking/v1alpha3"
)

// A Route is an HTTPRoute or GRPCRoute that is attached to Services, or a
// VirtualService.
type Route struct {
	Namespace, Name string
	Parents         []RouteParent
	Rules           []RouteRule
	// IsVirtualService is true for a VirtualService, in which the first
	// matching rule applies. In an HTTPRoute, the most specific match applies.
	IsVirtualService bool
	// HasUnsupportedMatchRules is true if the demo skips a match that istiod
	// may use.
	HasUnsupportedMatchRules bool

	sourceManifest       *manifestDocument
	wildcardHostSuffixes []string // of wildcard hosts
	exportTo             []string
	created              time.Time
}

// A RouteParent is a Service that a route is attached to. A Port of 0 means all
// of the Service's ports.
type RouteParent struct {
	Namespace, Name string
	Port            uint16
}

// A RouteRule is one rule of a route.
type RouteRule struct {
	Name     string // "" : none
	Matches  []RouteMatch
	Filters  []RouteFilter
	Backends []Backend
	Timeout  time.Duration // 0: none
	// Retries is nil for Istio's default retry policy.
	Retries *networkingv1.HTTPRetry
	// Fault and DirectResponse are set only for a VirtualService.
	Fault          *networkingv1.HTTPFaultInjection
	DirectResponse *networkingv1.HTTPDirectResponse
}

// A RouteMatch is a set of conditions on a request, all of which must be met.
type RouteMatch struct {
	Path    *PathMatch                `json:"path"`
	Headers []HeaderOrQueryParamMatch `json:"headers"`
	Query   []HeaderOrQueryParamMatch `json:"queryParams"`
	Method  string                    `json:"method"`

	// Only a VirtualService has the remaining fields.
	Name           string
	WithoutHeaders []HeaderOrQueryParamMatch
	IgnorePathCase bool
	Port           uint16 // 0 matches any port
}

// A PathMatch matches the request path. Its Type is Exact, PathPrefix (the
// default) or RegularExpression, or TextPrefix for a VirtualService's plain
// string prefix.
type PathMatch struct {
	Type  string `json:"type"`
	Value string `json:"value"`
}

// A HeaderOrQueryParamMatch matches a header or a query parameter. Its Type is
// Exact (the default) or RegularExpression, or Prefix for a VirtualService.
type HeaderOrQueryParamMatch struct {
	Type  string `json:"type"`
	Name  string `json:"name"`
	Value string `json:"value"`
}

// A RouteFilter modifies a request or its response. Only the field that
// corresponds to Type is set.
type RouteFilter struct {
	Type                   string          `json:"type"`
	RequestHeaderModifier  *HeaderModifier `json:"requestHeaderModifier"`
	ResponseHeaderModifier *HeaderModifier `json:"responseHeaderModifier"`
	Redirect               *Redirect       `json:"requestRedirect"`
	Rewrite                *Rewrite        `json:"urlRewrite"`

	_ struct{} `others:"requestMirror cors extensionRef externalAuth"`
}

// A HeaderModifier sets, adds and removes headers.
type HeaderModifier struct {
	Set    []Header `json:"set"`
	Add    []Header `json:"add"`
	Remove []string `json:"remove"`
}

// A Header is the name and value of an HTTP header.
type Header struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// A Redirect responds to a request with an HTTP redirect.
type Redirect struct {
	Scheme     string        `json:"scheme"`
	Hostname   string        `json:"hostname"`
	Path       *PathModifier `json:"path"`
	Port       uint16        `json:"port"`
	StatusCode int           `json:"statusCode"`
}

// A Rewrite changes the host and path of a request before it is forwarded.
type Rewrite struct {
	Hostname string        `json:"hostname"`
	Path     *PathModifier `json:"path"`
}

// A PathModifier describes how a rewrite or redirect changes the request path.
//
// Type is "ReplaceFullPath" or "ReplacePrefixMatch", as in an HTTPRoute. A
// rewrite from a VirtualService has the Type "Literal". It replaces the matched
// prefix with the ReplacePrefixMatch field by plain string substitution.
type PathModifier struct {
	Type               string `json:"type"`
	ReplaceFullPath    string `json:"replaceFullPath"`
	ReplacePrefixMatch string `json:"replacePrefixMatch"`
}

// A Backend is a destination that receives a weighted portion of a rule's
// requests.
type Backend struct {
	Namespace, Name string
	// Port may be 0 in a VirtualService, which means the port that the request
	// was sent to.
	Port   uint16
	Weight uint32
	Subset string // "": all pods
}

// checkRoute warns about the Services, ports and subsets that route refers to
// and that do not exist. As in a cluster, these are not errors.
func (r *meshReader) checkRoute(route *Route) {
	for _, p := range route.Parents {
		if s := r.mesh.Service(p.Namespace, p.Name); s == nil {
			r.warnf(route.sourceManifest,
				"has no effect on Service %s/%s, which does not exist or does not use the waypoint",
				p.Namespace, p.Name)
		} else if p.Port != 0 && s.Port(p.Port) == nil {
			r.warnf(route.sourceManifest, "has no effect on Service %s/%s, which has no port %d",
				p.Namespace, p.Name, p.Port)
		}
	}
	for _, rule := range route.Rules {
		for _, b := range rule.Backends {
			s := r.mesh.RouteBackend(b)
			isSubset := func(subset *networkingv1.Subset) bool { return subset.GetName() == b.Subset }
			switch {
			case s == nil:
				r.warnf(route.sourceManifest,
					"requests for the backend %s fail because it is not a Service in the manifests", b.Name)
			case b.Port != 0 && s.Port(b.Port) == nil:
				r.warnf(route.sourceManifest,
					"requests for the backend %s fail because it has no port %d", b.Name, b.Port)
			case b.Subset != "" && !slices.ContainsFunc(r.mesh.Subsets(s), isSubset):
				r.warnf(route.sourceManifest,
					"requests for the subset %s of %s fail because no DestinationRule defines it",
					b.Subset, b.Name)
			}
		}
	}
}
