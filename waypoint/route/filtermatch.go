package route

import (
	"errors"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// A NameMatcher is a compiled ListStringMatcher, which filters use to select
// headers by name. The zero value matches nothing.
type NameMatcher struct{ patterns []stringMatcher }

// CompileNameMatcher compiles the patterns in m. An error identifies the
// invalid pattern.
func CompileNameMatcher(m *matcherv3.ListStringMatcher) (n NameMatcher, err error) {
	n.patterns, err = compileEachListElement("patterns", m.GetPatterns(), compileStringMatcher)
	return n, err
}

// Match reports whether any pattern matches name.
func (n *NameMatcher) Match(name string) bool {
	for i := range n.patterns {
		if n.patterns[i].match(name) {
			return true
		}
	}
	return false
}

// IsEmpty reports whether the matcher has no patterns.
func (n *NameMatcher) IsEmpty() bool { return len(n.patterns) == 0 }

// CompileFilterMatch compiles a RouteMatch that an HTTP filter uses to select
// requests. As in Envoy, only the path, header and query parameter conditions
// apply. It returns a warning for any other condition that is set.
func CompileFilterMatch(m *routev3.RouteMatch) (out *Match, notes []string, err error) {
	if err := m.Validate(); err != nil {
		return nil, nil, err
	}
	for _, f := range []struct {
		name string
		set  bool
	}{
		{"runtime_fraction", m.GetRuntimeFraction() != nil}, {"grpc", m.GetGrpc() != nil},
		{"tls_context", m.GetTlsContext() != nil},
		{"cookies", len(m.GetCookies()) > 0}, {"dynamic_metadata", len(m.GetDynamicMetadata()) > 0},
		{"filter_state", len(m.GetFilterState()) > 0},
	} {
		if f.set {
			notes = append(notes, f.name+": is ignored in this position, "+configwarning.AsInEnvoy)
		}
	}
	if m.GetPathMatchPolicy() != nil {
		return nil, nil, errors.New("path_match_policy: is not supported")
	}
	only := &routev3.RouteMatch{
		PathSpecifier:   m.GetPathSpecifier(),
		CaseSensitive:   m.GetCaseSensitive(),
		Headers:         m.GetHeaders(),
		QueryParameters: m.GetQueryParameters(),
	}
	out, c := &Match{}, newCompiler(Options{})
	err = c.compileMatch(out, only, "")
	return out, notes, errors.Join(c.routeErr, err)
}

// Matches reports whether a request with the headers h satisfies m. Use it for
// a Match that [CompileFilterMatch] has returned.
func (m *Match) Matches(h *message.Head) bool {
	return m.matches(&Request{Head: h}, trimQuery(h.Path))
}
