package bench

import "fmt"

// A PerformanceTarget is a limit that one of gowaypoint's benchmark results
// should stay within. The limits are close to the best published results, so
// that a regression fails `make bench-short`. Even a ratio depends on the host, so
// confirm a miss by comparing two builds; see docs/contributing/performance.md.
type PerformanceTarget struct {
	// Description names the measurement in a failure.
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
	UnitPerReq    = "per request"
)

// PerformanceTargets returns all targets.
func PerformanceTargets() []PerformanceTarget {
	return []PerformanceTarget{
		envoyTarget("CPU per request, mesh workload, saturated", ScenarioMesh, printedCPU, 0.31),
		envoyTarget("Working set, mesh workload, saturated", ScenarioMesh, printedWorkingSet, 1.1),
		// Only the full set measures the next two.
		newLatencyTarget("P99 latency with updates, 50 Services", ScenarioDisturbed, p99Millis),
		newLatencyTarget("P99.9 latency with updates, 50 Services", ScenarioDisturbed, p999Millis),
		newLatencyTarget("P99 latency with updates, 1,000 Services", ScenarioDisturbedLarge, p99Millis),
		newLatencyTarget("P99.9 latency with updates, 1,000 Services", ScenarioDisturbedLarge, p999Millis),
		newLatencyTarget("P99.9 latency with updates, two CPUs", ScenarioDisturbedTwoCPUs, p999Millis),
		{
			Description:     "CPU in the scenario with the highest ratio, with default keys",
			ScenarioNames:   []string{ScenarioMeshRate},
			Unit:            UnitRatio,
			Limit:           0.9,
			RelativeToEnvoy: true,
			computeValue:    highestCPURatio,
		},
		envoyTarget("Anonymous memory when idle", ScenarioNoTraffic, printedAnonymous, 1.0),
		envoyTarget("CPU per request, 5,000 requests/s", "open-5000", printedCPU, 0.57),
		envoyTarget("CPU per request, 396 concurrent requests", Scenario4Conns99Tunnels, printedCPU, 0.17),
		envoyTarget("CPU per request, 100 concurrent requests", "2x50", printedCPU, 0.17),
		envoyTarget("CPU per request with every request traced", "tracing-100-2x50", printedCPU, 0.3),
		envoyTarget("CPU per unary gRPC call", ScenarioGRPC, printedCPU, 0.21),
		envoyTarget("CPU per request, each with a new tunnel", "churn", printedCPU, 1.0/6),
		envoyTarget("CPU per request with TLS origination inside a tunnel", ScenarioTLSOrigination, printedCPU, 0.5),
		envoyTarget("CPU per request with a repeated RS256 token", ScenarioJWT, printedCPU, 1.0/5),
		{
			Description:   "Extra CPU per request with 10,000 policies instead of 1",
			ScenarioNames: []string{"policies-1", "policies-10000"},
			Unit:          UnitMicros,
			Limit:         6.5,
			computeValue:  extraCPUPerRequest("policies-10000", "policies-1"),
		},
		{
			// Envoy has no Istio metrics, so its value covers only access logs
			// and tracing.
			Description:   "CPU with metrics, access logs and 1% tracing, relative to no telemetry",
			ScenarioNames: []string{ScenarioTelemetryOff, ScenarioTelemetryOn},
			Unit:          UnitRatio,
			Limit:         1.35,
			computeValue:  ratioToBaseline(ScenarioTelemetryOn, ScenarioTelemetryOff, printedCPU),
		},
		// This is the highest rate of the series that Envoy sustains on one core.
		newLatencyTarget("P99 latency at 2,000 requests/s", "open-2000", p99Millis),
		{
			Description:        "P99 latency with ten stalled downloads on the connection, relative to none",
			ScenarioNames:      []string{ScenarioSmallRequests, ScenarioStalledDownloads},
			Unit:               UnitRatio,
			Limit:              2,
			NeedsSustainedRate: true,
			computeValue: ratioToBaseline(ScenarioStalledDownloads, ScenarioSmallRequests,
				newPrintableLatency(p99Millis)),
		},
		{
			Description:    "Speedup from 1 to 2 cores, with one HBONE connection and expensive policies",
			ScenarioNames:  []string{ScenarioTwoCoreScaling},
			Unit:           UnitRatio,
			Limit:          1.4,
			HigherIsBetter: true,
			computeValue:   medianValue(ScenarioTwoCoreScaling, twoCoreSpeedup),
		},
		transferTarget("upload", ScenarioHighLatencyUpload),
		transferTarget("download", ScenarioHighLatencyDownload),
		limitTarget("Working set when idle", ScenarioNoTraffic, memoryMB, 30, UnitMegabytes),
		limitTarget("Working set with 9,900 idle tunnels", ScenarioIdleTunnels, memoryMB, 100, UnitMegabytes),
		limitTarget("Peak working set with eight 150 MB downloads", "downloads", memoryMB, 100, UnitMegabytes),
		limitTarget("Peak working set with eight slow 150 MB downloads", "downloads-slow",
			memoryMB, 100, UnitMegabytes),
		envoyTarget("Startup time with 10,000 services", ScenarioManyServices, printedStartup, 0.3),
		envoyTarget("Working set with 10,000 services", ScenarioManyServices, printedWorkingSet, 0.35),
		limitTarget("Time to apply an endpoint change with 10,000 services",
			ScenarioManyServices, millisToApplyEndpointUpdate, 5, UnitMillis),
		limitTarget("Time to add a service to 10,000 services",
			ScenarioManyServices, millisToApplyNewService, 115, UnitMillis),
		limitTarget("Allocations per HTTP/1.1 request", Scenario4Conns99Tunnels, allocationsPerRequest, 2, UnitPerReq),
	}
}

// envoyTarget returns a target that limits m to a fraction of Envoy's value.
func envoyTarget(description, scenarioName string, m printableMetric, limit float64) PerformanceTarget {
	return PerformanceTarget{
		Description:     description,
		ScenarioNames:   []string{scenarioName},
		Unit:            UnitRatio,
		Limit:           limit,
		RelativeToEnvoy: true,
		computeValue:    ratioToEnvoy(scenarioName, m),
	}
}

// newLatencyTarget returns a target that limits a percentile to Envoy's. Pauses
// of the machine determine much of the tail, so even the relay is close to that.
func newLatencyTarget(description, scenarioName string, m metric) PerformanceTarget {
	t := envoyTarget(description, scenarioName, newPrintableLatency(m), 1)
	t.NeedsSustainedRate = true
	t.NotEnforcedWithSlack = true
	return t
}

// transferTarget returns a target that limits the time of a transfer over a
// high-latency link, relative to the same transfer without a proxy.
func transferTarget(direction, scenarioName string) PerformanceTarget {
	proxied := printableMetric{valueFromSample: transferSeconds, decimalPlaces: 2}
	direct := printableMetric{valueFromSample: transferSecondsWithoutProxy, decimalPlaces: 2}
	return PerformanceTarget{
		Description:   "Time to " + direction + " 50 MB over a 20 ms round trip, relative to no waypoint",
		ScenarioNames: []string{scenarioName},
		Unit:          UnitRatio,
		// The limit allows for flow-control windows that must grow twice, once
		// on each side of the proxy.
		Limit: 1.5,
		computeValue: func(r *Report, proxyName string) (float64, bool) {
			v := ratio(r.printedMedian(scenarioName, proxyName, proxied),
				r.printedMedian(scenarioName, proxyName, direct))
			return v, v > 0
		},
	}
}

// highestCPURatio computes gowaypoint's highest CPU ratio to Envoy among all
// measured scenarios in which both have their default keys. With equal keys, a
// handshake mostly compares their TLS libraries. Other proxies run other
// scenarios, so they have no value.
func highestCPURatio(r *Report, proxyName string) (float64, bool) {
	if proxyName != ProxyWaypoint {
		return 0, false
	}
	highest := 0.0
	for _, s := range Scenarios() {
		if s.proxyKey == defaultKey {
			highest = max(highest, r.printedRatio(s.Name, proxyName, ProxyEnvoy, printedCPU))
		}
	}
	return highest, highest > 0
}

// limitTarget returns a target that limits the median of m.
func limitTarget(description, scenarioName string, m metric, limit float64, unit string) PerformanceTarget {
	return PerformanceTarget{
		Description:   description,
		ScenarioNames: []string{scenarioName},
		Unit:          unit,
		Limit:         limit,
		computeValue:  medianValue(scenarioName, m),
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
func ratioToEnvoy(scenarioName string, m printableMetric) computeTargetMetricFunc {
	return func(r *Report, proxyName string) (float64, bool) {
		v := r.printedRatio(scenarioName, proxyName, ProxyEnvoy, m)
		return v, v > 0
	}
}

// ratioToBaseline computes a proxy's value of m in one scenario divided
// by its value in a baseline scenario.
func ratioToBaseline(scenarioName, baselineName string, m printableMetric) computeTargetMetricFunc {
	return func(r *Report, proxyName string) (float64, bool) {
		v := ratio(r.printedMedian(scenarioName, proxyName, m), r.printedMedian(baselineName, proxyName, m))
		return v, v > 0
	}
}

// extraCPUPerRequest computes how many more microseconds of CPU time a request
// costs in one scenario than in a baseline scenario. The result can be
// negative.
func extraCPUPerRequest(scenarioName, baselineName string) computeTargetMetricFunc {
	return func(r *Report, proxyName string) (float64, bool) {
		cpu := r.printedMedian(scenarioName, proxyName, printedCPU)
		baseline := r.printedMedian(baselineName, proxyName, printedCPU)
		return cpu - baseline, cpu > 0 && baseline > 0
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
	case UnitMegabytes:
		return formatNumber(v, 1) + " " + t.Unit
	case UnitMicros, UnitMillis:
		return formatNumber(v, 2) + " " + t.Unit
	}
	return formatNumber(v, 2)
}
