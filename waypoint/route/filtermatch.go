package route

import (
	"errors"

	"github.com/gowaypoint/gowaypoint/waypoint/message"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// Names is a compiled ListStringMatcher, by which a filter chooses headers. The zero value matches none.
type NameMatcher struct{ patterns []stringMatcher }

// CompileNames compiles the patterns of a filter's configuration. An error names the one that is at fault.
func CompileNameMatcher(m *matcherv3.ListStringMatcher) (n NameMatcher, err error) {
	n.patterns, err = compileList("patterns", m.GetPatterns(), compileStringMatcher)
	return n, err
}

// Match tells whether one of the patterns has the name.
func (n *NameMatcher) Match(name string) bool {
	for i := range n.patterns {
		if n.patterns[i].match(name) {
			return true
		}
	}
	return false
}

// Empty tells whether there are no patterns.
func (n *NameMatcher) IsEmpty() bool { return len(n.patterns) == 0 }

// CompileMatch compiles the RouteMatch of a filter's rule: path, headers and query parameters. As in Envoy, it has no other conditions;
// notes name those that are set.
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
			notes = append(notes, f.name+": is ignored in this position, as in Envoy")
		}
	}
	if m.GetPathMatchPolicy() != nil {
		return nil, nil, errors.New("path_match_policy: is not supported")
	}
	only := &routev3.RouteMatch{
		PathSpecifier: m.GetPathSpecifier(), CaseSensitive: m.GetCaseSensitive(), Headers: m.GetHeaders(),
		QueryParameters: m.GetQueryParameters(),
	}
	out, c := &Match{}, newCompiler(Options{})
	err = c.compileMatch(out, only, "")
	return out, notes, errors.Join(c.routeErr, err)
}

// Matches tells whether the request is one that the rule is for.
func (m *Match) Matches(h *message.Head) bool {
	return m.matches(&Request{Head: h}, trimQuery(h.Path))
}
