package authn

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
)

// A Request is a jwtrule.Request that leaves the server's own request alone, and
// records its changes in a view. They do not affect earlier copies of that view.
type Request struct {
	View setup.View

	method, target string
	sent           setup.Headers // may be nil
}

// NewRequest returns t without the client's own values for claimHeaders.
func NewRequest(t *setup.TokenRequest, claimHeaders []string) Request {
	return Request{
		View:   setup.View{Removed: claimHeaders},
		method: t.Method,
		target: t.Path,
		sent:   t.Headers,
	}
}

// Method implements jwtrule.Request.
func (r *Request) Method() string { return r.method }

// Target implements jwtrule.Request.
func (r *Request) Target() string { return r.target }

// SetTarget implements jwtrule.Request. Only the query may differ.
func (r *Request) SetTarget(target string) {
	r.target = target
	path, _, _ := strings.Cut(target, "?")
	r.View.Query = target[len(path):]
	r.View.QueryChanged = true
}

// Header implements jwtrule.Request. As in a proxy, an empty line adds no comma to
// a header that [httpsyntax.OneLine] lists.
func (r *Request) Header(name string) (string, bool) {
	first, ok := r.View.Header(r.sent, name, 0)
	if !ok {
		return "", false
	}
	if _, isRepeated := r.View.Header(r.sent, name, 1); !isRepeated {
		return first, true
	}
	skipsEmpty := httpsyntax.OneLine(name)
	var lines []string
	for i := 0; ; i++ {
		line, ok := r.View.Header(r.sent, name, i)
		if !ok {
			return strings.Join(lines, ","), true
		}
		if line != "" || !skipsEmpty {
			lines = append(lines, line)
		}
	}
}

// Cookie implements jwtrule.Request.
func (r *Request) Cookie(name string) (m httpsyntax.Match) {
	for i := 0; ; i++ {
		line, ok := r.View.Header(r.sent, "cookie", i)
		if !ok {
			return m
		}
		m.AddCookies(line, name)
	}
}

// AddHeader implements jwtrule.Request. The header must be one of the claim headers.
func (r *Request) AddHeader(name, value string) {
	r.View.Added = append(slices.Clip(r.View.Added), name, value)
}

// DelHeader implements jwtrule.Request.
func (r *Request) DelHeader(name string) {
	v := &r.View
	if !slices.Contains(v.Removed, name) {
		v.Removed = append(slices.Clip(v.Removed), name)
	}
	if !slices.Contains(v.Added, name) {
		return
	}
	var kept []string
	for pair := range slices.Chunk(v.Added, 2) {
		if pair[0] != name {
			kept = append(kept, pair...)
		}
	}
	v.Added = kept
}
