package config

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// compileCircuitBreakers returns the thresholds for the default priority. A
// waypoint's routes never use high priority.
func compileCircuitBreakers(c *clusterv3.CircuitBreakers) compiled.CircuitBreakers {
	// Envoy's defaults.
	out := compiled.CircuitBreakers{MaxConnections: 1024, MaxPending: 1024, MaxRequests: 1024, MaxRetries: 3}
	for _, t := range c.GetThresholds() {
		if t.GetPriority() != corev3.RoutingPriority_DEFAULT {
			continue
		}
		out.MaxConnections = xdsvalue.ValueOr(t.GetMaxConnections(), out.MaxConnections)
		out.MaxPending = xdsvalue.ValueOr(t.GetMaxPendingRequests(), out.MaxPending)
		out.MaxRequests = xdsvalue.ValueOr(t.GetMaxRequests(), out.MaxRequests)
		out.MaxRetries = xdsvalue.ValueOr(t.GetMaxRetries(), out.MaxRetries)
		if b := t.GetRetryBudget(); b != nil {
			out.RetryBudget = &compiled.RetryBudget{
				Percent:        xdsvalue.ValueOr(b.GetBudgetPercent(), 20),
				MinConcurrency: xdsvalue.ValueOr(b.GetMinRetryConcurrency(), 3),
			}
		}
		break // Envoy uses the first entry per priority
	}
	return out
}

// compileOutlierDetection compiles o and fills in Envoy's defaults. An empty
// message enables outlier detection; nil disables it.
func compileOutlierDetection(o *clusterv3.OutlierDetection) *compiled.OutlierDetection {
	if o == nil {
		return nil
	}
	out := &compiled.OutlierDetection{
		Consecutive5xx:                xdsvalue.ValueOr(o.GetConsecutive_5Xx(), 5),
		EnforceConsecutive5xx:         xdsvalue.ValueOr(o.GetEnforcingConsecutive_5Xx(), 100),
		ConsecutiveGatewayFailure:     xdsvalue.ValueOr(o.GetConsecutiveGatewayFailure(), 5),
		EnforceGatewayFailure:         xdsvalue.ValueOr(o.GetEnforcingConsecutiveGatewayFailure(), 0),
		SplitLocalOrigin:              o.GetSplitExternalLocalOriginErrors(),
		ConsecutiveLocalOriginFailure: xdsvalue.ValueOr(o.GetConsecutiveLocalOriginFailure(), 5),
		EnforceLocalOrigin:            xdsvalue.ValueOr(o.GetEnforcingConsecutiveLocalOriginFailure(), 100),
		Interval:                      xdsvalue.DurationOr(o.GetInterval(), 10*time.Second),
		BaseEjectionTime:              xdsvalue.DurationOr(o.GetBaseEjectionTime(), 30*time.Second),
		MaxEjectionPercent:            xdsvalue.ValueOr(o.GetMaxEjectionPercent(), 10),
		LimitsUnresponsive:            o.GetMaxEjectionPercent() != nil,
	}
	enforce, local := o.GetEnforcingFailurePercentage().GetValue(),
		o.GetEnforcingFailurePercentageLocalOrigin().GetValue()
	if enforce+local > 0 {
		out.FailurePercentage = &compiled.FailurePercentage{
			Threshold:    xdsvalue.ValueOr(o.GetFailurePercentageThreshold(), 85),
			MinRequests:  xdsvalue.ValueOr(o.GetFailurePercentageRequestVolume(), 50),
			MinHosts:     xdsvalue.ValueOr(o.GetFailurePercentageMinimumHosts(), 5),
			Enforce:      enforce,
			EnforceLocal: local,
		}
	}
	// Envoy's default for max_ejection_time is 300 s, or base_ejection_time if
	// that is longer.
	out.MaxEjectionTime = xdsvalue.DurationOr(o.GetMaxEjectionTime(), max(300*time.Second, out.BaseEjectionTime))
	return out
}
