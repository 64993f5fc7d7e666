package trafficdiff

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// Envoy's rq_error includes timeouts, and gowaypoint's does not.
func TestTimeoutsCountOnceForBothProxies(t *testing.T) {
	const clusters = `{"cluster_statuses": [{"name": "inbound-vip|80|http|cart", "host_statuses": [{"stats": [
		{"name": "rq_success", "value": "90"}, {"name": "rq_error", "value": "%d"}, {"name": "rq_timeout", "value": "7"}]}]}]}`
	for envoy, errors := range map[bool]int{true: 10, false: 3} {
		ts := tallies{}
		testutil.NoError(t, ts.addEndpoints(fmt.Appendf(nil, clusters, errors), envoy))
		if got, want := ts.of(flowID{host: "cart"}).endpoints, (count{100, 10, 0}); got != want {
			t.Errorf("envoy = %t: got %v, want %v", envoy, got, want)
		}
	}
}

func TestIstioMetricsByHostAndStatus(t *testing.T) {
	const cart = "cart.shop.svc.cluster.local"
	for _, c := range []struct {
		host, status string
		wantFlow     flowID
		wantBad      float64
	}{
		{cart, "399", flowID{host: cart}, 0},
		{cart, "400", flowID{host: cart}, 1},
		{cart, "0", flowID{host: cart}, 1},
		{"unknown", "404", flowID{kind: toOthers}, 1},
		{"car", "200", flowID{kind: toOthers}, 0},
		{"db", "200", flowID{kind: toOthers}, 0},
	} {
		ts := tallies{{host: cart}: {}, {host: "db.shop.svc.cluster.local", tcp: true}: {}}
		ts.addIstioMetrics(fmt.Sprintf("istio_requests_total{destination_service=%q,response_code=%q} 1\n", c.host, c.status), false)
		if got, want := ts.of(c.wantFlow).clients, (count{1, c.wantBad, 0}); got != want {
			t.Errorf("%s with status %s: %s has %v, want %v", c.host, c.status, c.wantFlow, got, want)
		}
	}
}

func TestSummaryAtTheLimitsOfEvidence(t *testing.T) {
	requests := func(total, bad float64) tally { return tally{clients: count{total, bad, 0}, complete: true} }
	round := func(t tally) Sample { return Sample{{tallies: tallies{{host: "cart"}: &t}, Length: 10 * time.Second}} }
	for _, c := range []struct {
		name          string
		before, after tally
		passes        bool
		want          string
	}{
		{"less traffic", requests(1000, 0), requests(400, 0), true, "0.0% of 400 after"},
		{"one stream", tally{open: 1}, tally{open: 1}, true, "cart: 1 open streams or connections before, 1 after"},
		{"1% fail without a baseline", requests(0, 0), requests(100, 1), true, "nothing counted before"},
		{"2% fail without a baseline", requests(0, 0), requests(100, 2), false, "2.0% of 100 unsuccessful after"},
		{"no traffic", tally{}, tally{}, false, "no request or connection was seen in 10s"},
	} {
		change := Watch{Before: round(c.before), after: round(c.after)}
		passed, doubts, _ := change.summarize()
		if (len(passed) > 0) != c.passes || len(passed)+len(doubts) != 1 ||
			!strings.Contains(fmt.Sprint(passed, doubts), c.want) {
			t.Errorf("%s: passed %q and doubted %q, want one line with %q that passes: %t", c.name, passed, doubts, c.want, c.passes)
		}
	}
}

func TestRareServiceDoesNotDecideTheVerdict(t *testing.T) {
	round := Sample{{Length: time.Second, tallies: tallies{
		{host: "busy"}: {clients: count{total: 1000}, complete: true},
		{host: "rare"}: {clients: count{total: 1}, complete: true},
	}}}
	change := Watch{Before: round, after: round}
	if passed, doubts, _ := change.summarize(); len(passed) != 2 || len(doubts) != 0 {
		t.Errorf("passed %q and doubted %q, want both to pass", passed, doubts)
	}
}

func TestPeriodStopsGrowingAtItsLimits(t *testing.T) {
	for _, p := range []period{{rounds: maxRounds}, {seconds: maxSeconds}} {
		if p.mayGrow() {
			t.Errorf("a period of %v rounds and %v s may grow", p.rounds, p.seconds)
		}
	}
}

func TestRecentFailureHasTheSameServiceAndCause(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		service string
		cause   failures.Cause
		age     time.Duration
		want    bool
	}{
		{"cart", failures.Overload, RecentTime, true},
		{"cart", failures.Overload, RecentTime + 1, false},
		{"cart", failures.BadRequest, 0, false},
		{"web", failures.Overload, 0, false},
	} {
		earlier := diagnosis.FailureCount{LastFailureAt: now.Add(-c.age)}
		earlier.Service = c.service
		earlier.Cause = c.cause
		s := Sample{{Last: admin.TopResponse{TakenAt: now, FailureCounts: []diagnosis.FailureCount{earlier}}}}
		var f diagnosis.FailureCount
		f.Service = "cart"
		f.Cause = failures.Overload
		if got := s.hasRecent(&f); got != c.want {
			t.Errorf("after %s for %s %v ago: hasRecent() = %t, want %t", c.cause, c.service, c.age, got, c.want)
		}
	}
}
