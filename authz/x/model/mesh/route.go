package mesh

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/xdsmatch"
)

// A Route is a VirtualService or an HTTPRoute.
type Route struct {
	Kind, Namespace, Name string
	// Created is metadata.creationTimestamp. It is empty in most files.
	Created string
	// Location is the route's place in the input, for messages.
	Location string
	// Hosts holds the hostnames of an HTTPRoute, or the hosts of a
	// VirtualService as written.
	Hosts []string
	// Gateways lists the gateways that the route attaches to, as namespace/name.
	// For a VirtualService, "mesh" stands for sidecars and waypoints.
	Gateways []string
	// Listeners has the details of each Gateway in the parentRefs of an HTTPRoute.
	Listeners []ListenerRef
	// Parents lists the Services and ServiceEntries that an HTTPRoute attaches
	// to.
	Parents []Parent
	Rules   []*Rule
}

// String returns the route's kind and name, such as "HTTPRoute shop/cart".
func (r *Route) String() string { return r.Kind + " " + r.Namespace + "/" + r.Name }

// A Parent is a Service or ServiceEntry in the parentRefs of an HTTPRoute.
type Parent struct {
	Kind, Namespace, Name string
	Port                  uint16 // 0 for all ports
}

// A ListenerRef selects the listeners of a Gateway that an HTTPRoute attaches to.
type ListenerRef struct {
	Gateway string // namespace/name
	Name    string // empty for any listener
	Port    uint16 // 0 for any port
}

// A Rule is one match of a route together with its action. A rule with several
// matches in the manifest becomes several Rules.
type Rule struct {
	Route *Route
	Match
	// Backends lists the destinations with a weight above zero. It is empty if
	// the proxy responds by itself, as for a redirect.
	Backends []Backend
	// Standby lists the destinations with a weight of zero.
	Standby []Backend
	// Mirrors lists the destinations that receive a copy of the request.
	Mirrors []Backend
	Rewrite Rewrite

	regexRewrite *xdsmatch.RegexRewrite // nil without a valid Rewrite.Regex
}

// A Backend is a destination of a [Rule].
type Backend struct {
	Host   string // fully qualified
	Port   uint16 // 0 if the route does not specify one
	Subset string
}

// A Match holds the conditions of a [Rule]. The zero value matches every
// request.
type Match struct {
	Path, Method, Host StringMatch
	Headers, Params    []NamedMatch
	// Port and Gateways restrict the proxies that receive the rule.
	Port     uint16
	Gateways []string
}

// A NamedMatch is a condition on a header or query parameter.
type NamedMatch struct {
	Name string
	StringMatch
	Negated bool
}

// treatsMissingAsEmpty reports whether h is a negated condition on a header's value.
func (h *NamedMatch) treatsMissingAsEmpty() bool { return h.Negated && !h.isZero() && h.Regex != "*" }

// A StringMatch is a condition on a string, in Istio's notation. The zero value
// matches any string.
type StringMatch struct {
	Exact, Prefix, Regex string

	compiled   *authz.Pattern
	ignoreCase bool
	segments   bool // Prefix must end at a path segment
}

func (m *StringMatch) isZero() bool { return m.Exact+m.Prefix+m.Regex == "" }

func (m *StringMatch) matches(s string) bool {
	same := func(a, b string) bool { return a == b || (m.ignoreCase && strings.EqualFold(a, b)) }
	switch {
	case m.Exact != "":
		return same(s, m.Exact)
	case m.Prefix != "":
		n := len(m.Prefix)
		return len(s) >= n && same(s[:n], m.Prefix) && (!m.segments || len(s) == n || s[n] == '/')
	case m.compiled != nil:
		return m.compiled.Match(s)
	}
	return true
}

// Matches reports whether q meets the conditions on the request. It does not
// check Port and Gateways.
func (m *Match) Matches(q *query.Query) bool {
	path, params, _ := strings.Cut(cmp.Or(q.Path, "/"), "?")
	if !m.Path.matches(path) || !m.Method.matches(cmp.Or(q.Method, "GET")) || !m.Host.matches(q.Host) {
		return false
	}
	for _, h := range m.Headers {
		value, found := q.Header(h.Name)
		found = found || h.treatsMissingAsEmpty()
		if h.Negated == (found && h.matches(value)) {
			return false
		}
	}
	for _, p := range m.Params {
		if value, found := param(params, p.Name); !found || !p.matches(value) {
			return false
		}
	}
	return true
}

// param returns the first value of a query parameter. As in Envoy's routes, it
// is not decoded.
func param(params, name string) (string, bool) {
	for pair := range strings.SplitSeq(params, "&") {
		if key, value, _ := strings.Cut(pair, "="); key == name {
			return value, true
		}
	}
	return "", false
}

// Compare orders the matches of HTTPRoutes as istiod does: an exact path, the
// longest prefix, the longest regular expression, and then a method, the most
// headers and the most query parameters. It returns a negative number if m
// takes precedence over other.
func (m *Match) Compare(other *Match) int {
	rank := func(m *Match) []int {
		p := &m.Path
		return []int{
			len(p.Exact), len(p.Prefix), len(p.Regex), min(len(m.Method.Exact), 1), len(m.Headers), len(m.Params),
		}
	}
	return slices.Compare(rank(other), rank(m))
}

// A Rewrite holds the changes that a [Rule] makes to a request.
type Rewrite struct {
	Host string
	// Prefix replaces the part of the path that the rule matched, and Path
	// replaces all of it.
	Prefix, Path string
	// Regex and Substitution are a VirtualService's uriRegexRewrite.
	Regex, Substitution string
	// Set, Add and Remove change request headers.
	Set, Add []query.Header
	Remove   []string

	compiled *regexp.Regexp
}

// ChangesRequest reports whether the rule rewrites anything.
func (r *Rule) ChangesRequest() bool {
	w := &r.Rewrite
	return w.Host+w.Prefix+w.Path+w.Regex != "" || len(w.Set)+len(w.Add)+len(w.Remove) > 0
}

// Apply returns q, which r matches, as the rule's backends receive it. A nil
// rule changes nothing.
func (r *Rule) Apply(q query.Query) query.Query {
	if r == nil || !r.ChangesRequest() {
		return q
	}
	w := &r.Rewrite
	path, params, hasParams := strings.Cut(cmp.Or(q.Path, "/"), "?")
	q.Host = cmp.Or(w.Host, q.Host)
	q.Path = strings.TrimLeft(r.rewritePath(path), " ")
	if hasParams {
		q.Path += "?" + params
	}
	for _, name := range w.Remove {
		q.DelHeader(name)
	}
	for _, h := range w.Set {
		q.SetHeader(h.Name, h.Value)
	}
	q.Headers = append(slices.Clip(q.Headers), w.Add...)
	return q
}

func (r *Rule) rewritePath(path string) string {
	w := &r.Rewrite
	switch {
	case w.Path != "":
		return w.Path
	case w.compiled != nil:
		// Envoy keeps the path if the result is empty.
		return cmp.Or(w.compiled.ReplaceAllString(path, w.Substitution), path)
	case w.Prefix == "":
		return path
	}
	// As in Envoy, a VirtualService that replaces /v1 with / turns /v1/a into
	// //a.
	return w.Prefix + r.afterPrefix(path)
}

// Key returns a string that is equal for rules with the same behavior.
func (r *Rule) Key() string {
	var b strings.Builder
	all := []NamedMatch{{StringMatch: r.Path}, {StringMatch: r.Method}, {StringMatch: r.Host}}
	for _, m := range slices.Concat(all, r.Headers, []NamedMatch{{}}, r.Params) {
		m.compiled = nil
		fmt.Fprint(&b, m)
	}
	w := r.Rewrite
	w.compiled = nil
	fmt.Fprint(&b, w, r.Port, r.Route.Hosts)
	return b.String()
}
