package tracing

import (
	"cmp"
	"sync/atomic"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	samplersv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/tracers/opentelemetry/samplers/v3"
)

// defaultRootSpansPerMinute is the default root_spans_per_minute of Envoy's
// Dynatrace sampler.
const defaultRootSpansPerMinute = 1000

// dynatraceMaxTracesPerMinute returns the number of traces per minute that the
// Dynatrace sampler s allows to start at this proxy. It returns 0, meaning no
// limit, for any other sampler. With the Dynatrace sampler, istiod configures
// 100% sampling and relies on the sampler to reduce the rate.
func dynatraceMaxTracesPerMinute(s *corev3.TypedExtensionConfig) uint32 {
	c := &samplersv3.DynatraceSamplerConfig{}
	if !s.GetTypedConfig().MessageIs(c) || s.GetTypedConfig().UnmarshalTo(c) != nil {
		return 0
	}
	return cmp.Or(c.GetRootSpansPerMinute(), defaultRootSpansPerMinute)
}

// A rootSpanLimiter limits how many new traces the proxy starts per minute. It
// counts the requests in the current minute that could start a trace, and
// samples fewer of them as the count grows. The zero value is ready to use and
// is safe for concurrent use.
type rootSpanLimiter struct{ currentMinute, requestCount atomic.Int64 }

// shouldSample reports whether a request should start a new sampled trace. It
// keeps the number of new traces per minute near or below perMinute.
//
// In each minute, the first perMinute/2 requests are all sampled. Half of the
// next perMinute/2 requests are sampled, then a quarter, and so on. The low
// bits of random, which is derived from the trace ID, select which requests
// those are.
func (r *rootSpanLimiter) shouldSample(perMinute uint32, now time.Time, random uint64) bool {
	minute := now.Unix() / 60
	if last := r.currentMinute.Load(); last != minute && r.currentMinute.CompareAndSwap(last, minute) {
		r.requestCount.Store(0)
	}
	// The count is never negative.
	halvings := min(uint64(r.requestCount.Add(1)-1)/uint64(max(perMinute/2, 1)), 63)
	return random&(1<<halvings-1) == 0
}
