package mesh

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A PathRewrite describes what a rule does to the paths that it matches. It is equal
// for rules that do the same, such as /api/a to /a and /api/b to /b. At most one field
// is set, and the zero value changes nothing.
type PathRewrite struct {
	// Prefix replaces the start of the path.
	Prefix solver.PrefixRewrite
	// Constant replaces the whole path.
	Constant string
	// Opaque names a change that the solver does not model.
	Opaque string
}

// plainPath matches paths that every normalization keeps, even with a suffix.
var plainPath = lazyregexp.New(`^(/\.?[\w~:@-][\w.~:@-]*)*/?$`)

// PathRewrite returns the change that r makes to a path. A nil rule makes none.
func (r *Rule) PathRewrite() PathRewrite {
	if r == nil {
		return PathRewrite{}
	}
	w, match := &r.Rewrite, &r.Path
	if w.Path == "" && w.Regex != "" {
		return PathRewrite{Opaque: fmt.Sprintf("regex %q %q", w.Regex, w.Substitution)}
	}
	to := cmp.Or(w.Path, w.Prefix)
	if to == "" {
		return PathRewrite{}
	}
	from := cmp.Or(match.Exact, match.Prefix, "/")
	replacesAll := w.Path != "" || match.Exact != "" || match.Regex != ""
	knowsStart := !match.ignoreCase && plainPath().MatchString(from)
	// Replacing /v1 with / turns /v1../a into /../a, which the next proxy normalizes.
	startsSegment := strings.HasSuffix(to, "/") && !strings.HasSuffix(from, "/")
	switch {
	case !plainPath().MatchString(to):
	case knowsStart && match.Exact != "":
		return replacePrefix(from, to)
	case replacesAll:
		return PathRewrite{Constant: to}
	case knowsStart && match.segments && to == "/":
		return replacePrefix(from, "")
	case knowsStart && !startsSegment:
		return replacePrefix(from, to)
	}
	return PathRewrite{Opaque: fmt.Sprintf("prefix %q %q %t %t", from, to, replacesAll, match.segments)}
}

// replacePrefix returns the rewrite from one prefix to another, without the end that
// they share.
func replacePrefix(from, to string) PathRewrite {
	for from != "" && to != "" && from[len(from)-1] == to[len(to)-1] {
		from = from[:len(from)-1]
		to = to[:len(to)-1]
	}
	return PathRewrite{Prefix: solver.PrefixRewrite{Old: from, New: to}}
}

// ApplyToView returns v as a proxy sees it after p.
func (p PathRewrite) ApplyToView(v solver.View) solver.View {
	switch {
	case p == PathRewrite{}:
		return v
	case p.Opaque != "":
		v.Rewrite(solver.Path, p.Opaque)
	case p.Constant != "":
		v.Fix(solver.Path, p.Constant)
	default:
		v.RewritePrefix(p.Prefix)
	}
	v.Rewrite(solver.Header(":path"), fmt.Sprintf("%q", p))
	return v
}

// Inverse returns the rewrite that undoes p. It is opaque unless p replaces a prefix.
func (p PathRewrite) Inverse() PathRewrite {
	if p.Constant != "" || p.Opaque != "" {
		return PathRewrite{Opaque: "inverse " + p.Constant + p.Opaque}
	}
	return PathRewrite{Prefix: solver.PrefixRewrite{Old: p.Prefix.New, New: p.Prefix.Old}}
}
