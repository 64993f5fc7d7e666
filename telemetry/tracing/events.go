package tracing

import (
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// event is the end of one part of the request's time, or a moment of it, which took no time.
type spanEvent struct {
	name      string
	timestamp time.Time
	duration  time.Duration // negative: a moment
}

// moments are what a verbose span has of Envoy's.
var verboseEvents = [...]struct {
	name string
	get  func(*telemetry.Timing) telemetry.Moment
}{
	{"last_downstream_rx_byte_received", func(t *telemetry.Timing) telemetry.Moment { return t.DownstreamLastRx }},
	{"first_upstream_tx_byte_sent", func(t *telemetry.Timing) telemetry.Moment { return t.UpstreamFirstTx }},
	{"last_upstream_tx_byte_sent", func(t *telemetry.Timing) telemetry.Moment { return t.UpstreamLastTx }},
	{"first_upstream_rx_byte_received", func(t *telemetry.Timing) telemetry.Moment { return t.UpstreamFirstRx }},
	{"last_upstream_rx_byte_received", func(t *telemetry.Timing) telemetry.Moment { return t.UpstreamLastRx }},
	{"first_downstream_tx_byte_sent", func(t *telemetry.Timing) telemetry.Moment { return t.DownstreamFirstTx }},
	{"last_downstream_tx_byte_sent", func(t *telemetry.Timing) telemetry.Moment { return t.DownstreamLastTx }},
}

// events are the hops of a request, and its moments if verbose.
func buildSpanEvents(r *telemetry.Record, verbose bool) (all []spanEvent) {
	for h := range r.Hops {
		all = append(all, spanEvent{h.Name, r.Start.Add(h.To.Offset()), h.Took()})
	}
	if !verbose {
		return all
	}
	for _, m := range verboseEvents {
		if d, known := m.get(&r.Timing).SinceStart().Get(); known {
			all = append(all, spanEvent{m.name, r.Start.Add(d), -1})
		}
	}
	return all
}
