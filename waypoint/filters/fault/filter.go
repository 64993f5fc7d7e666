// Package fault implements Envoy's fault injection filter.
//
// The filter delays a percentage of requests, and then aborts a percentage of
// requests with a local reply. The two decisions are made independently for
// each request.
//
// The filter is configured by envoy.extensions.filters.http.fault.v3.HTTPFault,
// and a route can replace that configuration. These fields are supported:
//   - delay, with fixed_delay, header_delay and percentage
//   - abort, with http_status, grpc_status, header_abort, response_body and
//     percentage
//   - downstream_nodes, max_active_faults and filter_metadata
//
// The request headers x-envoy-fault-delay-request (in milliseconds),
// x-envoy-fault-abort-request and x-envoy-fault-abort-grpc-request apply only
// with header_delay or header_abort. So do the corresponding -percentage
// headers, which can lower the configured percentage but never raise it.
//
// The proxy fails closed on headers and upstream_cluster, because ignoring them
// would inject faults into more requests than intended. It reports and ignores
// response_rate_limit and the runtime keys.
//
// The filter sets the response flags DI and FI, and writes filter_metadata to
// the dynamic metadata under the filter's name. An aborted request gets the
// body "fault filter abort" and the details fault_filter_abort. The metrics are
// the counters http.fault.delays_injected, aborts_injected and faults_overflow,
// and the gauge active_faults.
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

// NewHTTPCompiler returns the filter's compiler. The filter registers its
// metrics in stats.
func NewHTTPCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	return newCompiler(stats, rand.Uint64N)
}

func newCompiler(stats *metrics.Stats, randN func(n uint64) uint64) filter.ConfigCompiler[filter.HTTPFilter] {
	out := filter.NewCompiler(func(name filter.Named, c *faultv3.HTTPFault) (filter.HTTPFilter, error) {
		s, err := compile(c)
		if err != nil {
			return nil, err
		}
		return &httpFilter{
			Named:              name,
			faultSettings:      s,
			randN:              randN,
			injectedDelayCount: stats.Counter("http.fault.delays_injected"),
			injectedAbortCount: stats.Counter("http.fault.aborts_injected"),
			faultOverflows:     stats.Counter("http.fault.faults_overflow"),
			activeFaultsGauge:  stats.Gauge("http.fault.active_faults"),
		}, nil
	})
	return filter.WithPerRouteConfig(out, compile)
}

// faultSettings is a compiled HTTPFault message.
type faultSettings struct {
	filter.ConfigWarningList
	delay *delayFault // nil if no delay is configured
	abort *abortFault
	// downstreamNodes, if not empty, restricts faults to requests whose
	// x-envoy-downstream-service-node header is in the list.
	downstreamNodes []string
	maxActiveFaults int64 // -1 for no limit, Envoy's default
	metadata        *structpb.Struct
}

type delayFault struct {
	fixedDelay       time.Duration
	headerControlled bool
	fraction         callout.RequestFraction
}

type abortFault struct {
	status           int // HTTP status, or 0 if grpcStatus is used
	grpcStatus       telemetry.GRPCStatus
	headerControlled bool
	body             string
	fraction         callout.RequestFraction
}

func compile(c *faultv3.HTTPFault) (*faultSettings, error) {
	if len(c.GetHeaders()) > 0 {
		return nil, errors.New("headers: not supported; match the headers in the route instead")
	}
	if c.GetUpstreamCluster() != "" {
		return nil, errors.New("upstream_cluster: not supported; set the fault on the route to that cluster instead")
	}
	s := &faultSettings{downstreamNodes: c.GetDownstreamNodes(), maxActiveFaults: -1, metadata: c.GetFilterMetadata()}
	if m := c.GetMaxActiveFaults(); m != nil {
		s.maxActiveFaults = int64(m.GetValue())
	}
	if d := c.GetDelay(); d != nil {
		s.delay = &delayFault{
			fixedDelay:       d.GetFixedDelay().AsDuration(),
			headerControlled: d.GetHeaderDelay() != nil,
			fraction:         callout.RequestFractionFromProto(d.GetPercentage()),
		}
	}
	if a := c.GetAbort(); a != nil {
		s.abort = newAbortFault(a)
	}
	if c.GetResponseRateLimit() != nil {
		s.ConfigWarningList = append(s.ConfigWarningList, "response_rate_limit: not supported; responses are not throttled")
	}
	for _, key := range []struct{ field, value string }{
		{"delay_percent_runtime", c.GetDelayPercentRuntime()}, {"abort_percent_runtime", c.GetAbortPercentRuntime()},
		{"delay_duration_runtime", c.GetDelayDurationRuntime()},
		{"abort_http_status_runtime", c.GetAbortHttpStatusRuntime()},
		{"abort_grpc_status_runtime", c.GetAbortGrpcStatusRuntime()},
		{"max_active_faults_runtime", c.GetMaxActiveFaultsRuntime()},
	} {
		if key.value != "" {
			s.ConfigWarningList = append(s.ConfigWarningList, key.field+": Envoy runtime keys are not supported")
		}
	}
	return s, nil
}

// newAbortFault compiles c. Protobuf validation has already ensured that c has
// exactly one error type.
func newAbortFault(c *faultv3.FaultAbort) *abortFault {
	a := &abortFault{
		status:           int(c.GetHttpStatus()),
		headerControlled: c.GetHeaderAbort() != nil,
		body:             cmp.Or(c.GetResponseBody(), "fault filter abort"),
		fraction:         callout.RequestFractionFromProto(c.GetPercentage()),
	}
	// 0 is a valid gRPC status.
	if kind, ok := c.GetErrorType().(*faultv3.FaultAbort_GrpcStatus); ok {
		a.grpcStatus = telemetry.GRPC(kind.GrpcStatus)
	}
	return a
}

// shouldInject randomly decides whether to inject a fault, with probability f.
// If header is not empty, it names a request header with which the client can
// lower the probability.
func shouldInject(f callout.RequestFraction, x *filter.Exchange, header string, randN func(uint64) uint64) bool {
	if header != "" {
		if v, ok := parseUintHeader(x, header, 32); ok {
			f.Numerator = min(f.Numerator, v)
		}
	}
	return f.SampleWithRand(randN)
}

// parseUintHeader parses the first value of a request header as an unsigned
// integer of the given bit size. It returns false if the header is missing or
// invalid.
func parseUintHeader(x *filter.Exchange, header string, bits int) (uint64, bool) {
	v, ok := x.Request.Get(header)
	if !ok {
		return 0, false
	}
	n, err := strconv.ParseUint(v, 10, bits)
	return n, err == nil
}

// delayFor returns the delay to inject into the request x, or 0 for no delay. d
// may be nil.
func (d *delayFault) delayFor(x *filter.Exchange, randN func(uint64) uint64) time.Duration {
	switch {
	case d == nil:
		return 0
	case !d.headerControlled:
		if !shouldInject(d.fraction, x, "", randN) {
			return 0
		}
		return d.fixedDelay.Truncate(time.Millisecond) // Envoy uses whole milliseconds
	}
	ms, ok := parseUintHeader(x, "x-envoy-fault-delay-request", 32) // 32 bits allow up to 49 days
	if !ok || !shouldInject(d.fraction, x, "x-envoy-fault-delay-request-percentage", randN) {
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}

// replyFor returns the local reply with which to abort the request x. ok is
// false if the request should continue. a may be nil.
func (a *abortFault) replyFor(x *filter.Exchange, randN func(uint64) uint64) (r filter.Reply, ok bool) {
	if a == nil {
		return r, false
	}
	r = filter.Reply{
		Status:       a.status,
		GRPCStatus:   a.grpcStatus,
		Body:         a.body,
		Details:      "fault_filter_abort",
		ResponseFlag: telemetry.FlagFaultInjected,
		Cause:        failures.FaultInjected,
	}
	percentage := ""
	if a.headerControlled {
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
		r.Status = 200 // as in Envoy, even for non-gRPC clients
	}
	return r, shouldInject(a.fraction, x, percentage, randN)
}

type httpFilter struct {
	filter.Named
	*faultSettings
	randN func(n uint64) uint64
	// Unfinished requests with a fault.
	activeFaults                                           atomic.Int64
	injectedDelayCount, injectedAbortCount, faultOverflows *metrics.Counter
	activeFaultsGauge                                      *metrics.Gauge
}

// Request injects the configured delay and then the configured abort.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	s := filter.PerRouteOr(x, f.Name(), f.faultSettings)
	if s.delay == nil && s.abort == nil {
		return filter.Continue
	}
	// Approximate under concurrency, as in Envoy.
	if s.maxActiveFaults >= 0 && f.activeFaults.Load() >= s.maxActiveFaults {
		f.faultOverflows.Inc()
		return filter.Continue
	}
	if len(s.downstreamNodes) > 0 {
		if node, _ := x.Request.Get("x-envoy-downstream-service-node"); !slices.Contains(s.downstreamNodes, node) {
			return filter.Continue
		}
	}
	if d := s.delay.delayFor(x, f.randN); d > 0 {
		f.recordFault(x, s, telemetry.FlagDelayInjected, f.injectedDelayCount)
		if !x.SleepUnlessAborted(d) {
			return filter.Continue // the request was aborted while waiting
		}
	}
	r, ok := s.abort.replyFor(x, f.randN)
	if !ok {
		return filter.Continue
	}
	f.recordFault(x, s, telemetry.FlagFaultInjected, f.injectedAbortCount)
	return x.SendLocalReply(r)
}

// recordFault records an injected fault in the counters, response flags and
// metadata. Several faults in one request count as one active fault.
func (f *httpFilter) recordFault(x *filter.Exchange, s *faultSettings, flag telemetry.Flag, count *metrics.Counter) {
	count.Inc()
	x.Record.Flags.Set(flag)
	if s.metadata != nil {
		x.Metadata.Merge(f.Name(), s.metadata)
	}
	if x.PrivateData(f) == nil {
		x.SetPrivateData(f, true)
		f.activeFaults.Add(1)
		f.activeFaultsGauge.Add(1)
	}
}

// Finish removes the request from the count of active faults.
func (f *httpFilter) Finish(x *filter.Exchange) {
	if x.PrivateData(f) != nil {
		x.SetPrivateData(f, nil)
		f.activeFaults.Add(-1)
		f.activeFaultsGauge.Add(-1)
	}
}
