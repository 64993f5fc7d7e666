package solver

import (
	"cmp"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// An Attribute is a part of a request that rules can test.
type Attribute string

// These attributes have no name in the request. See also [Header], [Param] and [Claim].
const (
	Identity      Attribute = "identity" // with the spiffe:// prefix
	Path          Attribute = "path"     // without the query
	Method        Attribute = headerPrefix + ":method"
	Host          Attribute = headerPrefix + ":authority"
	Port          Attribute = "port"
	SourceIP      Attribute = "source"
	DestinationIP Attribute = "destination"
	podIP         Attribute = "pod"
	remoteIP      Attribute = "remote"
	serverName    Attribute = "sni"
)

// The other attributes consist of a kind and of keys, with a NUL between them.
const (
	separator      = "\x00"
	headerPrefix   = "header" + separator
	paramPrefix    = "param" + separator
	metadataPrefix = "metadata" + separator
	claimPrefix    = metadataPrefix + "envoy.filters.http.jwt_authn" + separator + "payload" + separator
)

// Header returns the attribute for a header or pseudo-header.
func Header(name string) Attribute {
	if strings.EqualFold(name, "host") {
		return Host
	}
	return Attribute(headerPrefix + strings.ToLower(name))
}

// Param returns the attribute for a query parameter.
func Param(name string) Attribute { return Attribute(paramPrefix + name) }

// Claim returns the attribute for a claim. A request has a token if it has the
// claim iss, which may be empty.
func Claim(name string) Attribute { return Attribute(claimPrefix + name) }

type variableKey struct {
	attribute Attribute
	rewrite   string // see [View.Rewritten]
}

// A variable holds the possible values of an attribute, and its current one.
type variable struct {
	variableKey
	preferred []*value // tried first
	// A string is possible if it matches the expression valid, and not invalid.
	// Both are empty for ports, and neither applies to addresses.
	valid, invalid string
	readable       []string // parts of valid that make better examples
	// unusual replaces valid for a pattern that can match nothing else.
	unusual string
	isUsual map[string]bool

	value    *value
	required []Formula // the tests that value was chosen for
}

func (s *Solver) variable(key variableKey) *variable {
	v := s.variables[key]
	if v == nil {
		v = newVariable(key, &s.options)
		s.variables[key] = v
		if v.value.texts != nil {
			s.present = append(s.present, v)
		}
	}
	return v
}

func newVariable(key variableKey, o *Options) *variable {
	const label = `[a-z0-9]([-.a-z0-9]*[a-z0-9])?`
	absent := []*value{{}}
	v := &variable{
		variableKey: key,
		preferred:   slices.Concat(absent, valuesOf("other")),
		valid:       `.*`,
		readable:    []string{`.*[a-zA-Z0-9]`},
	}
	d := &o.Default
	switch key.attribute {
	case Identity:
		own := istioname.Scheme + o.TrustDomain + "/ns/"
		v.preferred = slices.Concat(valuesOf(cmp.Or(d.Identity(), own+"elsewhere/sa/somebody")), absent)
		v.valid = `spiffe://[^/]+/ns/[^/]+/sa/[^/]+`
		v.invalid = `spiffe://ns/.*` // istiod's patterns would take "ns" for its namespace
		own = regexp.QuoteMeta(own)
		v.readable = []string{
			own + label + "/sa/somebody",
			own + "elsewhere/sa/" + label,
			own + label + "/sa/" + label,
			`spiffe://other\.example/ns/` + label + "/sa/" + label,
		}
		v.unusual = `spiffe://[^/]+(/[^/]+)*`
		v.isUsual = map[string]bool{}
	case Path:
		v.preferred = valuesOf("/")
		v.valid = `/[^?# ]*`
		v.invalid = unnormalizedPaths(o.Paths)
		v.readable = []string{`(/[^?# /]+)+`}
	case Header(":path"):
		v.preferred = valuesOf("/")
		v.valid = `/[^# ]*`
		v.readable = nil
	case Method:
		v.preferred = valuesOf(cmp.Or(d.Method, "GET"), "GET", "POST", "PUT", "DELETE", "PATCH", "HEAD", "OPTIONS", "TRACE")
		v.valid = `[!-~]+`
		v.readable = []string{`[A-Z]+`}
	case Host:
		v.preferred = valuesOf(cmp.Or(d.Host, "elsewhere.example"))
		v.valid = `[^ ]+`
		v.readable = []string{label + `(:80|:[1-9][0-9]+)?`}
	case serverName:
		v.preferred = valuesOf("")
		v.valid = `[^A-Z]*`
		v.readable = []string{label}
	case Port:
		v.preferred = valuesOf(strconv.Itoa(int(cmp.Or(d.Port, 80))), "8080", "1")
		v.valid = ""
	case SourceIP, remoteIP, DestinationIP, podIP:
		v.preferred = valuesOf("203.0.113.7")
	case Claim("iss"):
		v.preferred = slices.Concat(absent, valuesOf("https://other.example"))
	case Claim("sub"):
		v.preferred = slices.Concat(absent, valuesOf("somebody"))
	default:
		if strings.HasPrefix(string(key.attribute), headerPrefix) {
			v.invalid = ` .*|.* ` // HTTP trims the value
		}
	}
	v.value = v.preferred[0]
	return v
}

// unnormalizedPaths returns an expression for the paths that no policy sees, because
// o turns no path into them. "/..;" is not among them; see [pathToSend].
func unnormalizedPaths(o pathnorm.Options) string {
	var all []string
	if o.Normalize {
		all = append(all,
			`.*/\.\.?(/.*)?`,
			`.*["<>\\^\x60{|}\x7f-\xff].*`,
			`.*%(?i:00|2[de]|3[0-9]|[46][1-9a-f]|[57][0-9a]|5f|7e).*`)
	}
	if o.MergeSlashes {
		all = append(all, `.*//.+|.+//`) // Envoy keeps the path "//"
	}
	if o.UnescapeSlashes {
		all = append(all, `.*%(?i:2f|5c).*`)
	}
	return strings.Join(all, "|")
}

// pathToSend returns a path that o turns into seen. Normalization removes a dot
// segment with parameters before it decodes dots, so an escaped dot preserves one.
func pathToSend(seen string, o pathnorm.Options) string {
	if !o.Normalize {
		return seen
	}
	seen = strings.ReplaceAll(seen, "/.;", "/%2e;")
	return strings.ReplaceAll(seen, "/..;", "/.%2e;")
}

// request returns the current values of the attributes that any formula tests.
func (s *Solver) request() query.Query {
	q := s.options.Default
	if !q.IsTCPConnection {
		q.Method = cmp.Or(q.Method, "GET")
		q.Path = cmp.Or(q.Path, "/")
	}
	// Rewritten values come last, and so take precedence.
	slices.SortFunc(s.repaired, func(a, b *variable) int {
		return cmp.Or(cmp.Compare(a.rewrite, b.rewrite), cmp.Compare(a.attribute, b.attribute))
	})
	var params []string
	for _, v := range slices.Concat(s.present, s.repaired) {
		if name, ok := strings.CutPrefix(string(v.attribute), paramPrefix); !ok {
			setAttribute(&q, v.attribute, v.value)
		} else if v.value.texts != nil {
			params = append(params, name+"="+v.value.texts[0])
		}
	}
	q.Path = pathToSend(q.Path, s.options.Paths)
	if params != nil {
		q.Path += "?" + strings.Join(params, "&")
	}
	if q.Claims["iss"] == nil {
		q.Claims = nil
	}
	return q
}

func setAttribute(q *query.Query, a Attribute, v *value) {
	text := strings.Join(v.texts, "")
	switch a {
	case Identity:
		q.ClientIdentity = text
	case Path, Header(":path"):
		q.Path = text
	case Method:
		q.Method = text
	case Host:
		q.Host = text
	case Header(":scheme"):
		q.Scheme = text
	case serverName:
		q.ServerName = text
	case Port:
		n, _ := strconv.ParseUint(text, 10, 16) // all candidates are ports
		q.Port = uint16(n)
	case SourceIP:
		q.SourceIP = netip.MustParseAddr(text)
	case remoteIP:
		q.RemoteIP = netip.MustParseAddr(text)
	case DestinationIP:
		q.DestinationIP = netip.MustParseAddr(text)
	case podIP:
		q.PodIP = netip.MustParseAddr(text)
	default:
		keys := strings.Split(string(a), separator)
		switch {
		case v.texts == nil:
		case strings.HasPrefix(string(a), headerPrefix):
			q.SetHeader(keys[1], text)
		case strings.HasPrefix(string(a), claimPrefix):
			path := strings.Split(strings.TrimPrefix(string(a), claimPrefix), separator)
			q.Claims = withValue(q.Claims, path, v)
		default:
			q.Metadata = writableCopy(q.Metadata)
			q.Metadata[keys[1]] = withValue(q.Metadata[keys[1]], keys[2:], v)
		}
	}
}

// withValue returns a copy of the JSON object m that has v at the nested keys.
func withValue(m map[string]any, keys []string, v *value) map[string]any {
	m = writableCopy(m)
	switch {
	case len(keys) > 1:
		inner, _ := m[keys[0]].(map[string]any)
		m[keys[0]] = withValue(inner, keys[1:], v)
	case v.isList:
		var list []any
		for _, element := range v.texts {
			list = append(list, element)
		}
		m[keys[0]] = list
	default:
		m[keys[0]] = v.texts[0]
	}
	return m
}

// writableCopy is like [maps.Clone], but never returns nil.
func writableCopy[K comparable, V any](m map[K]V) map[K]V {
	return maps.Collect(maps.All(m))
}
