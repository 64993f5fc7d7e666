package jwtsim

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
)

// A request presents a query as a jwtrule.Request. Its changes do not affect
// copies of the query.
type request struct{ q *query.Query }

func (r request) Method() string                    { return r.q.Method }
func (r request) Target() string                    { return r.q.Path }
func (r request) SetTarget(target string)           { r.q.Path = target }
func (r request) Header(name string) (string, bool) { return r.q.Header(name) }
func (r request) DelHeader(name string)             { r.q.DelHeader(name) }

func (r request) AddHeader(name, value string) {
	r.q.Headers = append(slices.Clip(r.q.Headers), query.Header{Name: name, Value: value})
}

func (r request) Cookie(name string) (m httpsyntax.Match) {
	for _, h := range r.q.Headers {
		if strings.EqualFold(h.Name, "cookie") {
			m.AddCookies(h.Value, name)
		}
	}
	return m
}
