package query_test

import (
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestPoliciesSeeJoinedHeaders verifies that a request has the lines that a proxy
// shows to its policies.
func TestPoliciesSeeJoinedHeaders(t *testing.T) {
	for _, c := range []struct {
		name       string
		sent, want []string
	}{
		{"user-agent", nil, nil},
		{"user-agent", []string{"a", "b"}, []string{"a,b"}},
		{"user-agent", []string{"", "a", "", "b", ""}, []string{"a,b"}},
		{"user-agent", []string{"", ""}, []string{""}},
		{"x-team", []string{"a", "", "b"}, []string{"a", "", "b"}},
	} {
		q := query.Query{Path: "/", Headers: []query.Header{{Name: "accept", Value: "*/*"}}}
		for _, value := range c.sent {
			q.Headers = append(q.Headers, query.Header{Name: c.name, Value: value})
		}
		r, err := q.ToAuthzRequest(pathnorm.Base)
		testutil.NoError(t, err)
		var got []string
		for i := range len(c.sent) + 1 {
			if line, ok := r.Headers.Header(c.name, i); ok {
				got = append(got, line)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s sent as %q has the lines %q, want %q", c.name, c.sent, got, c.want)
		}
	}
}
