package mesh

import (
	"cmp"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/xdsmatch"
)

// PrefixRewriteOf returns the prefix rewrite that a waypoint applies to q, according to the
// first rule of routes that matches it. path is the normalized path of q.
func PrefixRewriteOf(routes []*Route, q query.Query, path string) authz.PrefixRewrite {
	q.Path = path
	for _, route := range routes {
		for _, rule := range route.Rules {
			if (rule.Port == 0 || rule.Port == q.Port) && rule.Matches(&q) {
				return rule.PrefixRewrite(path)
			}
		}
	}
	return authz.PrefixRewrite{}
}

// PrefixRewrite returns the change that r makes to path, which it matches, as policies need it.
func (r *Rule) PrefixRewrite(path string) authz.PrefixRewrite {
	w := &r.Rewrite
	if w.compiled != nil {
		return r.regexRewrite.Rewrite(path)
	}
	if w.Path != "" || w.Prefix == "" {
		return authz.PrefixRewrite{}
	}
	path, _, _ = strings.Cut(path, "?")
	rest := r.afterPrefix(path)
	return xdsmatch.NewPrefixRewrite(strings.TrimSuffix(path, rest), w.Prefix, rest)
}

// afterPrefix returns the end of path that r keeps when it replaces what it has matched.
func (r *Rule) afterPrefix(path string) string {
	if r.Path.Exact != "" || r.Path.Regex != "" {
		return ""
	}
	rest := path[min(len(cmp.Or(r.Path.Prefix, "/")), len(path)):]
	if r.Rewrite.Prefix == "/" && r.Path.segments {
		return strings.TrimPrefix(rest, "/")
	}
	return rest
}
