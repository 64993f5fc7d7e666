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

// Route is a rule of a VirtualService or HTTPRoute that changes the path or the host of requests: the proxy after it decides about what it has made of them.
// What else routes do has nothing to do with policy, and what is wrong with them is nobody's business here.
type Route struct {
	Name string // such as "VirtualService shop/cart"
	Place
	// Gateways that it is for, as it names them; empty: it is for what is sent inside of the mesh.
	Gateways []string
	// To are the Services that it leads to.
	Destinations []istio.Object

	hosts   []string
	matches []routeMatch // one has to hold
	rewrite pathRewrite
	newHost string // "" leaves it as it is
	// beside are the conditions of all rules among which the proxy chooses, whether they change anything or not.
	competingMatches *[]routeMatch
}

// routeMatch is what can be told of a request.
type routeMatch struct {
	path, method, host stringMatch
	headers, params    []namedMatch
	// open says that it has other conditions, such as the client's labels. It may hold, so it hides no other rule.
	hasUnknownConditions bool
	// rank says which of several that hold is taken: the least.
	rank [6]int
}

// namedText is a condition on a header, or on a parameter of the query.
type namedMatch struct {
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
	if len(m.params) == 0 {
		return true
	}
	params, _ := url.ParseQuery(rest) //nolint:errcheck // those that can be read count
	return !slices.ContainsFunc(m.params, func(p namedMatch) bool {
		return !params.Has(p.name) || !p.matches(params.Get(p.name))
	})
}

// text is a condition on a string; the zero value holds for any.
type stringMatch struct {
	exact, prefix string
	regex         *regexp.Regexp // of the whole text
	ignoreCase    bool           // letter case does not matter
	segmentPrefix bool           // a prefix ends where a path element ends
}

func (t *stringMatch) matches(s string) bool {
	same := func(a, b string) bool { return a == b || t.ignoreCase && strings.EqualFold(a, b) }
	switch {
	case t.exact != "":
		return same(s, t.exact)
	case t.prefix != "":
		prefix := t.prefix
		if t.segmentPrefix {
			prefix = strings.TrimSuffix(prefix, "/")
		}
		return len(s) >= len(prefix) && same(s[:len(prefix)], prefix) &&
			(!t.segmentPrefix || len(s) == len(prefix) || s[len(prefix)] == '/')
	case t.regex != nil:
		return t.regex.MatchString(s)
	}
	return true
}

// pathRewrite is at most one of these.
type pathRewrite struct {
	prefix, fullPath string // in place of the part that has matched, or of the whole path
	pattern          *regexp.Regexp
	substitution     string
	segmentPrefix    bool // prefix stands for whole path elements
}

// of a path that has matched. The query stays.
func (p *pathRewrite) apply(path string, by *stringMatch) string {
	path, params, hasQuery := strings.Cut(path, "?")
	matched := cmp.Or(by.prefix, "/")
	switch {
	case p.fullPath != "":
		path = p.fullPath
	case p.prefix != "" && (by.exact != "" || by.regex != nil):
		path = p.prefix
	case p.prefix != "" && p.segmentPrefix:
		path = cmp.Or(strings.TrimSuffix(p.prefix, "/")+path[len(strings.TrimSuffix(matched, "/")):], "/")
	case p.prefix != "": // Envoy's prefix_rewrite, which makes //a of /v1/a where / stands for /v1
		path = p.prefix + path[min(len(matched), len(path)):]
	case p.pattern != nil:
		path = p.pattern.ReplaceAllString(path, p.substitution)
	}
	if hasQuery {
		path += "?" + params
	}
	return path
}

// Rewrite gives the host and the path that a route makes of a request's. It is false for a request that the route is not for, for one that another rule takes
// first, and for one that it leaves as it is.
func (r *Route) Rewrite(q *query.Query) (host, path string, changed bool) {
	name, _, _ := strings.Cut(strings.ToLower(q.Host), ":")
	if len(r.hosts) > 0 && !slices.ContainsFunc(r.hosts, func(h string) bool { return matchesHost(h, name) }) {
		return q.Host, q.Path, false
	}
	var by *routeMatch
	for i := range r.matches {
		if m := &r.matches[i]; m.matchesRequest(q) && (by == nil || m.precedes(by)) {
			by = m
		}
	}
	if by == nil || slices.ContainsFunc(*r.competingMatches, func(m routeMatch) bool {
		return !m.hasUnknownConditions && m.precedes(by) && m.matchesRequest(q)
	}) {
		return q.Host, q.Path, false
	}
	host, path = cmp.Or(r.newHost, q.Host), r.rewrite.apply(cmp.Or(q.Path, "/"), &by.path)
	return host, path, host != q.Host || path != cmp.Or(q.Path, "/")
}

func (m *routeMatch) precedes(other *routeMatch) bool {
	return slices.Compare(m.rank[:], other.rank[:]) < 0
}

// Toward are requests of which the route may make one like q: what a client would send to get there. They are guesses, to be tried.
func (r *Route) InverseRequests(q query.Query) []query.Query {
	var out []query.Query
	for i := range r.matches {
		m, from := &r.matches[i], q
		switch rest, rewritten := strings.CutPrefix(q.Path, r.rewrite.prefix); {
		case m.path.exact != "":
			from.Path = m.path.exact
		case r.rewrite.prefix != "" && rewritten && r.rewrite.segmentPrefix:
			from.Path = strings.TrimSuffix(m.path.prefix, "/") + "/" + strings.TrimPrefix(rest, "/")
		case r.rewrite.prefix != "" && rewritten:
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

// Digest is the same for routes that do the same, wherever they are written.
func (r *Route) Digest() string {
	var b strings.Builder
	fmt.Fprintln(&b, r.Gateways, r.hosts, r.newHost, r.rewrite.prefix, r.rewrite.fullPath, r.rewrite.pattern,
		r.rewrite.substitution)
	for _, m := range slices.Concat(r.matches, *r.competingMatches) {
		fmt.Fprint(&b, m.hasUnknownConditions, m.rank)
		for _, t := range slices.Concat([]namedMatch{
			{stringMatch: m.path}, {stringMatch: m.method}, {stringMatch: m.host},
		}, m.headers, m.params) {
			fmt.Fprintln(&b, t.name, t.negated, t.exact, t.prefix, t.regex, t.ignoreCase)
		}
	}
	return b.String()
}

// isHost compares with a host of a route: a name, "*", "*.example.com", or the short name of a Service.
func matchesHost(pattern, name string) bool {
	if end, ok := strings.CutPrefix(pattern, "*"); ok {
		return strings.HasSuffix(name, end)
	}
	short, _, _ := strings.Cut(pattern, ".")
	return name == pattern || name == "" || strings.HasPrefix(name, pattern+".") ||
		strings.HasSuffix(pattern, ".cluster.local") && name == short
}

// Routes are those that lead to a Service, and change what they send there.
func (s *Set) Routes(to istio.Object) []*Route { return s.mesh.routes[to] }

// HasGatewayRoutes tells whether some route changes requests at a gateway that is no Gateway of the input.
func (s *Set) HasGatewayRoutes() bool {
	for _, all := range s.mesh.routes {
		for _, r := range all {
			for _, g := range r.Gateways {
				if namespace, name, _ := strings.Cut(g, "/"); s.Gateway(namespace, name) == nil {
					return true
				}
			}
		}
	}
	return false
}
