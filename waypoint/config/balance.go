package config

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/program"
	"github.com/gowaypoint/gowaypoint/waypoint/setting"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// circuitBreakers reads the thresholds of default priority; no route of a waypoint has the other.
func circuitBreakers(c *clusterv3.CircuitBreakers) program.CircuitBreakers {
	out := program.CircuitBreakers{MaxConnections: 1024, MaxPending: 1024, MaxRequests: 1024, MaxRetries: 3} // Envoy's defaults
	for _, t := range c.GetThresholds() {
		if t.GetPriority() != corev3.RoutingPriority_DEFAULT {
			continue
		}
		out.MaxConnections = setting.Or(t.GetMaxConnections(), out.MaxConnections)
		out.MaxPending = setting.Or(t.GetMaxPendingRequests(), out.MaxPending)
		out.MaxRequests = setting.Or(t.GetMaxRequests(), out.MaxRequests)
		out.MaxRetries = setting.Or(t.GetMaxRetries(), out.MaxRetries)
		if b := t.GetRetryBudget(); b != nil {
			out.RetryBudget = &program.RetryBudget{Percent: setting.Or(b.GetBudgetPercent(), 20), MinConcurrency: setting.Or(b.GetMinRetryConcurrency(), 3)}
		}
		break // Envoy takes the first of a priority
	}
	return out
}

// outlierDetection fills in Envoy's defaults: the message counts even if it is empty.
func outlierDetection(o *clusterv3.OutlierDetection) *program.OutlierDetection {
	if o == nil {
		return nil
	}
	out := &program.OutlierDetection{
		Consecutive5xx:                setting.Or(o.GetConsecutive_5Xx(), 5),
		EnforceConsecutive5xx:         setting.Or(o.GetEnforcingConsecutive_5Xx(), 100),
		ConsecutiveGatewayFailure:     setting.Or(o.GetConsecutiveGatewayFailure(), 5),
		EnforceGatewayFailure:         setting.Or(o.GetEnforcingConsecutiveGatewayFailure(), 0),
		SplitLocalOrigin:              o.GetSplitExternalLocalOriginErrors(),
		ConsecutiveLocalOriginFailure: setting.Or(o.GetConsecutiveLocalOriginFailure(), 5),
		EnforceLocalOrigin:            setting.Or(o.GetEnforcingConsecutiveLocalOriginFailure(), 100),
		Interval:                      setting.Duration(o.GetInterval(), 10*time.Second),
		BaseEjectionTime:              setting.Duration(o.GetBaseEjectionTime(), 30*time.Second),
		MaxEjectionPercent:            setting.Or(o.GetMaxEjectionPercent(), 10),
		BoundsSilence:                 o.GetMaxEjectionPercent() != nil,
	}
	if enforce, local := o.GetEnforcingFailurePercentage().GetValue(), o.GetEnforcingFailurePercentageLocalOrigin().GetValue(); enforce+local > 0 {
		out.FailurePercentage = &program.FailurePercentage{
			Threshold:    setting.Or(o.GetFailurePercentageThreshold(), 85),
			MinRequests:  setting.Or(o.GetFailurePercentageRequestVolume(), 50),
			MinHosts:     setting.Or(o.GetFailurePercentageMinimumHosts(), 5),
			Enforce:      enforce,
			EnforceLocal: local,
		}
	}
	// Envoy: max_ejection_time is 300 s, or base_ejection_time if that is longer.
	out.MaxEjectionTime = setting.Duration(o.GetMaxEjectionTime(), max(300*time.Second, out.BaseEjectionTime))
	return out
}
