// Package stats reports requests and TCP sessions to Istio's standard metrics.
//
// What it does: hands the finished Record of each request, and the Record so far of each session, to telemetry/metrics. gRPC
// messages of a request that lasts are reported meanwhile, every interval.
//
// Configured by: stats.PluginConfig (istio.stats), as telemetry/metrics honours it. Refuses: nothing. Notes: the fields that
// metrics does not honour, by name.
//
// Writes: istio_requests_total and the other metrics of package metrics.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package stats

import (
	"sync"
	"time"

	statsv1 "istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// HTTP returns the compiler of the HTTP filter, which reports to mesh.
func HTTP(mesh *metrics.Mesh) filter.Compiler[filter.HTTP] {
	return filter.NewCompiler(func(name filter.Named, c *statsv1.PluginConfig) (filter.HTTP, error) {
		chain, notes := mesh.Chain(c)
		return &httpFilter{Named: name, chain: chain, NoteList: notes, streams: streamTracker{chain: chain}}, nil
	})
}

// Network returns the compiler of the network filter, which reports to mesh.
func Network(mesh *metrics.Mesh) filter.Compiler[filter.Network] {
	return filter.NewCompiler(func(name filter.Named, c *statsv1.PluginConfig) (filter.Network, error) {
		chain, notes := mesh.Chain(c)
		return &networkFilter{Named: name, chain: chain, NoteList: notes, sessions: map[sessionKey]*session{}}, nil
	})
}

type httpFilter struct {
	filter.Named
	filter.NoteList
	chain   *metrics.Chain
	streams streamTracker
}

// Request begins to watch a gRPC request.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if x.Record.GRPC && x.GRPCMessages != nil {
		s := f.streams.track(x)
		x.SetLocal(f, s)
		x.AddBodyFilter((*requestObserver)(s))
	}
	return filter.Continue
}

// Response goes on watching.
func (f *httpFilter) Response(x *filter.Exchange) {
	if s, ok := x.Local(f).(*stream); ok && !s.evaluated {
		x.AddBodyFilter((*responseObserver)(s))
	}
}

// Finish reports the request.
func (f *httpFilter) Finish(x *filter.Exchange) {
	f.chain.ObserveHTTP(x.Record)
	s, ok := x.Local(f).(*stream)
	if !ok {
		return
	}
	requests, responses := x.Record.RequestMessages, x.Record.ResponseMessages
	if x.GRPCMessages != nil { // the filter that counts comes later in the chain
		requests, responses = x.GRPCMessages.Requests.Load(), x.GRPCMessages.Responses.Load()
	}
	f.streams.untrack(s, x.Record, requests, responses)
	x.SetLocal(f, nil)
}

type networkFilter struct {
	filter.Named
	filter.NoteList
	chain *metrics.Chain

	mu       sync.Mutex
	sessions map[sessionKey]*session
}

// sessionKey is what stays the same in all reports of a session.
type sessionKey struct {
	connection uint64
	start      time.Time
}

// session is an open session. Reports about one come one after the other.
type session struct {
	metrics.Connection
	lastReport time.Duration // of the last report, since the session began
}

// Connect lets everybody pass.
func (f *networkFilter) Connect(*filter.Conn) *filter.Denial { return nil }

// Interval is the configuration's tcp_reporting_duration.
func (f *networkFilter) Interval() time.Duration { return f.chain.ReportingInterval() }

// Report counts a session. One that is first heard of when it goes on, or at its end, is counted as opened then.
func (f *networkFilter) Report(r *telemetry.Record, phase filter.SessionPhase) {
	k := sessionKey{r.ConnectionID, r.Start}
	f.mu.Lock()
	s := f.sessions[k]
	f.mu.Unlock()
	if s == nil {
		s = &session{Connection: f.chain.OpenTCP(r)}
		if phase != filter.SessionClosed {
			f.mu.Lock()
			f.sessions[k] = s
			f.mu.Unlock()
		}
	}
	switch phase {
	case filter.SessionOngoing:
		// The caller's clock ticks unevenly: a tick that is a little early is not left out.
		interval := f.chain.ReportingInterval()
		if d, _ := r.Duration.Get(); interval > 0 && d-s.lastReport >= interval-interval/10 {
			s.lastReport = d
			s.Connection.Report(r)
		}
	case filter.SessionClosed:
		s.Connection.Close(r)
		f.mu.Lock()
		delete(f.sessions, k)
		f.mu.Unlock()
	}
}
