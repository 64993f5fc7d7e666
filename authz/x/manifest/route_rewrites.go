package manifest

import (
	"cmp"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A URLRewriteRoute is a rule of a VirtualService or HTTPRoute that rewrites
// the path or host of requests. The next proxy evaluates its policies against
// the rewritten request. Other routing features do not affect authorization, so
// this package neither reads nor validates them.
type URLRewriteRoute struct {
	Name string // such as "VirtualService shop/cart"
	SourceLocation
	// Gateways lists the gateways that the route applies to, as namespace/name.
	// If it is empty, the route applies to traffic within the mesh.
	Gateways []string
	// Destinations lists the Services to which the route sends requests.
	Destinations []istio.Object

	hosts         []string
	matches       []routeMatch // at least one must match
	rewrite       pathRewrite
	rewrittenHost string // "" keeps the original host
	// matchRulesOfAllSiblingRoutes holds the matches of all rules among which
	// the proxy chooses, including rules that rewrite nothing.
	matchRulesOfAllSiblingRoutes *[]routeMatch
}

// A routeMatch is one parsed match entry of a VirtualService or an HTTPRoute.
// It holds the entry's conditions on the path, method, host, headers and query
// parameters.
type routeMatch struct {
	path, method, host   stringMatch
	headers, queryParams []headerOrParamMatch
	// hasUnknownConditions is true if the match has further conditions that
	// cannot be evaluated, such as the client's labels. Such a match may or may
	// not apply, so it never hides another rule.
	hasUnknownConditions bool
	// precedenceSortKey orders the matches that apply to a request. The lowest
	// rank wins.
	precedenceSortKey [6]int
}

// A headerOrParamMatch is a condition on a header or query parameter.
type headerOrParamMatch struct {
	name string
	stringMatch
	negated bool
}

func (m *routeMatch) matchesRequest(q *query.Query) bool {
	path, rest, _ := strings.Cut(q.Path, "?")
	if !m.path.matches(path) || !m.method.matches(cmp.Or(q.Method, "GET")) || !m.host.matches(q.Host) {
		return false
	}
	for _, h := range m.headers {
		if h.negated == slices.ContainsFunc(q.Headers, func(o query.Header) bool {
			return strings.EqualFold(o.Name, h.name) && h.matches(o.Value)
		}) {
			return false
		}
	}
	if len(m.queryParams) == 0 {
		return true
	}
	params, _ := url.ParseQuery(rest) //nolint:errcheck // malformed parameters are ignored
	return !slices.ContainsFunc(m.queryParams, func(p headerOrParamMatch) bool {
		return !params.Has(p.name) || !p.matches(params.Get(p.name))
	})
}

// A stringMatch is a condition on a string. The zero value matches any string.
type stringMatch struct {
	exact, prefix       string
	regex               *regexp.Regexp // must match the whole string
	ignoreCase          bool
	prefixEndsAtSegment bool // prefix must end at a path segment
}

func (t *stringMatch) matches(s string) bool {
	same := func(a, b string) bool { return a == b || t.ignoreCase && strings.EqualFold(a, b) }
	switch {
	case t.exact != "":
		return same(s, t.exact)
	case t.prefix != "":
		prefix := t.prefix
		if t.prefixEndsAtSegment {
			prefix = strings.TrimSuffix(prefix, "/")
		}
		return len(s) >= len(prefix) && same(s[:len(prefix)], prefix) &&
			(!t.prefixEndsAtSegment || len(s) == len(prefix) || s[len(prefix)] == '/')
	case t.regex != nil:
		return t.regex.MatchString(s)
	}
	return true
}

// A pathRewrite describes how a route rewrites the path. At most one of
// prefixReplacement, fullPathReplacement and pattern is used.
type pathRewrite struct {
	// prefixReplacement replaces the matched part of the path.
	// fullPathReplacement replaces the whole path.
	prefixReplacement, fullPathReplacement string
	pattern                                *regexp.Regexp
	substitution                           string
	replacesWholeSegments                  bool // prefix replaces whole path segments
}

// apply returns path after the rewrite. The argument matchedCondition is the
// route's path condition that path satisfied. The query string is preserved.
func (p *pathRewrite) apply(path string, matchedCondition *stringMatch) string {
	path, params, hasQuery := strings.Cut(path, "?")
	matched := cmp.Or(matchedCondition.prefix, "/")
	switch {
	case p.fullPathReplacement != "":
		path = p.fullPathReplacement
	case p.prefixReplacement != "" && (matchedCondition.exact != "" || matchedCondition.regex != nil):
		path = p.prefixReplacement
	case p.prefixReplacement != "" && p.replacesWholeSegments:
		path = cmp.Or(strings.TrimSuffix(p.prefixReplacement, "/")+path[len(strings.TrimSuffix(matched, "/")):], "/")
	case p.prefixReplacement != "":
		// As with Envoy's prefix_rewrite, replacing /v1 with / turns /v1/a into
		// //a.
		path = p.prefixReplacement + path[min(len(matched), len(path)):]
	case p.pattern != nil:
		path = p.pattern.ReplaceAllString(path, p.substitution)
	}
	if hasQuery {
		path += "?" + params
	}
	return path
}

// Rewrite applies the route's host and path rewrite to the request q and
// returns the new host and path. The result changed is false if they stay the
// same. That includes requests that the route does not match, and requests that
// a rule with higher precedence handles.
func (r *URLRewriteRoute) Rewrite(q *query.Query) (host, path string, changed bool) {
	name, _, _ := strings.Cut(strings.ToLower(q.Host), ":")
	if len(r.hosts) > 0 && !slices.ContainsFunc(r.hosts, func(h string) bool { return matchesHost(h, name) }) {
		return q.Host, q.Path, false
	}
	var matchedCondition *routeMatch
	for i := range r.matches {
		if m := &r.matches[i]; m.matchesRequest(q) && (matchedCondition == nil || m.precedes(matchedCondition)) {
			matchedCondition = m
		}
	}
	if matchedCondition == nil || slices.ContainsFunc(*r.matchRulesOfAllSiblingRoutes, func(m routeMatch) bool {
		return !m.hasUnknownConditions && m.precedes(matchedCondition) && m.matchesRequest(q)
	}) {
		return q.Host, q.Path, false
	}
	host, path = cmp.Or(r.rewrittenHost, q.Host), r.rewrite.apply(cmp.Or(q.Path, "/"), &matchedCondition.path)
	return host, path, host != q.Host || path != cmp.Or(q.Path, "/")
}

func (m *routeMatch) precedes(other *routeMatch) bool {
	return slices.Compare(m.precedenceSortKey[:], other.precedenceSortKey[:]) < 0
}

// GuessOriginalRequests inverts the route's rewrite. It returns requests that a
// client might send so that the destination receives q. They are guesses, which
// the caller must verify.
func (r *URLRewriteRoute) GuessOriginalRequests(q query.Query) []query.Query {
	var out []query.Query
	for i := range r.matches {
		m, from := &r.matches[i], q
		switch rest, rewritten := strings.CutPrefix(q.Path, r.rewrite.prefixReplacement); {
		case m.path.exact != "":
			from.Path = m.path.exact
		case r.rewrite.prefixReplacement != "" && rewritten && r.rewrite.replacesWholeSegments:
			from.Path = strings.TrimSuffix(m.path.prefix, "/") + "/" + strings.TrimPrefix(rest, "/")
		case r.rewrite.prefixReplacement != "" && rewritten:
			from.Path = cmp.Or(m.path.prefix, "/") + rest
		case !m.path.matches(q.Path):
			from.Path = strings.TrimSuffix(m.path.prefix, "/") + q.Path
		}
		from.Method, from.Headers = cmp.Or(m.method.exact, q.Method), slices.Clip(q.Headers)
		for _, h := range m.headers {
			if !h.negated {
				from.Headers = append(from.Headers, query.Header{Name: h.name, Value: cmp.Or(h.exact, h.prefix, "x")})
			}
		}
		if q.Host != "" && len(r.hosts) > 0 {
			from.Host = strings.Replace(r.hosts[0], "*", "any", 1)
		}
		if _, _, changed := r.Rewrite(&from); changed {
			out = append(out, from)
		}
	}
	return out
}

// EquivalenceKey returns a string that is equal for routes with the same
// behavior, regardless of where they are defined.
func (r *URLRewriteRoute) EquivalenceKey() string {
	var b strings.Builder
	fmt.Fprintln(&b, r.Gateways, r.hosts, r.rewrittenHost, r.rewrite.prefixReplacement, r.rewrite.fullPathReplacement,
		r.rewrite.pattern,
		r.rewrite.substitution)
	for _, m := range slices.Concat(r.matches, *r.matchRulesOfAllSiblingRoutes) {
		fmt.Fprint(&b, m.hasUnknownConditions, m.precedenceSortKey)
		for _, t := range slices.Concat([]headerOrParamMatch{
			{stringMatch: m.path}, {stringMatch: m.method}, {stringMatch: m.host},
		}, m.headers, m.queryParams) {
			fmt.Fprintln(&b, t.name, t.negated, t.exact, t.prefix, t.regex, t.ignoreCase)
		}
	}
	return b.String()
}

// matchesHost reports whether name matches pattern, a host of a route. The
// pattern can be a host name, "*", "*.example.com" or the short name of a
// Service.
func matchesHost(pattern, name string) bool {
	if end, ok := strings.CutPrefix(pattern, "*"); ok {
		return strings.HasSuffix(name, end)
	}
	short, _, _ := strings.Cut(pattern, ".")
	return name == pattern || name == "" || strings.HasPrefix(name, pattern+".") ||
		strings.HasSuffix(pattern, ".cluster.local") && name == short
}

// URLRewriteRoutesForService returns the routes that rewrite requests to the
// given Service.
func (s *Set) URLRewriteRoutesForService(service istio.Object) []*URLRewriteRoute {
	return s.parsedMeshResources.rewriteRoutesByService[service]
}

// HasRewriteOnUndefinedGateway reports whether any route with a host or path
// rewrite is attached to a gateway that the manifests do not define as a
// Gateway API resource. An example is a VirtualService that is bound to a
// classic Istio Gateway.
func (s *Set) HasRewriteOnUndefinedGateway() bool {
	for _, all := range s.parsedMeshResources.rewriteRoutesByService {
		for _, r := range all {
			for _, g := range r.Gateways {
				if namespace, name, _ := strings.Cut(g, "/"); s.GatewayByName(namespace, name) == nil {
					return true
				}
			}
		}
	}
	return false
}
