package exchange

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A slowResponseFilter is a test filter that takes 400 ms for the response
// headers, and as long for each chunk of the response body.
type slowResponseFilter struct{ testFilterBase }

func (slowResponseFilter) Request(*filter.Exchange) filter.Action { return filter.Continue }

func (slowResponseFilter) Response(x *filter.Exchange) {
	time.Sleep(400 * time.Millisecond)
	x.AddBodyFilter(slowBodyFilter{})
}

// TestMaxRequestsCountsUntilResponseHasArrived verifies that a request stops
// counting before a complete response is sent to the client. Otherwise the
// client's next request could overflow.
func TestMaxRequestsCountsUntilResponseHasArrived(t *testing.T) {
	for _, tc := range []struct {
		name  string
		steps []string
		want  int64
	}{
		{"no response", nil, 1},
		{"response without a body", []string{"endpoint 204"}, 0},
		{"headers only", []string{"endpoint 200 content-length:5 …"}, 1},
		{"part of the body", []string{"endpoint 200 content-length:5 …", "wait 1s", "endpoint sends hel"}, 1},
		{"late end of the body", []string{"endpoint 200 content-length:5 …", "wait 1s", "endpoint sends hello"}, 0},
		{"whole body", []string{"endpoint writes HTTP/1.1 200 OK|content-length: 5||hello", "wait 500ms"}, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				sr := &testScriptRunner{
					testEnv:          newTestEnv(t),
					startTime:        time.Now(),
					done:             make(chan struct{}),
					latestPeerByRole: map[string]*scriptedPeer{},
					connCounts:       map[string]int{},
				}
				sr.httpManager.Filters = append(sr.httpManager.Filters, compiled.NewFilter(slowResponseFilter{}))
				sr.startProxy()
				for _, step := range append([]string{"client GET /"}, tc.steps...) {
					word, rest, _ := strings.Cut(step, " ")
					sr.runStep(word, rest)
					synctest.Wait()
				}
				if got := sr.proxy.Clusters.Get("c").Stats.StreamsActive.Load(); got != tc.want {
					t.Errorf("StreamsActive = %d, want %d", got, tc.want)
				}
				time.Sleep(time.Second) // until the filter has returned
				sr.close()
			})
		})
	}
}
