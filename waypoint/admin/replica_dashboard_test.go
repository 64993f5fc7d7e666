package admin

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
)

// fakeTwoPodWaypoint is a fake waypoint with the two pods "a" and "b". It maps
// each admin path to the response bodies of the two pods.
type fakeTwoPodWaypoint map[string][2]string

func (fakeTwoPodWaypoint) WaypointName() string { return "<waypoint>" }
func (fakeTwoPodWaypoint) MergedTopSnapshot(context.Context) *TopResponse {
	return &TopResponse{}
}

func (w fakeTwoPodWaypoint) GetFromAllPods(_ context.Context, path string) (map[string][]byte, error) {
	path, _, _ = strings.Cut(path, "?")
	return map[string][]byte{"a": []byte(w[path][0]), "b": []byte(w[path][1])}, nil
}

func (fakeTwoPodWaypoint) Recent(context.Context, url.Values, int) (*RecentResponse, error) {
	return &RecentResponse{Requests: []*TapStreamMessage{{Pod: "b"}}}, nil
}

func (fakeTwoPodWaypoint) Tap(
	_ context.Context, _ url.Values, emit func(*TapStreamMessage) error, _ func(*ReplicaSummary),
) error {
	return emit(&TapStreamMessage{Pod: "a"})
}

func TestDashboardMergesReplicaResponses(t *testing.T) {
	handler := NewMultiReplicaUIHandler(fakeTwoPodWaypoint{
		"/services": {
			`[{"host":"cart","endpoints":1,"healthy":1,"details":[{"address":"x","health":"healthy","requests":2}]}]`,
			`[{"host":"cart","endpoints":1,"healthy":0,"details":[{"address":"x","health":"/failed","requests":3}]}]`,
		},
		"/policies": {`{"rules":[{"policy":"a/b","matches":2}]}`, `{"rules":[{"policy":"a/b","matches":3}]}`},
		"/census": {
			`{"fields":[{"class":"reported"}],"refusals":[{"resource":"both"}]}`,
			`{"fields":[{"class":"reported"}],"refusals":[{"resource":"both"},{"resource":"only-b"}]}`,
		},
		"/stats/prometheus": {"# TYPE up gauge\nup 1\n", "n{code=\"200\"} 2\n"},
	})
	for _, c := range []struct {
		method, url, origin string
		status              int
		want                string
	}{
		{"GET", "http://localhost/", "", 200, "&lt;waypoint&gt;"},
		{"GET", "http://localhost/services", "", 200, `"healthy":0,`},
		{"GET", "http://localhost/services", "", 200, `"health":"/failed","active":0,"requests":5,`},
		{"GET", "http://localhost/policies", "", 200, `"matches":5}]`},
		{"GET", "http://localhost/census", "", 200, "partsthatfailclosed:2"},
		{"GET", "http://localhost/stats/prometheus", "", 200, `n{replica="b",code="200"}2up{replica="a"}1`},
		{"GET", "http://localhost/tap", "", 200, `{"pod":"a"}`},
		{"GET", "http://localhost/tap?status=bad", "", 400, "invalidstatus"},
		{"GET", "http://localhost/recent?last=5", "", 200, `{"pod":"b"}`},
		{"GET", "http://localhost/recent?last=x", "", 400, "invalidlast"},
		{"GET", "http://localhost/recent?cause=x", "", 400, "invalidcause"},
		{"GET", "http://localhost/config_dump", "", 404, ""},
		{"POST", "http://localhost/quitquitquit", "", 405, "read-only"},
		{"GET", "http://rebound.example/top", "", 403, "Hostheader"},
		{"GET", "http://localhost/top", "http://other.example", 403, "Cross-site"},
	} {
		r, w := httptest.NewRequest(c.method, c.url, http.NoBody), httptest.NewRecorder()
		r.RemoteAddr = "127.0.0.1:1234"
		if c.origin != "" {
			r.Header.Set("Origin", c.origin)
		}
		handler.ServeHTTP(w, r)
		body := strings.Join(strings.Fields(w.Body.String()), "")
		if w.Code != c.status || !strings.Contains(body, c.want) {
			t.Errorf("%s %s: got %d %s, want %d with %s", c.method, c.url, w.Code, body, c.status, c.want)
		}
	}
}
