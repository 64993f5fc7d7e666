package tracing

import (
	"cmp"
	"sync/atomic"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	samplersv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/tracers/opentelemetry/samplers/v3"
)

// defaultRootsPerMinute is that of Envoy's sampler for Dynatrace.
const defaultRootsPerMinute = 1000

// rootsPerMinute is how many traces may begin here in a minute by the sampler of Dynatrace; 0: any number. With that sampler istiod has all
// requests sampled, and leaves it to the sampler to be choosy.
func rootSpanLimit(s *corev3.TypedExtensionConfig) uint32 {
	c := &samplersv3.DynatraceSamplerConfig{}
	if !s.GetTypedConfig().MessageIs(c) || s.GetTypedConfig().UnmarshalTo(c) != nil {
		return 0
	}
	return cmp.Or(c.GetRootSpansPerMinute(), defaultRootsPerMinute)
}

// roots counts the requests of a minute that a trace could begin with. The zero roots is usable, by any number of goroutines.
type rootSpanLimiter struct{ minute, count atomic.Int64 }

// take tells whether a trace begins. Of the first requests of a minute all do, up to half of what is allowed; of as many again half of them
// do, then a quarter, and so on. random is the trace's, of which the lowest bits decide.
func (r *rootSpanLimiter) shouldSample(perMinute uint32, now time.Time, random uint64) bool {
	minute := now.Unix() / 60
	if last := r.minute.Load(); last != minute && r.minute.CompareAndSwap(last, minute) {
		r.count.Store(0)
	}
	halvings := min(uint64(r.count.Add(1)-1)/uint64(max(perMinute/2, 1)), 63) //nolint:gosec // it is not negative
	return random&(1<<halvings-1) == 0
}
