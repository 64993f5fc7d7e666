package metrics

import (
	"cmp"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A timeline returns the value of a series at a time after an incident has
// started. The time is negative before that.
type timeline func(since time.Duration) float64

const forever = time.Hour

// happensOnce is a counter that the incident increments once.
func happensOnce(since time.Duration) float64 { return problemFor(forever)(since) }

// happensEvery returns a counter that increases once per period, for the given
// duration of the incident.
func happensEvery(period, duration time.Duration) timeline {
	return func(since time.Duration) float64 { return float64(max(min(since, duration), 0) / period) }
}

// steadyTraffic returns a counter that also increases before the incident.
func steadyTraffic(perSecond float64) timeline {
	return func(since time.Duration) float64 { return perSecond * (forever + since).Seconds() }
}

// problemFor returns a gauge that is 1 for the given duration of the incident.
func problemFor(duration time.Duration) timeline {
	return func(since time.Duration) float64 {
		if since > 0 && since <= duration {
			return 1
		}
		return 0
	}
}

// flapping is a gauge that is 1 in every other quarter of a minute of the incident.
func flapping(since time.Duration) float64 { return float64(max(since, 0) / (15 * time.Second) % 2) }

// failingChecks returns the series of a waypoint whose requests fail with cause.
func failingChecks(cause string, failed, serviceDown, served timeline) map[string]timeline {
	return map[string]timeline{
		`waypoint_failures_total{cause="` + cause + `"}`:                  failed,
		`waypoint_problems{problem="service_down"}`:                       serviceDown,
		`istio_requests_total{reporter="waypoint",response_flags="-"}`:    served,
		`istio_requests_total{reporter="waypoint",response_flags="UAEX"}`: failed,
	}
}

func failingHandshakes(failed, problem timeline) map[string]timeline {
	return map[string]timeline{
		`waypoint_hbone_handshakes_failed_total`:       failed,
		`waypoint_problems{problem="clients_refused"}`: problem,
	}
}

// TestCriticalAlertsNeedLastingFailure verifies that an outage fires its critical
// alert in time, and that one request, one connection or a brief failure fires none.
func TestCriticalAlertsNeedLastingFailure(t *testing.T) {
	const (
		provider    = "authorization_service"
		rateLimit   = "rate_limit_service"
		keys        = "token_keys_missing"
		descriptors = "waypoint_connections_without_descriptor_total"
		// The proxy reports a failed call or handshake as a problem for this long.
		problemExpiry = 5 * time.Minute
	)
	never := problemFor(0)
	fewFailures := happensEvery(7500*time.Millisecond, forever)
	for _, c := range []struct {
		name   string
		series map[string]timeline
		want   string        // the only critical alert, if any
		within time.Duration // 5 minutes by default
	}{
		{
			name:   "one failed check among 10 requests a second",
			series: failingChecks(provider, happensOnce, never, steadyTraffic(10)),
		},
		{
			name:   "one failed check on an idle waypoint",
			series: failingChecks(provider, happensOnce, problemFor(problemExpiry), never),
		},
		{
			name:   "one failed check a minute among 10 requests a second",
			series: failingChecks(provider, happensEvery(time.Minute, forever), never, steadyTraffic(10)),
		},
		{
			name: "a provider restarts for 30 s",
			series: failingChecks(provider, happensEvery(100*time.Millisecond, 30*time.Second),
				problemFor(30*time.Second), steadyTraffic(10)),
		},
		{
			name:   "the provider of a small Service is down",
			series: failingChecks(provider, fewFailures, problemFor(forever), steadyTraffic(100)),
			want:   "WaypointCannotDecide",
		},
		{
			name:   "the provider is down, with a request every 3 minutes",
			series: failingChecks(provider, happensEvery(3*time.Minute, forever), problemFor(forever), never),
			want:   "WaypointCannotDecide",
			within: 10 * time.Minute, // the first request comes after 3 minutes
		},
		{
			name:   "one of a provider's two pods fails",
			series: failingChecks(provider, happensEvery(200*time.Millisecond, forever), flapping, steadyTraffic(5)),
			want:   "WaypointCannotDecide",
		},
		{
			name:   "a small Service has no keys for its tokens",
			series: failingChecks(keys, fewFailures, never, steadyTraffic(100)),
			want:   "WaypointCannotDecide",
		},
		{
			name:   "one failed fetch of keys",
			series: failingChecks(keys, happensOnce, problemFor(problemExpiry), never),
		},
		{
			name:   "one failed call to the rate limit service",
			series: failingChecks(rateLimit, happensOnce, problemFor(problemExpiry), never),
		},
		{
			name:   "the rate limit service is down",
			series: failingChecks(rateLimit, fewFailures, problemFor(forever), steadyTraffic(100)),
			want:   "WaypointCannotDecide",
		},
		{
			name:   "one connection with a foreign certificate",
			series: failingHandshakes(happensOnce, problemFor(problemExpiry)),
		},
		{
			name:   "such a connection among TCP probes",
			series: failingHandshakes(fewFailures, problemFor(problemExpiry)),
		},
		{
			name:   "a port scanner",
			series: failingHandshakes(fewFailures, never),
		},
		{
			name:   "clients keep connecting with an old root",
			series: failingHandshakes(fewFailures, problemFor(forever)),
			want:   "WaypointRefusesClients",
			within: 7 * time.Minute,
		},
		{
			name:   "the root of a waypoint with little traffic was replaced",
			series: failingHandshakes(happensOnce, problemFor(forever)),
			want:   "WaypointRefusesClients",
			within: 7 * time.Minute,
		},
		{
			name:   "one connection finds no file descriptor",
			series: map[string]timeline{descriptors: happensOnce},
		},
		{
			name:   "file descriptors have run out",
			series: map[string]timeline{descriptors: fewFailures},
			want:   "WaypointNearDescriptorLimit",
		},
	} {
		for _, interval := range []time.Duration{15 * time.Second, 30 * time.Second, time.Minute} {
			t.Run(c.name+"/scraped every "+interval.String(), func(t *testing.T) {
				delays := criticalAlertDelays(t, c.series, interval)
				if c.want != "" {
					limit := cmp.Or(c.within, 5*time.Minute)
					if delay, fired := delays[c.want]; !fired || delay > limit {
						t.Errorf("alerts fired after %v, want %s within %v", delays, c.want, limit)
					}
				}
				for alert := range delays {
					if alert != c.want {
						t.Errorf("%s fired after %v, want it not to fire", alert, delays[alert])
					}
				}
			})
		}
	}
}

// criticalAlertDelays simulates an incident in one pod, and returns how long each
// critical alert that fires takes to do so.
func criticalAlertDelays(t *testing.T, series map[string]timeline, interval time.Duration) map[string]time.Duration {
	t.Helper()
	const incidentStart = 5 * time.Minute
	delays := map[string]time.Duration{}
	runAlertRules(t, interval, 20*time.Minute,
		func(_ int, elapsed time.Duration) (samples []scrapedSample) {
			for name, valueAt := range series {
				own, err := parser.NewParser(parser.Options{}).ParseMetric(name)
				testutil.NoError(t, err)
				samples = append(samples, scrapedSample{
					labels: labels.NewBuilder(own).Set("namespace", "shop").Set("pod", "waypoint-1").Labels(),
					value:  valueAt(elapsed - incidentStart),
				})
			}
			return samples
		},
		func(elapsed time.Duration, r *rules.AlertingRule) {
			_, hasFired := delays[r.Name()]
			if !hasFired && r.State() == rules.StateFiring && r.Labels().Get("severity") == "critical" {
				delays[r.Name()] = elapsed - incidentStart
			}
		})
	return delays
}
