package bench

import "fmt"

// A PerformanceTarget is a limit that one of gowaypoint's benchmark results
// should stay within.
type PerformanceTarget struct {
	// Description names the measurement in the report.
	Description string
	// ScenarioNames lists the scenarios that the value is computed from.
	ScenarioNames []string
	// Unit determines how [PerformanceTarget.FormatValue] prints a value.
	Unit string
	// Limit is the required value. It is a minimum if HigherIsBetter is true,
	// and a maximum otherwise.
	Limit          float64
	HigherIsBetter bool
	// RelativeToEnvoy reports whether the value is a ratio to Envoy's result in
	// the same run. Results that depend on the machine use such ratios.
	RelativeToEnvoy bool
	// NeedsSustainedRate marks a latency target. It has no value if a proxy
	// that it depends on is saturated; see [Sample.IsProxyOverloaded].
	NeedsSustainedRate bool
	// NotEnforcedWithSlack marks a value that varies too much between rounds to
	// be checked in a short run.
	NotEnforcedWithSlack bool

	computeValue computeTargetMetricFunc
}

// A computeTargetMetricFunc computes the value of a performance target for the
// named proxy. It returns false if the report lacks the necessary samples.
type computeTargetMetricFunc func(r *Report, proxyName string) (float64, bool)

// These are the values of [PerformanceTarget.Unit].
const (
	UnitRatio     = "×"
	UnitMicros    = "µs"
	UnitMillis    = "ms"
	UnitMegabytes = "MB"
	UnitMebibytes = "MiB"
	UnitPerReq    = "per request"
)

// PerformanceTargets returns all targets in the order in which the report lists
// them.
func PerformanceTargets() []PerformanceTarget {
	return []PerformanceTarget{
		newTargetRelativeToEnvoy("CPU per request, one request at a time", "1x1", cpuMicros, 0.25),
		newTargetRelativeToEnvoy("CPU per request, 2,000 requests/s", ScenarioSmallRequests, cpuMicros, 0.25),
		newTargetRelativeToEnvoy("CPU per request, 5,000 requests/s", "open-5000", cpuMicros, 0.30),
		newTargetRelativeToEnvoy("CPU per TCP message, 5,000 messages/s", "l4-5000", cpuMicros, 0.35),
		newTargetRelativeToEnvoy("CPU per request, 1 MiB bodies", "bodies-1MiB", cpuMicros, 0.55),
		newTargetRelativeToEnvoy("CPU per request, 396 concurrent requests", Scenario4Conns99Tunnels, cpuMicros, 0.08),
		newTargetRelativeToEnvoy("CPU per request, 100 concurrent requests", "2x50", cpuMicros, 1.0/8),
		newTargetRelativeToEnvoy("CPU per unary gRPC call", ScenarioGRPC, cpuMicros, 1.0/6),
		newTargetRelativeToEnvoy("CPU per request, each with a new tunnel", "churn", cpuMicros, 1.0/6),
		newTargetRelativeToEnvoy("CPU per request with a repeated RS256 token", ScenarioJWT, cpuMicros, 1.0/5),
		{
			Description:   "Extra CPU per request with 10,000 policies instead of 1",
			ScenarioNames: []string{"policies-1", "policies-10000"}, Unit: UnitMicros, Limit: 1,
			computeValue: extraCPUPerRequest("policies-10000", "policies-1"),
		},
		{
			// Envoy has no Istio metrics, so its value covers only access logs
			// and tracing.
			Description:   "CPU with metrics, access logs and 1% tracing, relative to no telemetry",
			ScenarioNames: []string{ScenarioTelemetryOff, ScenarioTelemetryOn}, Unit: UnitRatio, Limit: 1.25,
			computeValue: newRatioToBaselineFunc(ScenarioTelemetryOn, ScenarioTelemetryOff, cpuMicros),
		},
		{
			// This is the highest rate of the series that Envoy sustains on one
			// core. The limit is parity, because pauses of the machine
			// determine this percentile, and even the TCP relay is close to
			// Envoy.
			Description: "P99 latency at 2,000 requests/s", ScenarioNames: []string{"open-2000"},
			Unit: UnitRatio, Limit: 1, RelativeToEnvoy: true, NeedsSustainedRate: true,
			NotEnforcedWithSlack: true, computeValue: ratioToEnvoy("open-2000", p99Millis),
		},
		{
			Description:   "P99 latency with ten stalled downloads on the connection, relative to none",
			ScenarioNames: []string{ScenarioSmallRequests, ScenarioStalledDownloads},
			Unit:          UnitRatio, Limit: 2, NeedsSustainedRate: true,
			computeValue: newRatioToBaselineFunc(ScenarioStalledDownloads, ScenarioSmallRequests, p99Millis),
		},
		{
			Description:   "Speedup from 1 to 2 cores, with one HBONE connection and expensive policies",
			ScenarioNames: []string{ScenarioTwoCoreScaling}, Unit: UnitRatio, Limit: 1.7, HigherIsBetter: true,
			computeValue: medianValue(ScenarioTwoCoreScaling, twoCoreSpeedup),
		},
		// The limit allows for flow-control windows that must grow twice, once
		// on each side of the proxy.
		newUpperLimitTarget("Time to upload 50 MB over a 20 ms round trip, relative to no waypoint",
			ScenarioHighLatencyUpload, transferTimeRelativeToNoProxy, 1.5, UnitRatio),
		newUpperLimitTarget("Time to download 50 MB over a 20 ms round trip, relative to no waypoint",
			ScenarioHighLatencyDownload, transferTimeRelativeToNoProxy, 1.5, UnitRatio),
		newUpperLimitTarget("Resident memory when idle", ScenarioNoTraffic, memoryMB, 30, UnitMegabytes),
		newUpperLimitTarget("Anonymous memory when idle", ScenarioNoTraffic, anonymousMemoryMiB, 15, UnitMebibytes),
		newUpperLimitTarget("Resident memory with 9,900 idle tunnels", ScenarioIdleTunnels, memoryMB, 100, UnitMegabytes),
		newUpperLimitTarget("Peak memory with eight 150 MB downloads", "downloads", memoryMB, 100, UnitMegabytes),
		newUpperLimitTarget("Peak memory with eight slow 150 MB downloads", "downloads-slow", memoryMB, 100, UnitMegabytes),
		newTargetRelativeToEnvoy("Startup time with 10,000 services", ScenarioManyServices, startupSeconds, 1.0/5),
		newTargetRelativeToEnvoy("Resident memory with 10,000 services", ScenarioManyServices, memoryMB, 1.0/4),
		newUpperLimitTarget("Time to apply an endpoint change with 10,000 services",
			ScenarioManyServices, millisToApplyEndpointUpdate, 5, UnitMillis),
		newUpperLimitTarget("Time to add a service to 10,000 services",
			ScenarioManyServices, millisToApplyNewService, 100, UnitMillis),
		newUpperLimitTarget("Allocations per HTTP/1.1 request", Scenario4Conns99Tunnels, allocationsPerRequest, 2, UnitPerReq),
	}
}

// newTargetRelativeToEnvoy returns a target that limits m to a fraction of
// Envoy's value.
func newTargetRelativeToEnvoy(description, scenarioName string, m metric, limit float64) PerformanceTarget {
	return PerformanceTarget{
		Description: description, ScenarioNames: []string{scenarioName}, Unit: UnitRatio, Limit: limit,
		RelativeToEnvoy: true, computeValue: ratioToEnvoy(scenarioName, m),
	}
}

// newUpperLimitTarget returns a target that limits the median of m.
func newUpperLimitTarget(description, scenarioName string, m metric, limit float64, unit string) PerformanceTarget {
	return PerformanceTarget{
		Description: description, ScenarioNames: []string{scenarioName}, Unit: unit, Limit: limit,
		computeValue: medianValue(scenarioName, m),
	}
}

// medianValue computes the median of m over the rounds of a scenario.
func medianValue(scenarioName string, m metric) computeTargetMetricFunc {
	return func(r *Report, proxyName string) (float64, bool) {
		v := r.median(scenarioName, proxyName, m)
		return v, v > 0
	}
}

// ratioToEnvoy computes a proxy's value of m divided by Envoy's.
func ratioToEnvoy(scenarioName string, m metric) computeTargetMetricFunc {
	return func(r *Report, proxyName string) (float64, bool) {
		v := r.metricRatioBetweenProxies(scenarioName, proxyName, ProxyEnvoy, m)
		return v, v > 0
	}
}

// newRatioToBaselineFunc computes a proxy's value of m in one scenario divided
// by its value in a baseline scenario.
func newRatioToBaselineFunc(scenarioName, baselineName string, m metric) computeTargetMetricFunc {
	return func(r *Report, proxyName string) (float64, bool) {
		v := medianRatio(r.samplesOf(scenarioName, proxyName), r.samplesOf(baselineName, proxyName), m)
		return v, v > 0
	}
}

// extraCPUPerRequest computes how many more microseconds of CPU time a request
// costs in one scenario than in a baseline scenario. The result can be
// negative.
func extraCPUPerRequest(scenarioName, baselineName string) computeTargetMetricFunc {
	return func(r *Report, proxyName string) (float64, bool) {
		samples, baseline := r.samplesOf(scenarioName, proxyName), r.samplesOf(baselineName, proxyName)
		extra := medianOfPairedRounds(samples, baseline, func(a, b *Sample) float64 {
			return a.CPUMicrosPerReq - b.CPUMicrosPerReq
		})
		return extra, len(samples) > 0 && len(baseline) > 0
	}
}

// FormatLimit returns the limit with its comparison operator, such as "≤ 30.0
// MB".
func (t PerformanceTarget) FormatLimit() string {
	if t.HigherIsBetter {
		return "≥ " + t.FormatValue(t.Limit)
	}
	return "≤ " + t.FormatValue(t.Limit)
}

// FormatValue formats v in the target's unit.
func (t PerformanceTarget) FormatValue(v float64) string {
	switch t.Unit {
	case UnitRatio:
		return fmt.Sprintf("%.3f", v)
	case UnitMegabytes, UnitMebibytes:
		return formatNumber(v, 1) + " " + t.Unit
	case UnitMicros, UnitMillis:
		return formatNumber(v, 2) + " " + t.Unit
	}
	return formatNumber(v, 2)
}
