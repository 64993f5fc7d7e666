package bodysizelimit

import (
	"errors"
	"net/http"
	"testing"

	limitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/body_size_limit/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

func TestOversizedBodyIsRejected(t *testing.T) {
	f := filtertest.MustCompile(t, NewHTTPCompiler(), "limit",
		filtertest.ParseJSON(t, &limitv3.BodySizeLimit{}, `{"max_request_bytes": 5}`))
	for _, c := range []struct {
		name, header string
		chunks       []string
		want         int
	}{
		{"as long as it may be", "content-length: 5", []string{"12345"}, 0},
		{"announced as longer", "content-length: 6", nil, http.StatusRequestEntityTooLarge},
		{"in pieces", "a: b", []string{"123", "45"}, 0},
		{"in too many pieces", "a: b", []string{"123", "45", "6"}, http.StatusRequestEntityTooLarge},
	} {
		x := filtertest.New("POST", "/", c.header)
		filtertest.GetFakeCallbacks(x).Body = []byte{}
		f.Request(x)
		got := x.TakeReply().Status
		_, err := filtertest.RunBodyFilters(x, nil, c.chunks...)
		if r, ok := errors.AsType[*filter.Reply](err); ok {
			got = r.Status
		}
		if got != c.want {
			t.Errorf("%s: status = %d, want %d", c.name, got, c.want)
		}
	}
}
