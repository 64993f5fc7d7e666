// Package stats implements the istio.stats filters, which report requests and
// TCP sessions to Istio's standard metrics, such as istio_requests_total.
//
// The filters pass the final Record of each request, and the current Record of
// each session, to package telemetry/metrics. The messages of a long-lived gRPC
// stream are reported at each reporting interval.
//
// The filters are configured by stats.PluginConfig, to the extent that
// telemetry/metrics supports it. The proxy reports each unsupported field by
// name and never fails closed.
package stats

import (
	"sync"
	"time"

	statsv1 "istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// NewHTTPCompiler returns the compiler of the istio.stats HTTP filter. The
// filter records Istio's standard metrics in the given [metrics.Mesh].
func NewHTTPCompiler(mesh *metrics.Mesh) filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompiler(
		func(name filter.Named, c *statsv1.PluginConfig) (filter.HTTPFilter, error) {
			chain, notes := mesh.Chain(c)
			return &httpFilter{
				Named:             name,
				chainMetrics:      chain,
				ConfigWarningList: notes,
				grpcStreamTracker: streamTracker{filterChainMetrics: chain},
			}, nil
		})
}

// NewNetworkFilterCompiler returns the compiler of the istio.stats network
// filter. The filter records Istio's standard TCP metrics in the given
// [metrics.Mesh].
func NewNetworkFilterCompiler(mesh *metrics.Mesh) filter.ConfigCompiler[filter.NetworkFilter] {
	return filter.NewCompiler(
		func(name filter.Named, c *statsv1.PluginConfig) (filter.NetworkFilter, error) {
			chain, notes := mesh.Chain(c)
			return &networkFilter{
				Named:             name,
				chainMetrics:      chain,
				ConfigWarningList: notes,
				sessions:          map[tcpSessionKey]*tcpSessionMetrics{},
			}, nil
		})
}

type httpFilter struct {
	filter.Named
	filter.ConfigWarningList
	chainMetrics      *metrics.Chain
	grpcStreamTracker streamTracker
}

// Request starts tracking a gRPC request, so that its messages are reported
// while it is in flight.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if x.Record.GRPC && x.GRPCMessages != nil {
		s := f.grpcStreamTracker.track(x)
		x.SetPrivateData(f, s)
		x.AddBodyFilter((*requestObserver)(s))
	}
	return filter.Continue
}

// Response is called with the response headers. For a gRPC stream, it installs
// a body filter that computes the stream's custom metric labels when the first
// response data arrives. The labels are defined by CEL expressions.
func (f *httpFilter) Response(x *filter.Exchange) {
	if s, ok := x.PrivateData(f).(*grpcStream); ok && !s.labelsEvaluated {
		x.AddBodyFilter((*responseObserver)(s))
	}
}

// Finish reports the finished request, and its remaining gRPC messages, to the
// metrics.
func (f *httpFilter) Finish(x *filter.Exchange) {
	f.chainMetrics.ObserveHTTP(x.Record)
	s, ok := x.PrivateData(f).(*grpcStream)
	if !ok {
		return
	}
	requests, responses := x.Record.RequestMessages, x.Record.ResponseMessages
	if x.GRPCMessages != nil { // grpc_stats is later in the chain
		requests = x.GRPCMessages.Requests.Load()
		responses = x.GRPCMessages.Responses.Load()
	}
	f.grpcStreamTracker.untrack(s, x.Record, requests, responses)
	x.SetPrivateData(f, nil)
}

type networkFilter struct {
	filter.Named
	filter.ConfigWarningList
	chainMetrics *metrics.Chain

	mu       sync.Mutex
	sessions map[tcpSessionKey]*tcpSessionMetrics
}

// A tcpSessionKey identifies a TCP connection by its ID and start time. The
// stats filter receives telemetry for an open connection several times, and
// uses the key to recognize the connection.
type tcpSessionKey struct {
	connID uint64
	start  time.Time
}

// A tcpSessionMetrics is the metrics state of an open TCP session. The reports
// for one session are never concurrent.
type tcpSessionMetrics struct {
	metrics.Connection
	elapsedAtLastReport time.Duration // measured from the start of the session
}

// Connect allows every connection.
func (f *networkFilter) Connect(*filter.Conn) *filter.Denial { return nil }

// ReportInterval returns the configured tcp_reporting_duration.
func (f *networkFilter) ReportInterval() time.Duration { return f.chainMetrics.ReportingInterval() }

// ReportTCPSession updates the TCP metrics from the telemetry record r of a
// session. The first call for a session counts it as opened, regardless of
// phase.
func (f *networkFilter) ReportTCPSession(r *telemetry.Record, phase filter.TCPSessionPhase) {
	k := tcpSessionKey{r.ConnectionID, r.Start}
	f.mu.Lock()
	s := f.sessions[k]
	f.mu.Unlock()
	if s == nil {
		s = &tcpSessionMetrics{Connection: f.chainMetrics.OpenTCP(r)}
		if phase != filter.SessionClosed {
			f.mu.Lock()
			f.sessions[k] = s
			f.mu.Unlock()
		}
	}
	switch phase {
	case filter.SessionOngoing:
		// The caller's timer is imprecise, so a report that is up to 10% early
		// is accepted.
		interval := f.chainMetrics.ReportingInterval()
		if d, _ := r.Duration.Get(); interval > 0 && d-s.elapsedAtLastReport >= interval-interval/10 {
			s.elapsedAtLastReport = d
			s.Connection.Report(r)
		}
	case filter.SessionClosed:
		s.Connection.Close(r)
		f.mu.Lock()
		delete(f.sessions, k)
		f.mu.Unlock()
	}
}
