package query

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
)

// Header returns the value of the named header, with repeated lines joined by
// commas. It returns false if q has no such header.
func (q *Query) Header(name string) (value string, found bool) {
	return requestHeaderList(q.Headers).joined(name)
}

// joined implements [Query.Header]. As in a proxy, an empty line adds no comma
// to a header that [httpsyntax.OneLine] lists.
func (l requestHeaderList) joined(name string) (value string, found bool) {
	for _, h := range l {
		if !strings.EqualFold(h.Name, name) {
			continue
		}
		if found && (!httpsyntax.OneLine(name) || (value != "" && h.Value != "")) {
			value += ","
		}
		value += h.Value
		found = true
	}
	return value, found
}

// DelHeader removes the named header. It does not affect copies of q.
func (q *Query) DelHeader(name string) {
	q.Headers = slices.DeleteFunc(slices.Clone(q.Headers), func(h Header) bool {
		return strings.EqualFold(h.Name, name)
	})
}

// SetHeader replaces the named header. It does not affect copies of q.
func (q *Query) SetHeader(name, value string) {
	q.DelHeader(name)
	q.Headers = append(q.Headers, Header{name, value})
}
