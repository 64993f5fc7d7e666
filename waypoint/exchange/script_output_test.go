package exchange

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
)

// Log implements [filter.AccessLogger]. It adds the telemetry record r to the
// output of the test script.
func (sr *testScriptRunner) Log(r *telemetry.Record) {
	sr.mu.Lock()
	sr.usedExchanges = append(sr.usedExchanges, (*exchange)(r.Metadata.(*accessLogMetadata)))
	sr.mu.Unlock()
	sr.proxyEventLog.recordEvent(fmt.Sprintf("%d %v %s attempts=%d received=%d sent=%d", r.ResponseCode, r.Flags,
		r.ResponseCodeDetails,
		r.Attempts, r.BytesReceived, r.BytesSent), false)
	if f := r.Failure; f != nil {
		sr.proxyEventLog.recordEvent("failure"+
			formatNonZeroFields(reflect.ValueOf(*f), "Service", "Endpoint", "After", "Seen", "Protocol"), false)
	}
	if slices.Contains(sr.responseHeadersToPrint, "record") {
		sr.proxyEventLog.recordEvent("record"+
			formatNonZeroFields(reflect.ValueOf(*r), "Start", "Timing", "Failure", "Flags",
				"Metadata", "FilterState", "RequestHeaders", "ResponseHeaders"), false)
		sr.proxyEventLog.recordEvent("timing"+formatNonZeroFields(reflect.ValueOf(r.Timing)), false)
	}
}

// formatNonZeroFields formats the non-zero fields of the struct v, except those
// named in skip.
func formatNonZeroFields(v reflect.Value, skip ...string) (s string) {
	for i := range v.NumField() {
		name, f := v.Type().Field(i).Name, v.Field(i)
		if f.IsZero() || slices.Contains(skip, name) {
			continue
		}
		switch x := f.Interface().(type) {
		case telemetry.RelativeTime:
			s += fmt.Sprintf(" %s=%v", name, x.Offset().Truncate(100*time.Millisecond))
		case telemetry.Millis:
			took, _ := x.Get()
			s += fmt.Sprintf(" %s=%v", name, took.Truncate(100*time.Millisecond))
		case telemetry.Headers:
			s += " " + name
		case fmt.Stringer:
			s += fmt.Sprintf(" %s=%v", name, x)
		default:
			if f = reflect.Indirect(f); f.Kind() == reflect.Struct {
				s += " " + name + "={" + strings.TrimSpace(formatNonZeroFields(f)) + "}"
			} else {
				s += fmt.Sprintf(" %s=%v", name, x)
			}
		}
	}
	return s
}

// formatCounters formats the non-zero counters of stats. If names is not empty,
// it includes only the named counters.
func formatCounters(prefix string, stats any, names ...string) (s string) {
	v := reflect.ValueOf(stats).Elem()
	for i := range v.NumField() {
		name, n := v.Type().Field(i).Name, int64(0)
		switch c := v.Field(i).Addr().Interface().(type) {
		case *atomic.Int64:
			n = c.Load()
		case *atomic.Uint64:
			n = int64(c.Load())
		}
		if n != 0 && (len(names) == 0 || slices.Contains(names, name)) {
			s += fmt.Sprintf(" %s%s=%d", prefix, name, n)
		}
	}
	return s
}

// formatClusterCounters formats the request counters of the named cluster and
// its hosts.
func (sr *testScriptRunner) formatClusterCounters(name, prefix string) string {
	c := sr.proxy.Clusters.Get(name)
	s := formatCounters(prefix, &c.Stats, "RequestsActive", "RetriesActive", "RetriesTotal", "Timeouts", "Ejections")
	for _, h := range c.Hosts() {
		s += formatCounters(h.EndpointKey+".", &h.Stats, "RequestsSuccess", "RequestsError", "RequestsTimeout")
	}
	return s
}

// enableTelemetryObservers enables the route metrics, the tap and the failure
// log.
func (sr *testScriptRunner) enableTelemetryObservers() {
	sr.proxy.RouteMetrics = &metrics.Routes{}
	sr.proxy.Tap = &tap.Tap{}
	sr.proxy.FailureLog = diagnosis.NewLog(eventlog.New(discardLogger))
	sr.proxy.RouteMetrics.Snapshot()
	var err error
	if sr.tapWatcher, err = sr.proxy.Tap.Watch(tap.Filter{}); err != nil {
		sr.t.Fatal(err)
	}
}

// formatTelemetryCounts formats the number of requests that the route metrics,
// the tap and the failure log have received.
func (sr *testScriptRunner) formatTelemetryCounts() string {
	if sr.tapWatcher == nil {
		return ""
	}
	var requests, failed uint64
	routes, _ := sr.proxy.RouteMetrics.Snapshot()
	for _, r := range routes {
		requests += r.Requests
	}
	for _, n := range sr.proxy.FailureLog.CountsByCause() {
		failed += n
	}
	return fmt.Sprintf(" routes=%d tap=%d failures=%d", requests, len(sr.tapWatcher.Requests), failed)
}
