package mesh

import (
	"cmp"
	"regexp/syntax"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A Table holds the rules among which a proxy chooses, in order of precedence.
type Table []*Rule

// NewTable merges the routes of one host into the table that gateway, or
// "mesh", uses for port. The port is 0 if it is unknown.
func NewTable(routes []*Route, gateway string, port uint16) Table {
	routes = slices.Clone(routes)
	slices.SortStableFunc(routes, func(a, b *Route) int {
		return cmp.Or(cmp.Compare(a.Created, b.Created), cmp.Compare(a.Namespace, b.Namespace),
			cmp.Compare(a.Name, b.Name))
	})
	var t Table
	for _, r := range routes {
		for _, rule := range r.Rules {
			if (port == 0 || rule.Port == 0 || rule.Port == port) &&
				(rule.Gateways == nil || gateway == "" || slices.Contains(rule.Gateways, gateway)) {
				t = append(t, rule)
			}
		}
	}
	// The rules of a VirtualService apply in the order in which they are written.
	if len(routes) > 0 && routes[0].Kind == "HTTPRoute" {
		slices.SortStableFunc(t, func(a, b *Rule) int { return a.Compare(&b.Match) })
	}
	return t
}

// Select returns the rule that handles q, or nil if none matches.
func (t Table) Select(q *query.Query) *Rule {
	for _, r := range t {
		if r.Matches(q) {
			return r
		}
	}
	return nil
}

// Examples returns variants of q that r matches. Where possible, one of them
// has the path of q after the rule's rewrite.
func (r *Rule) Examples(q query.Query) []query.Query {
	if !r.Method.matches(cmp.Or(q.Method, "GET")) {
		q.Method = r.Method.example()
	}
	if !r.Host.matches(q.Host) {
		q.Host = r.Host.example()
	}
	for _, h := range r.Headers {
		if value, found := q.Header(h.Name); h.Negated && found && h.matches(value) {
			q.DelHeader(h.Name)
		} else if !h.Negated && (!found || !h.matches(value)) {
			q.SetHeader(h.Name, h.example())
		}
	}
	params := ""
	for _, p := range r.Params {
		params += "&" + p.Name + "=" + p.example()
	}
	path, _, _ := strings.Cut(q.Path, "?")
	prefix := strings.TrimSuffix(r.Path.Prefix, "/")
	paths := []string{path, r.Path.example(), prefix + path}
	if rest, ok := strings.CutPrefix(path, r.Rewrite.Prefix); ok && r.Rewrite.Prefix != "" {
		paths = append(paths, cmp.Or(r.Path.Prefix, "/")+rest, prefix+"/"+strings.TrimPrefix(rest, "/"))
	}
	slices.Sort(paths)
	var out []query.Query
	for _, p := range slices.Compact(paths) {
		q.Path = p + strings.Replace(params, "&", "?", 1)
		if strings.HasPrefix(p, "/") && r.Matches(&q) {
			out = append(out, q)
		}
	}
	return out
}

// example returns a string that m probably matches.
func (m *StringMatch) example() string {
	re, err := syntax.Parse(m.Regex, syntax.Perl)
	if m.Regex == "" || err != nil {
		return cmp.Or(m.Exact, m.Prefix, "x")
	}
	return shortestMatch(re.Simplify())
}

func shortestMatch(re *syntax.Regexp) string {
	switch re.Op {
	case syntax.OpLiteral:
		return string(re.Rune)
	case syntax.OpCharClass:
		for i := 0; i < len(re.Rune); i += 2 {
			if re.Rune[i+1] >= '0' {
				return string(max(re.Rune[i], '0'))
			}
		}
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return "x"
	case syntax.OpCapture, syntax.OpPlus, syntax.OpAlternate:
		return shortestMatch(re.Sub[0])
	case syntax.OpConcat:
		var b strings.Builder
		for _, part := range re.Sub {
			b.WriteString(shortestMatch(part))
		}
		return b.String()
	}
	return ""
}
