package trafficdiff

import (
	"fmt"
	"testing"
)

func TestSampleBlamesOnlyTheWaypoint(t *testing.T) {
	for _, c := range []struct {
		cause         string
		before, after int
		want          bool
	}{
		{"endpoint_denied", 0, 1, true}, {"endpoint_denied", 7, 7, false}, {"endpoint_error", 0, 100, false},
		{"endpoint_unreachable", 0, 50, true}, {"endpoint_unreachable", 40, 42, false}, {"no_endpoints", 0, 99, false},
	} {
		count, requests := c.before, 0
		s, err := SampleReplica(t.Context(), func(string) ([]byte, error) {
			top := fmt.Appendf(nil, `{"routes":[{"service":"a","requests":%d}],`+
				`"failures":[{"id":"1","service":"a","cause":%q,"count":%d}]}`, requests, c.cause, count)
			count = c.after
			requests = 100
			return top, nil
		}, 0)
		if err != nil || (len(s.Faults(HasWaypointCause)) > 0) != c.want {
			t.Errorf("%+v: got %+v and error %v", c, s, err)
		}
	}
}
