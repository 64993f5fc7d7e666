// Package fault delays and aborts requests, on purpose.
//
// What it does: holds a share of the requests back for a while, then answers a share of them itself. Both are drawn for each
// request, independently.
//
// Configured by: envoy.extensions.filters.http.fault.v3.HTTPFault at the filter, and the same message at a route in its place:
// delay (fixed_delay, header_delay), abort (http_status, grpc_status, header_abort, response_body), their percentage,
// downstream_nodes, max_active_faults, filter_metadata. The request headers x-envoy-fault-delay-request (milliseconds),
// x-envoy-fault-abort-request, x-envoy-fault-abort-grpc-request and the …-percentage of both count only with header_delay and
// header_abort, and can make a percentage smaller, never larger.
//
// Refuses: headers and upstream_cluster, without which more requests would be hit than was asked for. Notes:
// response_rate_limit, and the runtime keys, since there is no runtime.
//
// Writes: response flags DI and FI; for an abort body "fault filter abort" and details fault_filter_abort; filter_metadata under
// the filter's name; counters http.fault.delays_injected, aborts_injected, faults_overflow, and gauge active_faults.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package fault

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"

	faultv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/fault/v3"
)

// HTTP returns the compiler. Counters go to stats.
func HTTP(stats *metrics.Stats) filter.Compiler[filter.HTTP] { return newCompiler(stats, rand.Uint64N) }

func newCompiler(stats *metrics.Stats, randN func(n uint64) uint64) filter.Compiler[filter.HTTP] {
	out := filter.NewCompiler(func(name filter.Named, c *faultv3.HTTPFault) (filter.HTTP, error) {
		s, err := compile(c)
		if err != nil {
			return nil, err
		}
		return &httpFilter{
			Named: name, settings: s, randN: randN,
			delays: stats.Counter("http.fault.delays_injected"), aborts: stats.Counter("http.fault.aborts_injected"),
			overflows:   stats.Counter("http.fault.faults_overflow"),
			activeGauge: stats.Gauge("http.fault.active_faults"),
		}, nil
	})
	return filter.WithPerRoute(out, compile)
}

// settings are one configuration.
type settings struct {
	filter.NoteList
	delay           *delayFault // nil: none
	abort           *abortFault
	downstreamNodes []string // x-envoy-downstream-service-node must be one of these, unless there are none
	maxActive       int64    // -1: no limit, which is Envoy's default
	metadata        *structpb.Struct
}

type delayFault struct {
	fixed    time.Duration
	byHeader bool
	fraction callout.Fraction
}

type abortFault struct {
	status     int // HTTP; 0: see grpc
	grpcStatus telemetry.GRPCStatus
	byHeader   bool
	body       string
	fraction   callout.Fraction
}

func compile(c *faultv3.HTTPFault) (*settings, error) {
	if len(c.GetHeaders()) > 0 {
		return nil, errors.New("headers: not supported; match the headers in the route instead")
	}
	if c.GetUpstreamCluster() != "" {
		return nil, errors.New("upstream_cluster: not supported; set the fault on the route to that cluster instead")
	}
	s := &settings{downstreamNodes: c.GetDownstreamNodes(), maxActive: -1, metadata: c.GetFilterMetadata()}
	if m := c.GetMaxActiveFaults(); m != nil {
		s.maxActive = int64(m.GetValue())
	}
	if d := c.GetDelay(); d != nil {
		s.delay = &delayFault{
			fixed: d.GetFixedDelay().AsDuration(), byHeader: d.GetHeaderDelay() != nil,
			fraction: callout.NewFraction(d.GetPercentage()),
		}
	}
	if a := c.GetAbort(); a != nil {
		s.abort = newAbortFault(a)
	}
	if c.GetResponseRateLimit() != nil {
		s.NoteList = append(s.NoteList, "response_rate_limit: not supported; responses are not throttled")
	}
	for _, key := range []struct{ field, value string }{
		{"delay_percent_runtime", c.GetDelayPercentRuntime()}, {"abort_percent_runtime", c.GetAbortPercentRuntime()},
		{"delay_duration_runtime", c.GetDelayDurationRuntime()},
		{"abort_http_status_runtime", c.GetAbortHttpStatusRuntime()},
		{"abort_grpc_status_runtime", c.GetAbortGrpcStatusRuntime()},
		{"max_active_faults_runtime", c.GetMaxActiveFaultsRuntime()},
	} {
		if key.value != "" {
			s.NoteList = append(s.NoteList, key.field+": Envoy runtime keys are not supported")
		}
	}
	return s, nil
}

// newAbort reads one that has exactly one kind of error: the rules of its message see to that.
func newAbortFault(c *faultv3.FaultAbort) *abortFault {
	a := &abortFault{
		status: int(c.GetHttpStatus()), byHeader: c.GetHeaderAbort() != nil,
		body: cmp.Or(c.GetResponseBody(), "fault filter abort"), fraction: callout.NewFraction(c.GetPercentage()),
	}
	if kind, ok := c.GetErrorType().(*faultv3.FaultAbort_GrpcStatus); ok { // its 0 is a status, too
		a.grpcStatus = telemetry.GRPC(kind.GrpcStatus)
	}
	return a
}

// hits draws. A header may make the share smaller.
func shouldInject(s callout.Fraction, x *filter.Exchange, header string, randN func(uint64) uint64) bool {
	if header != "" {
		if v, ok := parseUintHeader(x, header, 32); ok {
			s.Numerator = min(s.Numerator, v)
		}
	}
	return s.SampleWith(randN)
}

// number reads the first value of a request header as a number.
func parseUintHeader(x *filter.Exchange, header string, bits int) (uint64, bool) {
	v, ok := x.Request.Get(header)
	if !ok {
		return 0, false
	}
	n, err := strconv.ParseUint(v, 10, bits)
	return n, err == nil
}

// duration is how long to hold a request back; 0: not at all.
func (d *delayFault) delayFor(x *filter.Exchange, randN func(uint64) uint64) time.Duration {
	switch {
	case d == nil:
		return 0
	case !d.byHeader:
		if !shouldInject(d.fraction, x, "", randN) {
			return 0
		}
		return d.fixed.Truncate(time.Millisecond) // Envoy counts milliseconds
	}
	ms, ok := parseUintHeader(x, "x-envoy-fault-delay-request", 32) // 49 days are enough
	if !ok || !shouldInject(d.fraction, x, "x-envoy-fault-delay-request-percentage", randN) {
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}

// reply is the answer to give; ok is false when the request is to go on.
func (a *abortFault) replyFor(x *filter.Exchange, randN func(uint64) uint64) (r filter.Reply, ok bool) {
	if a == nil {
		return r, false
	}
	r = filter.Reply{
		Status: a.status, GRPCStatus: a.grpcStatus, Body: a.body,
		Details: "fault_filter_abort", Flag: telemetry.FlagFaultInjected, Cause: failures.FaultInjected,
	}
	percentage := ""
	if a.byHeader {
		percentage = "x-envoy-fault-abort-request-percentage"
		if code, present := parseUintHeader(x, "x-envoy-fault-abort-grpc-request", 31); present {
			r.GRPCStatus = telemetry.GRPC(uint32(code))
		} else if code, present := parseUintHeader(x, "x-envoy-fault-abort-request", 32); present &&
			code >= 200 && code < 600 {
			r.Status = int(code)
		} else {
			return r, false
		}
	}
	if _, grpc := r.GRPCStatus.Code(); grpc {
		r.Status = 200 // as in Envoy, whoever asks
	}
	return r, shouldInject(a.fraction, x, percentage, randN)
}

type httpFilter struct {
	filter.Named
	*settings
	randN                     func(n uint64) uint64
	activeFaults              atomic.Int64 // requests of this filter with a fault, until they are over
	delays, aborts, overflows *metrics.Counter
	activeGauge               *metrics.Gauge
}

// Request delays, then aborts.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	s := filter.PerRouteOr(x, f.Name(), f.settings)
	if s.delay == nil && s.abort == nil {
		return filter.Continue
	}
	if s.maxActive >= 0 && f.activeFaults.Load() >= s.maxActive { // fuzzy under concurrency, as in Envoy
		f.overflows.Inc()
		return filter.Continue
	}
	if len(s.downstreamNodes) > 0 {
		if node, _ := x.Request.Get("x-envoy-downstream-service-node"); !slices.Contains(s.downstreamNodes, node) {
			return filter.Continue
		}
	}
	if d := s.delay.delayFor(x, f.randN); d > 0 {
		f.recordFault(x, s, telemetry.FlagDelayInjected, f.delays)
		if !x.Wait(d) {
			return filter.Continue // nobody is left to answer
		}
	}
	r, ok := s.abort.replyFor(x, f.randN)
	if !ok {
		return filter.Continue
	}
	f.recordFault(x, s, telemetry.FlagFaultInjected, f.aborts)
	return x.Reply(r)
}

// inject notes a fault. Several of one request count as one that is active.
func (f *httpFilter) recordFault(x *filter.Exchange, s *settings, flag telemetry.Flag, count *metrics.Counter) {
	count.Inc()
	x.Record.Flags.Set(flag)
	if s.metadata != nil {
		x.Metadata.Merge(f.Name(), s.metadata)
	}
	if x.Local(f) == nil {
		x.SetLocal(f, true)
		f.activeFaults.Add(1)
		f.activeGauge.Add(1)
	}
}

// Finish ends the fault.
func (f *httpFilter) Finish(x *filter.Exchange) {
	if x.Local(f) != nil {
		x.SetLocal(f, nil)
		f.activeFaults.Add(-1)
		f.activeGauge.Add(-1)
	}
}
