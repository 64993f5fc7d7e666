// Package xdsmatch compiles Envoy's string matchers. Policies, routes,
// certificate checks and access log filters share it, so that a matcher means
// the same in all of them. Each caller adds its own validation. The package also
// describes a route's path rewrite, for the proxy and for the policy tools.
//
// The API of this package may change in any release.
package xdsmatch

import (
	"errors"

	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/authz"
)

// ErrUnsupported is returned for a matcher that is empty or an extension.
var ErrUnsupported = errors.New("must use exact, prefix, suffix, contains or safe_regex")

// String compiles m. As in Envoy, ignore_case has no effect on a regular
// expression. Any error other than [ErrUnsupported] concerns safe_regex.
func String(m *matcherv3.StringMatcher) (authz.Pattern, error) {
	var p authz.Pattern
	switch match := m.GetMatchPattern().(type) {
	case *matcherv3.StringMatcher_Exact:
		p = authz.Exact(match.Exact)
	case *matcherv3.StringMatcher_Prefix:
		p = authz.Prefix(match.Prefix)
	case *matcherv3.StringMatcher_Suffix:
		p = authz.Suffix(match.Suffix)
	case *matcherv3.StringMatcher_Contains:
		p = authz.Contains(match.Contains)
	case *matcherv3.StringMatcher_SafeRegex:
		return authz.Regex(match.SafeRegex.GetRegex())
	default:
		return p, ErrUnsupported
	}
	if m.GetIgnoreCase() {
		p = p.IgnoreCase()
	}
	return p, nil
}
