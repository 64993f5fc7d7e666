package controlplane

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// applyTrafficPolicy configures c from a DestinationRule, as istiod does.
func (b *xdsBuilder) applyTrafficPolicy(c *clusterv3.Cluster, policy manifests.TrafficPolicy) {
	balancer := policy.LoadBalancer
	switch {
	case balancer.GetConsistentHash() != nil:
		c.LbPolicy = clusterv3.Cluster_RING_HASH
	case balancer.GetSimple() == networkingv1.LoadBalancerSettings_ROUND_ROBIN:
		c.LbPolicy = clusterv3.Cluster_ROUND_ROBIN
	case balancer.GetSimple() == networkingv1.LoadBalancerSettings_RANDOM:
		c.LbPolicy = clusterv3.Cluster_RANDOM
	}
	b.applyConnectionPool(c, policy.ConnectionPool)
	if o := policy.OutlierDetection; o != nil {
		c.OutlierDetection = &clusterv3.OutlierDetection{
			Interval:             o.GetInterval(),
			BaseEjectionTime:     o.GetBaseEjectionTime(),
			MaxEjectionPercent:   uint32IfPositive(o.GetMaxEjectionPercent()),
			EnforcingSuccessRate: wrapperspb.UInt32(0),
		}
		out := c.OutlierDetection
		out.Consecutive_5Xx, out.EnforcingConsecutive_5Xx = outlierErrorThreshold(o.GetConsecutive_5XxErrors())
		out.ConsecutiveGatewayFailure, out.EnforcingConsecutiveGatewayFailure = outlierErrorThreshold(
			o.GetConsecutiveGatewayErrors())
		c.CommonLbConfig.HealthyPanicThreshold = &typev3.Percent{Value: float64(o.GetMinHealthPercent())}
	}
}

func (b *xdsBuilder) applyConnectionPool(c *clusterv3.Cluster, pool *networkingv1.ConnectionPoolSettings) {
	tcp := pool.GetTcp()
	http := pool.GetHttp()
	limits := c.CircuitBreakers.Thresholds[0]
	c.ConnectTimeout = cmp.Or(tcp.GetConnectTimeout(), c.ConnectTimeout)
	limits.MaxConnections = cmp.Or(uint32IfPositive(tcp.GetMaxConnections()), limits.MaxConnections)
	limits.MaxPendingRequests = cmp.Or(uint32IfPositive(http.GetHttp1MaxPendingRequests()), limits.MaxPendingRequests)
	limits.MaxRequests = cmp.Or(uint32IfPositive(http.GetHttp2MaxRequests()), limits.MaxRequests)
	limits.MaxRetries = cmp.Or(uint32IfPositive(http.GetMaxRetries()), limits.MaxRetries)
	if http.GetIdleTimeout() == nil && http.GetMaxRequestsPerConnection() <= 0 {
		return
	}
	options := &upstreamv3.HttpProtocolOptions{
		UpstreamProtocolOptions: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_{
			ExplicitHttpConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig{
				ProtocolConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_HttpProtocolOptions{
					HttpProtocolOptions: &corev3.Http1ProtocolOptions{},
				},
			},
		},
	}
	if existing := c.TypedExtensionProtocolOptions[httpProtocolOptionsName]; existing != nil {
		b.recordError(existing.UnmarshalTo(options))
	}
	options.CommonHttpProtocolOptions = &corev3.HttpProtocolOptions{
		IdleTimeout:              http.GetIdleTimeout(),
		MaxRequestsPerConnection: uint32IfPositive(http.GetMaxRequestsPerConnection()),
	}
	c.TypedExtensionProtocolOptions = map[string]*anypb.Any{httpProtocolOptionsName: b.marshalAny(options)}
}

// uint32IfPositive returns n, or nil if n is not positive. Istio uses 0 for
// "not set".
func uint32IfPositive(n int32) *wrapperspb.UInt32Value {
	if n <= 0 {
		return nil
	}
	return wrapperspb.UInt32(uint32(n))
}

// outlierErrorThreshold converts a DestinationRule's count of consecutive
// errors to Envoy's outlier detection threshold and enforcement percentage. A
// count of 0 disables that kind of outlier detection.
func outlierErrorThreshold(count *wrapperspb.UInt32Value) (threshold, enforcing *wrapperspb.UInt32Value) {
	if count == nil {
		return nil, nil
	}
	return count, wrapperspb.UInt32(min(count.GetValue(), 1) * 100)
}

// hashPolicy returns the route's hash policy for consistent hashing, or nil if
// policy does not use it.
func hashPolicy(policy manifests.TrafficPolicy) []*routev3.RouteAction_HashPolicy {
	var out routev3.RouteAction_HashPolicy
	hash := policy.LoadBalancer.GetConsistentHash()
	switch {
	case hash.GetHttpHeaderName() != "":
		out.PolicySpecifier = &routev3.RouteAction_HashPolicy_Header_{
			Header: &routev3.RouteAction_HashPolicy_Header{HeaderName: hash.GetHttpHeaderName()},
		}
	case hash.GetHttpCookie() != nil:
		c := hash.GetHttpCookie()
		out.PolicySpecifier = &routev3.RouteAction_HashPolicy_Cookie_{
			Cookie: &routev3.RouteAction_HashPolicy_Cookie{Name: c.GetName(), Ttl: c.GetTtl(), Path: c.GetPath()},
		}
	case hash.GetUseSourceIp():
		out.PolicySpecifier = &routev3.RouteAction_HashPolicy_ConnectionProperties_{
			ConnectionProperties: &routev3.RouteAction_HashPolicy_ConnectionProperties{SourceIp: true},
		}
	case hash.GetHttpQueryParameterName() != "":
		out.PolicySpecifier = &routev3.RouteAction_HashPolicy_QueryParameter_{
			QueryParameter: &routev3.RouteAction_HashPolicy_QueryParameter{Name: hash.GetHttpQueryParameterName()},
		}
	default:
		return nil
	}
	return []*routev3.RouteAction_HashPolicy{&out}
}

// retryPolicy converts a route's Istio retry settings to an Envoy retry policy.
// Nil settings select Istio's default policy. The result is nil if the settings
// disable retries.
func (b *xdsBuilder) retryPolicy(in *networkingv1.HTTPRetry) *routev3.RetryPolicy {
	out := b.defaultRetryPolicy()
	if in == nil {
		return out
	}
	if in.GetAttempts() <= 0 {
		return nil
	}
	out.NumRetries = uint32IfPositive(in.GetAttempts())
	out.PerTryTimeout = in.GetPerTryTimeout()
	if in.GetBackoff() != nil {
		out.RetryBackOff = &routev3.RetryPolicy_RetryBackOff{BaseInterval: in.GetBackoff()}
	}
	if in.GetRetryOn() == "" {
		return out
	}
	// Istio's retryOn mixes Envoy's conditions with status codes.
	var conditions []string
	for item := range strings.SplitSeq(in.GetRetryOn(), ",") {
		item = strings.TrimSpace(item)
		if code, err := strconv.ParseUint(item, 10, 16); err == nil {
			out.RetriableStatusCodes = append(out.RetriableStatusCodes, uint32(code))
			item = "retriable-status-codes"
		}
		if item != "" && !slices.Contains(conditions, item) {
			conditions = append(conditions, item)
		}
	}
	out.RetryOn = strings.Join(conditions, ",")
	return out
}
