package route

import (
	"math/rand/v2"
	"net/http"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	"google.golang.org/protobuf/types/known/structpb"
)

// PathKind is how a route matches paths.
type PathKind uint8

// The kinds of RouteMatch.path_specifier.
const (
	// PathAny matches every request, one without a path included. No route has it but one that stands for a virtual host
	// that is refused.
	PathAny PathKind = iota
	PathPrefix
	PathExact
	PathRegex
	// PathSeparatedPrefix ends at the path's end or at a "/".
	PathSeparatedPrefix
	// PathConnect is connect_matcher: the method CONNECT.
	PathConnect
)

// Match is a compiled RouteMatch: all of it must match.
type Match struct {
	Kind PathKind
	// Path is the text of PathPrefix, PathExact, PathSeparatedPrefix, and the source of PathRegex.
	Path string
	// IgnoreCase is the opposite of case_sensitive; an expression has its own flags.
	IgnoreCase bool
	Headers    []HeaderMatch
	Query      []QueryMatch
	Cookies    []CookieMatch
	Metadata   []*MetadataMatch
	// GRPC: only gRPC requests.
	GRPC bool
	// Fraction is runtime_fraction's default value: this part of the requests. nil: all.
	Fraction *Fraction
	// Presented and Validated are tls_context's; nil: any.
	CertPresented, CertValidated *bool

	regex stringMatcher
}

// Fraction is a FractionalPercent.
type Fraction struct{ Numerator, Denominator uint32 }

// Has tells whether a request with this random number is in that part of them.
func (f Fraction) Includes(random uint64) bool {
	return random%uint64(f.Denominator) < uint64(f.Numerator)
}

// matches tells whether the route is the request's. path is the part that routes match, see beforeQuery.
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
		if !m.Query[i].match(h, message.NoDecode) {
			return false
		}
	}
	for i := range m.Cookies {
		if !m.Cookies[i].match(h) {
			return false
		}
	}
	if m.CertPresented != nil && *m.CertPresented != r.HasClientCert ||
		m.CertValidated != nil && *m.CertValidated != r.HasClientCert {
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
	if h.Path == "" { // CONNECT: as in Envoy, no other matcher is for it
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

// matched is how many bytes of a path prefix_rewrite replaces: what the route has matched. An expression has matched all before the query.
//
// false: the path does not begin with what was matched, and stays as it is. A filter has changed it and did not have it routed again, or
// parameters stand between (ignore_path_parameters_in_path_matching): Envoy does not rewrite /a;v=1/b that matched /a/b.
func (m *Match) matchedPrefixLen(path string) (int, bool) {
	switch m.Kind {
	case PathPrefix, PathExact, PathSeparatedPrefix:
		return len(m.Path), m.hasPrefix(path)
	default:
		return len(trimQuery(path)), true
	}
}

// beforeQuery is a path without its query and fragment.
func trimQuery(path string) string {
	if i := strings.IndexAny(path, "?#"); i >= 0 {
		return path[:i]
	}
	return path
}

// isGRPC tells whether the content type is application/grpc, perhaps with a suffix.
func isGRPC(h *message.Head) bool {
	rest, ok := strings.CutPrefix(h.Fields.Value(header.ContentType), "application/grpc")
	return ok && (rest == "" || rest[0] == '+')
}

// Request is what routes match on.
type Request struct {
	Head *message.Head
	// Metadata reads the request's dynamic metadata (JWT claims); nil: there is none.
	Metadata func(namespace string, path ...string) *structpb.Value
	// ClientCert: the connection that carries the request is TLS and its client has shown a certificate that was verified.
	// Inside a tunnel it never is, for Envoy neither: there the tunnel is the connection.
	HasClientCert bool
	// Random decides about runtime_fraction, for all routes of a request alike, as in Envoy. 0: it is drawn when first needed.
	Random uint64
}

// Match finds the request's route: its virtual host by authority, then the first route that matches. nil: there is none, which
// is a 404. It does not allocate, but for header matches on fields whose lines are joined, and for path parameters that are taken off.
func (c *Config) Match(r *Request) *Route {
	v := c.hosts.find(r.Head)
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
	if v.index != nil {
		return v.index.find(r, path)
	}
	for _, candidate := range v.Routes {
		if candidate.Match.matches(r, path) {
			return candidate
		}
	}
	return nil
}

// wantsTLS applies require_tls, which looks at x-forwarded-proto.
func (v *VirtualHost) shouldRedirectToTLS(h *message.Head) bool {
	if proto, _ := h.Get("x-forwarded-proto"); proto == "https" {
		return false
	}
	if v.tlsExternalOnly {
		internal, _ := h.Get("x-envoy-internal")
		return internal != "true"
	}
	return true
}

// draw returns the request's random number.
func (r *Request) randomValue() uint64 {
	for r.Random == 0 {
		r.Random = rand.Uint64()
	}
	return r.Random
}

// Choose picks a destination by weight; one of weight zero is never picked. random is evenly distributed. There must be
// Clusters.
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

// Host returns the virtual host in which [Config.Match] looks for a request's route; nil: no domain matches.
func (c *Config) FindVirtualHost(h *message.Head) *VirtualHost { return c.hosts.find(h) }

// ForPath returns the first route that is for the request's path, whatever else it wants of the request; nil: there is none.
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

// PathText says for which paths the route is: "/cart", "/cart*", "/cart/*", or an expression.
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
