package jwtrule

import "github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"

// A Request is the part of an HTTP request that the JWT filter reads and
// changes. Header names are lowercase.
type Request interface {
	Method() string
	// Target returns the path with the query.
	Target() string
	SetTarget(target string)
	// Header returns the lines of the named header, joined by commas.
	Header(name string) (value string, ok bool)
	Cookie(name string) httpsyntax.Match
	AddHeader(name, value string)
	DelHeader(name string)
}

// IsPreflight reports whether r is a CORS preflight request. Browsers send no
// token in one, so istiod lets it bypass the filter.
func IsPreflight(r Request) bool {
	if r.Method() != "OPTIONS" {
		return false
	}
	origin, _ := r.Header("origin")
	method, _ := r.Header("access-control-request-method")
	return origin != "" && method != ""
}

// Find returns the text that r has at l.
func (l Location) Find(r Request) (m httpsyntax.Match) {
	switch l.Kind {
	case Header:
		if value, ok := r.Header(l.Name); ok {
			m.Value, m.Found = l.CutPrefix(value)
		}
	case Param:
		m = httpsyntax.QueryParam(r.Target(), l.Name, httpsyntax.PercentDecode)
	case Cookie:
		m = r.Cookie(l.Name)
	}
	return m
}

// Remove removes the header or query parameter at l from r. As in Envoy, cookies
// are not removed.
func (l Location) Remove(r Request) {
	switch l.Kind {
	case Header:
		r.DelHeader(l.Name)
	case Param:
		r.SetTarget(httpsyntax.WithoutQueryParam(r.Target(), l.Name))
	case Cookie:
	}
}
