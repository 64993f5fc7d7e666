package mesh

import (
	"cmp"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// PrefixRewriteOf returns the prefix rewrite that a waypoint applies to q, according to the
// first rule of routes that matches it. path is the normalized path of q.
func PrefixRewriteOf(routes []*Route, q query.Query, path string) authz.PrefixRewrite {
	q.Path = path
	for _, route := range routes {
		for _, rule := range route.Rules {
			if (rule.Port == 0 || rule.Port == q.Port) && rule.Matches(&q) {
				return rule.prefixRewrite(path)
			}
		}
	}
	return authz.PrefixRewrite{}
}

// prefixRewrite returns the change that r makes to the start of path, which it matches.
func (r *Rule) prefixRewrite(path string) authz.PrefixRewrite {
	w := &r.Rewrite
	// For an HTTPRoute, istiod replaces a prefix by "/" with a regular expression.
	isRegex := w.Regex != "" || (w.Prefix == "/" && r.Path.segments)
	replacesAll := w.Path != "" || r.Path.Exact != "" || r.Path.Regex != ""
	if w.Prefix == "" || isRegex || replacesAll {
		return authz.PrefixRewrite{}
	}
	matched := min(len(cmp.Or(r.Path.Prefix, "/")), len(path))
	replacement := strings.TrimLeft(w.Prefix, " ")
	if !strings.HasPrefix(replacement+path[matched:], "/") {
		replacement = "/" + replacement
	}
	return authz.PrefixRewrite{Prefix: path[:matched], Replacement: replacement}
}
