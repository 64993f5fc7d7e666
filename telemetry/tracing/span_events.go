package tracing

import (
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A spanEvent is a timestamped event on a tracing span. It marks either the end
// of a request phase, together with that phase's duration, or a single point in
// time.
type spanEvent struct {
	name      string
	timestamp time.Time
	duration  time.Duration // negative for a point in time
}

// verboseTimingEvents lists the timing events that Envoy adds to a span if
// tracing is configured as verbose.
var verboseTimingEvents = [...]struct {
	name string
	get  func(*telemetry.Timing) telemetry.RelativeTime
}{
	{
		"last_downstream_rx_byte_received",
		func(t *telemetry.Timing) telemetry.RelativeTime { return t.DownstreamLastRx },
	},
	{"first_upstream_tx_byte_sent", func(t *telemetry.Timing) telemetry.RelativeTime { return t.UpstreamFirstTx }},
	{"last_upstream_tx_byte_sent", func(t *telemetry.Timing) telemetry.RelativeTime { return t.UpstreamLastTx }},
	{"first_upstream_rx_byte_received", func(t *telemetry.Timing) telemetry.RelativeTime { return t.UpstreamFirstRx }},
	{"last_upstream_rx_byte_received", func(t *telemetry.Timing) telemetry.RelativeTime { return t.UpstreamLastRx }},
	{"first_downstream_tx_byte_sent", func(t *telemetry.Timing) telemetry.RelativeTime { return t.DownstreamFirstTx }},
	{"last_downstream_tx_byte_sent", func(t *telemetry.Timing) telemetry.RelativeTime { return t.DownstreamLastTx }},
}

// buildSpanEvents returns the timing events for the span of the request r: one
// for each measured phase, such as policy evaluation or waiting for a pooled
// connection. If verbose is true, it also adds the events in
// verboseTimingEvents whose times were recorded.
func buildSpanEvents(r *telemetry.Record, verbose bool) (all []spanEvent) {
	for h := range r.Hops {
		all = append(all, spanEvent{h.Name, r.Start.Add(h.To.Offset()), h.Took()})
	}
	if !verbose {
		return all
	}
	for _, m := range verboseTimingEvents {
		if d, known := m.get(&r.Timing).SinceStart().Get(); known {
			all = append(all, spanEvent{m.name, r.Start.Add(d), -1})
		}
	}
	return all
}
