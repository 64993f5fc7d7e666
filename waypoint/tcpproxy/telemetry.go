package tcpproxy

import (
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/monotime"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// sessionReporters are the filters of a chain that receive reports about a
// session. As in Envoy, they also receive a report for a session that was
// denied or failed to connect. A client that is denied repeatedly therefore
// appears in istio_tcp_connections_opened_total.
type sessionReporters []filter.TCPSessionObserver

func findReporters(chain *compiled.Chain) (list sessionReporters) {
	for _, f := range chain.NetworkFilters {
		if r, ok := f.(filter.TCPSessionObserver); ok {
			list = append(list, r)
		}
	}
	return list
}

// shortestInterval returns the shortest reporting interval that any of the
// filters needs, or 0 if none needs periodic reports.
func (r sessionReporters) shortestInterval() time.Duration {
	var shortest time.Duration
	for _, f := range r {
		if d := f.ReportInterval(); d > 0 && (shortest == 0 || d < shortest) {
			shortest = d
		}
	}
	return shortest
}

// notifyReporters passes the session's current telemetry to each of the given
// filters. For example, the stats filter updates the TCP metrics, and the
// connection limit filter stops counting a session that has closed.
func (s *Session) notifyReporters(list sessionReporters, p filter.TCPSessionPhase) {
	if len(list) == 0 {
		return
	}
	r := s.telemetryRecord // copy; the session's goroutine owns the original
	s.fillTelemetryRecord(&r)
	for _, f := range list {
		f.ReportTCPSession(&r, p)
	}
}

// startTimers starts the periodic reports, the idle timeout and the maximum
// duration. They need no goroutine while they wait. The returned function stops
// them, and waits for one that is running.
func (s *Session) startTimers(tcp *compiled.TCPProxy, list sessionReporters) (stop func()) {
	g := new(timerGroup)
	interval := list.shortestInterval()
	g.start(interval, func() time.Duration {
		s.notifyReporters(list, filter.SessionOngoing)
		return interval
	})
	g.start(tcp.MaxDuration, func() time.Duration {
		s.abort(&reasonMaxDuration)
		return 0
	})
	g.start(tcp.IdleTimeout, func() time.Duration {
		remaining := tcp.IdleTimeout - monotime.Since(s.lastActiveNanos.Load())
		if remaining <= 0 {
			s.abort(&reasonIdleTimeout)
		}
		return remaining
	})
	return g.stop
}

// Bytes implements [metrics.TCPSession].
func (s *Session) Bytes() (received, sent uint64) { return s.bytesReceived.Load(), s.bytesSent.Load() }

func (s *Session) fillTelemetryRecord(r *telemetry.Record) {
	r.BytesReceived, r.BytesSent = s.Bytes()
	r.WireBytesReceived = r.BytesReceived
	r.WireBytesSent = r.BytesSent
	if r.Link != nil {
		r.UpstreamWireBytesReceived = r.BytesSent
		r.UpstreamWireBytesSent = r.BytesReceived
	}
	r.Duration = telemetry.MillisOf(time.Since(r.Start))
	if name := s.serverName.Load(); name != nil {
		r.RequestedServerName = *name
	}
}

// emitFinalTelemetry completes the session's telemetry record, and passes it to
// the reporting filters, the route metrics, the tap and the access logs.
func (s *Session) emitFinalTelemetry(chain *compiled.Chain) {
	r := &s.telemetryRecord
	s.fillTelemetryRecord(r)
	if duration, ok := r.Duration.Get(); ok {
		r.Timing.SessionEnd = telemetry.At(duration)
	}
	s.mu.Lock()
	s.closed = true
	reason := s.reasonClosedByProxy
	s.mu.Unlock()
	if reason != nil {
		r.ConnectionTerminationDetails = reason.TerminationDetails
		r.ResponseCodeDetails = reason.ResponseCodeDetails
		r.Flags.Set(reason.ResponseFlag)
		if reason == &reasonConnectFailure { // all allowed connect attempts failed
			r.Flags.Set(telemetry.FlagUpstreamRetryLimitExceeded)
		}
		reason.RecordDecision(r)
		if reason.Cause != failures.Unknown {
			s.diagnoseFailure(chain.TCP, reason)
		}
	}
	s.notifyReporters(findReporters(chain), filter.SessionClosed)
	if r.Denied() || r.WouldBeDenied() {
		s.env.FailureLog.Finish(r)
	}
	s.env.RouteMetrics.CloseSession(s, r)
	if chain.TCP == nil {
		return
	}
	s.env.TrafficHistory.Observe(&chain.History, r)
	if s.env.RouteMetrics.On() {
		s.env.RouteMetrics.Observe(r)
	}
	s.env.LiveTrafficTap.Observe(r)
	for _, l := range chain.TCP.AccessLogs {
		l.Log(r)
	}
}
