package bench

import (
	"fmt"
	"slices"
)

// A PerformanceTarget is a performance requirement that the waypoint must meet.
type PerformanceTarget struct {
	Description   string // shown in the report
	ScenarioNames []string
	// Unit determines how values are formatted; see [Target.FormatValue].
	Unit string
	// Limit is the required value. It is a minimum if HigherIsBetter is true,
	// and a maximum otherwise.
	Limit          float64
	HigherIsBetter bool
	// IsRatio reports whether the value is a ratio of two measurements from the
	// same run, usually gowaypoint's and Envoy's. Ratios are used for results
	// that depend on the machine. Absolute targets, in megabytes or
	// microseconds, are valid on any machine that is not overloaded.
	IsRatio bool
	// NotEnforcedWithSlack targets are not enforced in a run with slack. For
	// example, Envoy is close to saturation at 5,000 requests per second, and
	// its P99 latency varies between 1 ms and 160 ms from round to round.
	NotEnforcedWithSlack bool

	computeWaypointValue func(f summaryLookup) (float64, bool)
	// computeEnvoyValue returns Envoy's value, for comparison. It is nil if the
	// target is already a ratio to Envoy or if there is no such value.
	computeEnvoyValue func(f summaryLookup) (float64, bool)
}

// Values of [Target.Unit].
const (
	UnitRatio     = "×"
	UnitMicros    = "µs"
	UnitMillis    = "ms"
	UnitMegabytes = "MB"
	UnitMebibytes = "MiB"
	UnitPerReq    = "per request"
)

// TargetToleranceFraction is the fraction by which a benchmark result may miss
// its performance target when the check is lenient. Short runs use this
// tolerance because they may take place on any machine.
const TargetToleranceFraction = 1.0 / 3

// PerformanceTargets returns all targets in the order in which the report lists
// them.
func PerformanceTargets() []PerformanceTarget {
	return []PerformanceTarget{
		cpuRatioTarget("CPU per request, 396 concurrent requests", "4x99", 1.0/10),
		cpuRatioTarget("CPU per request, 100 concurrent requests", "2x50", 1.0/8),
		{
			Description:   "Extra CPU per request with 10,000 policies instead of 1",
			ScenarioNames: []string{"policies-1", "policies-10000"}, Unit: UnitMicros, Limit: 1,
			computeWaypointValue: extraCPUPerRequest("policies-10000", "policies-1", ProxyWaypoint),
			computeEnvoyValue:    extraCPUPerRequest("policies-10000", "policies-1", ProxyEnvoy),
		},
		cpuRatioTarget("CPU per request, 5,000 requests/s", "open-5000", 2.0/5),
		{
			Description: "P99 latency at 5,000 requests/s on one core", ScenarioNames: []string{"open-5000"},
			Unit:  UnitRatio,
			Limit: 1.0 / 5, IsRatio: true, NotEnforcedWithSlack: true,
			computeWaypointValue: func(f summaryLookup) (float64, bool) {
				s := f("open-5000", ProxyWaypoint)
				return s.P99LatencyRatio, s.P99LatencyRatio > 0
			},
		},
		{
			Description:   "CPU with metrics, access logs and 1% tracing, relative to no telemetry",
			ScenarioNames: []string{ScenarioTelemetryOff, ScenarioTelemetryOn}, Unit: UnitRatio,
			Limit: 1.25, IsRatio: true, computeWaypointValue: telemetryOverhead(ProxyWaypoint),
			computeEnvoyValue: telemetryOverhead(ProxyEnvoy),
		},
		cpuRatioTarget("CPU per unary gRPC call", "grpc", 1.0/6),
		cpuRatioTarget("CPU per request, each with a new tunnel", "churn", 1.0/6),
		cpuRatioTarget("CPU per request with a repeated RS256 token", ScenarioJWT, 1.0/5),
		{
			Description: "Throughput per core with 1 MiB bodies", ScenarioNames: []string{"bodies-1MiB"},
			Unit:  UnitRatio,
			Limit: 1.3, HigherIsBetter: true, IsRatio: true,
			computeWaypointValue: func(f summaryLookup) (float64, bool) {
				s := f("bodies-1MiB", ProxyWaypoint)
				return ratio(1, s.CPURatioToReference), s.CPURatioToReference > 0
			},
		},
		{
			Description:   "Speedup from 1 to 2 cores, with one HBONE connection and expensive policies",
			ScenarioNames: []string{ScenarioTwoCoreScaling}, Unit: UnitRatio,
			Limit: 1.7, HigherIsBetter: true, IsRatio: true, computeWaypointValue: twoCoreSpeedup(ProxyWaypoint),
			computeEnvoyValue: twoCoreSpeedup(ProxyEnvoy),
		},
		{
			Description:   "P99 latency with ten stalled downloads on the connection, relative to none",
			ScenarioNames: []string{ScenarioSmallRequests, ScenarioStalledDownloads},
			Unit:          UnitRatio, Limit: 2, IsRatio: true,
			computeWaypointValue: stalledDownloadLatencyRatio(ProxyWaypoint),
			computeEnvoyValue:    stalledDownloadLatencyRatio(ProxyEnvoy),
		},
		highLatencyTarget("Time to upload 50 MB over a 20 ms round trip, relative to no waypoint",
			ScenarioHighLatencyUpload),
		highLatencyTarget("Time to download 50 MB over a 20 ms round trip, relative to no waypoint",
			ScenarioHighLatencyDownload),
		memoryTarget("Resident memory when idle", ScenarioNoTraffic, 30e6, UnitMegabytes,
			func(s *Sample) int64 { return s.Memory.ResidentBytes }),
		memoryTarget("Anonymous memory when idle", ScenarioNoTraffic, 15<<20, UnitMebibytes,
			func(s *Sample) int64 { return s.Memory.AnonymousBytes }),
		memoryTarget("Resident memory with 9,900 idle tunnels", ScenarioIdleTunnels, 100e6, UnitMegabytes,
			func(s *Sample) int64 { return s.Memory.ResidentBytes }),
		memoryTarget("Peak memory with eight 150 MB downloads", "downloads", 100e6, UnitMegabytes,
			func(s *Sample) int64 { return s.Memory.PeakResidentBytes }),
		memoryTarget("Peak memory with eight slow 150 MB downloads", "downloads-slow", 100e6, UnitMegabytes,
			func(s *Sample) int64 { return s.Memory.PeakResidentBytes }),
		{
			Description: "Startup time with 10,000 services", ScenarioNames: []string{ScenarioManyServices},
			Unit:  UnitRatio,
			Limit: 1.0 / 5, IsRatio: true,
			computeWaypointValue: func(f summaryLookup) (float64, bool) {
				a, b := f(ScenarioManyServices, ProxyWaypoint), f(ScenarioManyServices, ProxyEnvoy)
				v := medianOfPairedRounds(a.samples, b.samples, func(a, b *Sample) float64 {
					return ratio(a.TimeToReadySeconds, b.TimeToReadySeconds)
				})
				return v, v > 0
			},
		},
		{
			Description: "Resident memory with 10,000 services", ScenarioNames: []string{ScenarioManyServices},
			Unit:  UnitRatio,
			Limit: 1.0 / 4, IsRatio: true,
			computeWaypointValue: func(f summaryLookup) (float64, bool) {
				s := f(ScenarioManyServices, ProxyWaypoint)
				return s.MemoryRatioToReference, s.MemoryRatioToReference > 0
			},
		},
		{
			Description:   "Time to apply an endpoint change with 10,000 services",
			ScenarioNames: []string{ScenarioManyServices},
			Unit:          UnitMillis, Limit: 5,
			computeWaypointValue: func(f summaryLookup) (float64, bool) {
				m := f(ScenarioManyServices, ProxyWaypoint).MedianSample.EndpointUpdateLatencyMillis
				return m, m > 0
			},
		},
		{
			Description: "Time to add a service to 10,000 services", ScenarioNames: []string{ScenarioManyServices},
			Unit: UnitMillis, Limit: 100,
			computeWaypointValue: func(f summaryLookup) (float64, bool) {
				m := f(ScenarioManyServices, ProxyWaypoint).MedianSample.NewServiceLatencyMillis
				return m, m > 0
			},
		},
		{
			Description: "Allocations per HTTP/1.1 request", ScenarioNames: []string{Scenario4Conns99Tunnels},
			Unit: UnitPerReq, Limit: 2,
			computeWaypointValue: func(f summaryLookup) (float64, bool) {
				s := f(Scenario4Conns99Tunnels, ProxyWaypoint)
				return s.MedianSample.AllocsPerReq,
					s.MedianSample.CPUMicrosPerReq > 0 && s.MedianSample.AllocsPerReq > 0
			},
		},
	}
}

// These are the names of the proxies that performance targets compare.
const (
	ProxyWaypoint = "waypoint"
	ProxyEnvoy    = "envoy"
	ProxyHAProxy  = "haproxy"
)

// A summaryLookup returns the summary for the named benchmark scenario and
// proxy, or the zero Summary if that combination was not measured.
type summaryLookup func(scenarioName, proxyName string) Summary

func cpuRatioTarget(description, scenarioName string, limit float64) PerformanceTarget {
	return PerformanceTarget{Description: description, ScenarioNames: []string{scenarioName}, Unit: UnitRatio,
		Limit: limit, IsRatio: true,
		computeWaypointValue: func(f summaryLookup) (float64, bool) {
			s := f(scenarioName, ProxyWaypoint)
			return s.CPURatioToReference, s.CPURatioToReference > 0
		}}
}

func memoryTarget(
	description, scenarioName string, limit float64, unit string, of func(*Sample) int64,
) PerformanceTarget {
	get := func(proxyName string) func(summaryLookup) (float64, bool) {
		return func(f summaryLookup) (float64, bool) {
			s := f(scenarioName, proxyName)
			n := of(&s.MedianSample)
			return float64(n), n > 0
		}
	}
	return PerformanceTarget{
		Description: description, ScenarioNames: []string{scenarioName}, Unit: unit, Limit: limit,
		computeWaypointValue: get(ProxyWaypoint),
		computeEnvoyValue:    get(ProxyEnvoy),
	}
}

func extraCPUPerRequest(scenarioName, than, proxyName string) func(summaryLookup) (float64, bool) {
	return func(f summaryLookup) (float64, bool) {
		a, b := f(scenarioName, proxyName), f(than, proxyName)
		return medianOfPairedRounds(a.samples, b.samples, func(a, b *Sample) float64 {
			return a.CPUMicrosPerReq - b.CPUMicrosPerReq
		}), a.RoundCount > 0 && b.RoundCount > 0
	}
}

// telemetryOverhead returns a function that computes the named proxy's CPU time
// per request with telemetry on, relative to telemetry off. A stock Envoy has
// no Istio metrics, so its value covers only access logs and tracing.
func telemetryOverhead(proxyName string) func(summaryLookup) (float64, bool) {
	return func(f summaryLookup) (float64, bool) {
		a, b := f(ScenarioTelemetryOn, proxyName), f(ScenarioTelemetryOff, proxyName)
		v := medianOfPairedRounds(a.samples, b.samples, func(a, b *Sample) float64 {
			return ratio(a.CPUMicrosPerReq, b.CPUMicrosPerReq)
		})
		return v, v > 0
	}
}

func stalledDownloadLatencyRatio(proxyName string) func(summaryLookup) (float64, bool) {
	return func(f summaryLookup) (float64, bool) {
		v := medianOfPairedRounds(f(ScenarioStalledDownloads, proxyName).samples,
			f(ScenarioSmallRequests, proxyName).samples,
			func(a, b *Sample) float64 { return ratio(a.P99Micros, b.P99Micros) })
		return v, v > 0
	}
}

// highLatencyTarget returns a performance target for the transfer time in the
// named benchmark scenario, relative to the same transfer without a proxy. The
// limit allows for flow-control windows that must grow twice, once on each side
// of the proxy.
func highLatencyTarget(description, scenarioName string) PerformanceTarget {
	get := func(proxyName string) func(summaryLookup) (float64, bool) {
		return func(f summaryLookup) (float64, bool) {
			own := f(scenarioName, proxyName).samples
			v := medianOfPairedRounds(own, own, func(a, _ *Sample) float64 {
				return ratio(a.HighLatencyTransferSeconds, a.TransferWithoutProxySeconds)
			})
			return v, v > 0
		}
	}
	return PerformanceTarget{
		Description: description, ScenarioNames: []string{scenarioName}, Unit: UnitRatio, Limit: 1.5, IsRatio: true,
		computeWaypointValue: get(ProxyWaypoint), computeEnvoyValue: get(ProxyEnvoy),
	}
}

func twoCoreSpeedup(proxyName string) func(summaryLookup) (float64, bool) {
	return func(f summaryLookup) (float64, bool) {
		v := f(ScenarioTwoCoreScaling, proxyName).MedianSample.TwoCoreSpeedup
		return v, v > 0
	}
}

// A TargetOutcome is a [PerformanceTarget] together with its measured value.
type TargetOutcome struct {
	PerformanceTarget
	HasMeasurement      bool
	WaypointMeasurement float64
	EnvoyMeasurement    float64 // Envoy's value, or 0 if there is none
	// TargetMet reports whether the target was reached. MetWithinTolerance
	// reports whether it was reached or missed by at most
	// TargetToleranceFraction.
	TargetMet, MetWithinTolerance bool
}

// EvaluateTargets compares the report's measurements with the given performance
// targets and returns one outcome for each. If the benchmark scenarios of a
// target were not measured, both HasMeasurement and TargetMet are false in its
// outcome.
func (r *Report) EvaluateTargets(targets []PerformanceTarget) []TargetOutcome {
	find := func(scenarioName, proxyName string) Summary {
		i := slices.IndexFunc(r.Summary, func(s Summary) bool {
			return s.Scenario == scenarioName && s.ProxyName == proxyName
		})
		if i < 0 {
			return Summary{}
		}
		return r.Summary[i]
	}
	var out []TargetOutcome
	for _, t := range targets {
		o := TargetOutcome{PerformanceTarget: t}
		o.WaypointMeasurement, o.HasMeasurement = t.computeWaypointValue(find)
		if t.computeEnvoyValue != nil {
			o.EnvoyMeasurement, _ = t.computeEnvoyValue(find) // 0 if not measured
		}
		if o.HasMeasurement {
			bound := t.Limit * (1 + TargetToleranceFraction)
			o.TargetMet, o.MetWithinTolerance = o.WaypointMeasurement <= t.Limit, o.WaypointMeasurement <= bound
			if t.HigherIsBetter {
				bound = t.Limit / (1 + TargetToleranceFraction)
				o.TargetMet, o.MetWithinTolerance = o.WaypointMeasurement >= t.Limit, o.WaypointMeasurement >= bound
			}
		}
		out = append(out, o)
	}
	return out
}

// CheckTargets returns a message for each performance target that is missed or
// has no measurement, and for each cost that grows too fast with its input
// size. It skips targets that depend on a benchmark outside the given
// scenarios. If allowSlack is true, values may miss their target by a third,
// and targets marked NotEnforcedWithSlack are ignored.
func (r *Report) CheckTargets(scenarios []Scenario, allowSlack bool) []string {
	bad := r.checkCostScaling()
	for _, o := range r.missedTargets(scenarios, allowSlack) {
		if o.HasMeasurement {
			bad = append(bad,
				fmt.Sprintf("%s: %s; asked for is %s", o.Description, o.FormatValue(o.WaypointMeasurement),
					o.FormatLimit()))
		} else {
			bad = append(bad, fmt.Sprintf("%s: not measured (rows %v)", o.Description, o.ScenarioNames))
		}
	}
	return bad
}

// ScenariosFailingTargets returns those of the given benchmark scenarios whose
// results miss a performance target. If allowSlack is true, values may miss
// their target by a third, and targets marked NotEnforcedWithSlack are ignored.
func (r *Report) ScenariosFailingTargets(scenarios []Scenario, allowSlack bool) []Scenario {
	missed := r.missedTargets(scenarios, allowSlack)
	return slices.DeleteFunc(slices.Clone(scenarios), func(scenarioName Scenario) bool {
		return !slices.ContainsFunc(missed, func(o TargetOutcome) bool {
			return slices.Contains(o.ScenarioNames, scenarioName.Name)
		})
	})
}

func (r *Report) missedTargets(scenarios []Scenario, allowSlack bool) []TargetOutcome {
	var out []TargetOutcome
	for _, o := range r.EvaluateTargets(PerformanceTargets()) {
		selected := !slices.ContainsFunc(o.ScenarioNames, func(name string) bool {
			return !slices.ContainsFunc(scenarios, func(r Scenario) bool { return r.Name == name })
		})
		if selected && !o.TargetMet && (!allowSlack || !o.MetWithinTolerance && !o.NotEnforcedWithSlack) {
			out = append(out, o)
		}
	}
	return out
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
		return fmt.Sprintf("%.1f MB", v/1e6)
	case UnitMebibytes:
		return fmt.Sprintf("%.1f MiB", v/(1<<20))
	case UnitMicros, UnitMillis:
		return fmt.Sprintf("%.2f %s", v, t.Unit)
	}
	return fmt.Sprintf("%.2f", v)
}
