package solver

import (
	"fmt"
	"maps"
	"slices"
)

// A View describes how a proxy sees the client's request. In the zero View, it sees
// the request unchanged, and has verified its token.
type View struct {
	// TCP is true if the proxy sees only the connection of an HTTP request.
	TCP bool
	// AtPod is true if the destination address is the pod's, and not the one that was dialed.
	AtPod bool
	// Fixed holds the values that the client cannot choose. An empty identity or
	// header is absent, and an empty address or port is unknown.
	Fixed map[Attribute]string
	// Rewritten names the changes that an attribute has undergone on its way. The
	// solver assumes only that changes with equal names have equal results. An
	// example has the result, which the caller must trace back.
	Rewritten map[Attribute]string
	// PathPrefixes lists the prefixes of the path that were replaced since it was last
	// fixed or rewritten. The solver models them, so an example has the original path.
	PathPrefixes []PrefixRewrite
	// TokenRemoved lists the conditions under which the proxy sees no claims.
	TokenRemoved []Formula
}

// Key returns a string that is equal for equal views.
func (v View) Key() string { return fmt.Sprintf("%#v", v) }

// Fix gives a the given value. It does not affect copies of v.
func (v *View) Fix(a Attribute, value string) {
	v.Fixed = writableCopy(v.Fixed)
	v.Fixed[a] = value
	if a == Path {
		v.PathPrefixes = nil
	}
}

// RewritePrefix records a further change of the path. A path that lacks the old prefix
// then passes no test. It does not affect copies of v.
func (v *View) RewritePrefix(r PrefixRewrite) {
	v.PathPrefixes = append(slices.Clip(v.PathPrefixes), r)
}

// Rewrite records a further change of a. It does not affect copies of v.
func (v *View) Rewrite(a Attribute, change string) {
	value, isFixed := v.Fixed[a]
	v.Rewritten = writableCopy(v.Rewritten)
	v.Rewritten[a] += fmt.Sprintf("%t%q%q", isFixed, value, change)
	if a == Path && v.PathPrefixes != nil {
		v.Rewritten[a] += fmt.Sprintf("%q", v.PathPrefixes)
		v.PathPrefixes = nil
	}
	v.Fixed = maps.Clone(v.Fixed)
	delete(v.Fixed, a)
}
