package localratelimit

import (
	"fmt"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"

	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/local_ratelimit/v3"
)

// NewNetworkFilterCompiler returns the compiler of the network filter. Each new
// connection takes a token and is closed if none is available. Connections that
// were already open when the filter was added or changed take no token.
//
// The filter is configured by
// envoy.extensions.filters.network.local_ratelimit.v3.LocalRateLimit and
// accepts every configuration that Envoy accepts. A rejected connection has the
// details local_ratelimit_close_over_limit and is counted in
// local_rate_limit.<stat_prefix>.rate_limited.
func NewNetworkFilterCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.NetworkFilter] {
	shared := &filter.WeakMap[string, bucket]{} // by share_key and token_bucket
	return filter.NewCompiler(
		func(name filter.Named, c *networkv3.LocalRateLimit) (filter.NetworkFilter, error) {
			s, err := newBucketConfig(c.GetTokenBucket())
			if err != nil {
				return nil, err
			}
			return &networkFilter{
				Named:        name,
				bucket:       sharedBucket(shared, c.GetShareKey(), s),
				disabled:     !callout.FeatureEnabled(c.GetRuntimeEnabled()),
				limitedConns: stats.EnvoyCounter("local_rate_limit." + c.GetStatPrefix() + ".rate_limited"),
			}, nil
		})
}

// sharedBucket returns the bucket shared by all filters with the given
// share_key and bucket configuration. If key is empty, it returns a new,
// unshared bucket.
func sharedBucket(shared *filter.WeakMap[string, bucket], key string, z bucketConfig) *bucket {
	create := func() (*bucket, error) { return newBucket(z, monotonicNow()), nil }
	if key == "" {
		b, _ := create()
		return b
	}
	b, _ := shared.GetOrCreate(fmt.Sprint(key, "\x00", z), create)
	return b
}

var processStart = time.Now()

func monotonicNow() time.Duration { return time.Since(processStart) }

type networkFilter struct {
	filter.Named
	bucket       *bucket
	disabled     bool
	limitedConns *metrics.Counter
}

func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	if f.disabled || !c.MarkCounted(f) || f.bucket.tryTakeTokens(1, monotonicNow()) {
		return nil
	}
	f.limitedConns.Inc()
	return &filter.Denial{
		TerminationDetails: "local_ratelimit_close_over_limit",
		Cause:              failures.RateLimited,
		Reason:             "the connection rate exceeds the limit of filter " + f.Name(),
	}
}
