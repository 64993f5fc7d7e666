package route

import (
	"math/rand/v2"
	"net/http"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	"google.golang.org/protobuf/types/known/structpb"
)

// A PathKind specifies how a route matches the request path.
type PathKind uint8

// The kinds of RouteMatch.path_specifier.
const (
	// PathAny matches every request, even one without a path. Only routes that
	// fail closed use it.
	PathAny PathKind = iota
	PathPrefix
	PathExact
	PathRegex
	// PathSeparatedPrefix matches a prefix that is followed by "/" or by the
	// end of the path.
	PathSeparatedPrefix
	// PathConnect is connect_matcher, which matches CONNECT requests.
	PathConnect
)

// A Match is a compiled RouteMatch. A request must satisfy all of its
// conditions.
type Match struct {
	Kind PathKind
	// Path is the string to match, or the regular expression's source if Kind
	// is PathRegex.
	Path string
	// IgnoreCase is the inverse of case_sensitive. It does not affect a regular
	// expression, which has its own flags.
	IgnoreCase bool
	Headers    []HeaderMatch
	Query      []QueryMatch
	Cookies    []CookieMatch
	Metadata   []*MetadataMatch
	// GRPC restricts the match to gRPC requests.
	GRPC bool
	// Fraction, if non-nil, restricts the match to a fraction of the requests.
	// It is the default value of runtime_fraction.
	Fraction *Fraction
	// CertPresented and CertValidated are the client certificate conditions of
	// tls_context. Nil matches any request.
	CertPresented, CertValidated *bool

	regex stringMatcher
}

// A Fraction is a compiled FractionalPercent.
type Fraction struct{ Numerator, Denominator uint32 }

// Includes reports whether a request is in the sampled fraction f of all
// requests, given a random number that was drawn for the request.
func (f Fraction) Includes(random uint64) bool {
	return random%uint64(f.Denominator) < uint64(f.Numerator)
}

// matches reports whether r satisfies all conditions of m. path is the
// request's path without its query; see [trimQuery].
func (m *Match) matches(r *Request, path string) bool {
	h := r.Head
	if !m.matchesPath(h, path) {
		return false
	}
	if m.Fraction != nil && !m.Fraction.Includes(r.randomValue()) {
		return false
	}
	if m.GRPC && !isGRPC(h) {
		return false
	}
	for i := range m.Headers {
		if !m.Headers[i].Match(h) {
			return false
		}
	}
	for i := range m.Query {
		if !m.Query[i].match(h, message.KeepEncoded) {
			return false
		}
	}
	for i := range m.Cookies {
		if !m.Cookies[i].match(h) {
			return false
		}
	}
	if (m.CertPresented != nil && *m.CertPresented != r.HasClientCert) ||
		(m.CertValidated != nil && *m.CertValidated != r.HasClientCert) {
		return false
	}
	for i := range m.Metadata {
		if !m.Metadata[i].Match(r.Metadata) {
			return false
		}
	}
	return true
}

func (m *Match) matchesPath(h *message.Head, path string) bool {
	switch m.Kind {
	case PathAny:
		return true
	case PathConnect:
		return h.Method == http.MethodConnect
	}
	// As in Envoy, the other matchers never match a CONNECT request.
	if h.Path == "" {
		return false
	}
	switch m.Kind {
	case PathPrefix:
		return m.hasPrefix(path)
	case PathExact:
		return len(path) == len(m.Path) && m.hasPrefix(path)
	case PathSeparatedPrefix:
		return m.hasPrefix(path) && (len(path) == len(m.Path) || path[len(m.Path)] == '/')
	default:
		return m.regex.match(path)
	}
}

func (m *Match) hasPrefix(path string) bool {
	if m.IgnoreCase {
		return len(path) >= len(m.Path) && equalFold(path[:len(m.Path)], m.Path)
	}
	return strings.HasPrefix(path, m.Path)
}

// matchedPrefixLen returns how many bytes at the start of path prefix_rewrite
// should replace. That is the length of the route's path or prefix. For a
// regular expression route, it is the length of path without the query.
//
// The second result is false if path does not start with the route's prefix,
// and must therefore not be rewritten. This can happen in two ways:
//
//   - A filter changed the path without selecting a new route.
//   - The route matched only because of
//     ignore_path_parameters_in_path_matching. For example, /a;v=1/b matches
//     the prefix /a/b, but Envoy does not rewrite it.
func (m *Match) matchedPrefixLen(path string) (int, bool) {
	switch m.Kind {
	case PathPrefix, PathExact, PathSeparatedPrefix:
		return len(m.Path), m.hasPrefix(path)
	default:
		return len(trimQuery(path)), true
	}
}

// trimQuery returns path without its query and fragment.
func trimQuery(path string) string {
	if i := strings.IndexAny(path, "?#"); i >= 0 {
		return path[:i]
	}
	return path
}

// isGRPC reports whether the content type of h is application/grpc, with or
// without a "+" suffix.
func isGRPC(h *message.Head) bool {
	rest, ok := strings.CutPrefix(h.Fields.Value(header.ContentType), "application/grpc")
	return ok && (rest == "" || rest[0] == '+')
}

// A Request holds the request attributes that routes match on.
type Request struct {
	Head *message.Head
	// Metadata looks up the request's dynamic metadata, such as JWT claims. It
	// may be nil.
	Metadata func(namespace string, path ...string) *structpb.Value
	// HasClientCert is true if the request's connection uses TLS and the client
	// presented a verified certificate. It is always false inside a tunnel, as
	// in Envoy, because the tunnel is then the connection.
	HasClientCert bool
	// Random is the number that runtime_fraction is evaluated against. As in
	// Envoy, all routes use the same number for a request. If it is 0, it is
	// generated on first use.
	Random uint64
}

// Match returns the first route that matches r in the virtual host for its
// authority. It returns nil if there is none, which results in a 404. It
// allocates only to join header values and to strip path parameters.
func (c *Config) Match(r *Request) *Route {
	v := c.virtualHosts.find(r.Head)
	if v == nil {
		return nil
	}
	if v.tlsRedirect != nil && v.shouldRedirectToTLS(r.Head) {
		return v.tlsRedirect
	}
	path := trimQuery(r.Head.Path)
	if c.IgnorePathParameters {
		path = pathnorm.StripParameters(path)
	}
	if v.routeIndex != nil {
		return v.routeIndex.find(r, path)
	}
	for _, candidate := range v.Routes {
		if candidate.Match.matches(r, path) {
			return candidate
		}
	}
	return nil
}

// shouldRedirectToTLS reports whether require_tls redirects the request h,
// based on its x-forwarded-proto header.
func (v *VirtualHost) shouldRedirectToTLS(h *message.Head) bool {
	if proto, _ := h.Get("x-forwarded-proto"); proto == "https" {
		return false
	}
	if v.requireTLSExternalOnly {
		internal, _ := h.Get("x-envoy-internal")
		return internal != "true"
	}
	return true
}

// randomValue returns the request's random number, generating it on first use.
func (r *Request) randomValue() uint64 {
	for r.Random == 0 {
		r.Random = rand.Uint64()
	}
	return r.Random
}

// PickCluster selects a destination cluster by weight. It never selects a
// cluster of weight zero. random must be uniformly distributed, and f.Clusters
// must not be empty.
func (f *Forward) PickCluster(random uint64) *WeightedCluster {
	if len(f.Clusters) == 1 {
		return &f.Clusters[0]
	}
	at := uint32(random % uint64(f.TotalWeight))
	for i := range f.Clusters {
		if w := f.Clusters[i].Weight; at < w {
			return &f.Clusters[i]
		}
		at -= f.Clusters[i].Weight
	}
	panic("route: TotalWeight is not the sum of the weights")
}

// FindVirtualHost returns the virtual host that [Config.Match] searches for the
// request h, or nil if no domain matches.
func (c *Config) FindVirtualHost(h *message.Head) *VirtualHost { return c.virtualHosts.find(h) }

// FindRouteByPath returns the first route of v that matches the path of the
// request h, or nil if there is none. It ignores the routes' other match
// conditions, such as those on headers and query parameters.
func (v *VirtualHost) FindRouteByPath(h *message.Head) *Route {
	path := trimQuery(h.Path)
	if v.Config.IgnorePathParameters {
		path = pathnorm.StripParameters(path)
	}
	for _, r := range v.Routes {
		if r.Match.matchesPath(h, path) {
			return r
		}
	}
	return nil
}

// DescribePath returns the path condition in readable form, such as "/cart",
// "/cart*", "/cart/*" or "regex /cart.*".
func (m *Match) DescribePath() string {
	switch m.Kind {
	case PathAny:
		return "*"
	case PathPrefix:
		return m.Path + "*"
	case PathSeparatedPrefix:
		return m.Path + "/*"
	case PathExact:
		return m.Path
	case PathConnect:
		return "CONNECT"
	}
	return "regex " + m.Path
}
