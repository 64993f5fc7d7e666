package bench

// PerformanceGoals returns the long-term performance aims of the data path. The
// report shows them, but a missed goal does not fail the check;
// [PerformanceTargets] guards against regressions.
// docs/contributing/performance.md explains the gap to each goal.
func PerformanceGoals() []PerformanceTarget {
	return []PerformanceTarget{
		cpuRatioTarget("CPU per request, 100 concurrent requests", "2x50", 1.0/15),
		cpuRatioTarget("CPU per request, 396 concurrent requests", Scenario4Conns99Tunnels, 1.0/15),
		cpuRatioTarget("CPU per unary gRPC call", "grpc", 1.0/12),
		cpuRatioTarget("CPU per request with wrk and 200 connections", "wrk", 1.0/4),
		httpOverheadTarget("100 concurrent requests", "2x50", "l4", 2),
		httpOverheadTarget("396 concurrent requests", Scenario4Conns99Tunnels, "l4-4x99", 2.5),
		httpOverheadTarget("5,000 requests/s", "open-5000", "l4-5000", 1.25),
	}
}

// httpOverheadTarget returns a performance target that limits the CPU time per
// request in the benchmark named httpScenario. The limit is a multiple of the
// CPU time in tcpScenario, which sends the same bytes through the same tunnels
// as plain TCP. That ratio varies little between machines.
func httpOverheadTarget(description, httpScenario, tcpScenario string, limit float64) PerformanceTarget {
	of := func(subject string) func(summaryLookup) (float64, bool) {
		return func(f summaryLookup) (float64, bool) {
			v := medianOfPairedRounds(f(httpScenario, subject).samples, f(tcpScenario, subject).samples,
				func(a, b *Sample) float64 {
					return ratio(a.CPUMicrosPerReq, b.CPUMicrosPerReq)
				})
			return v, v > 0
		}
	}
	return PerformanceTarget{
		Description:   "CPU for HTTP relative to the same bytes over TCP, " + description,
		ScenarioNames: []string{httpScenario, tcpScenario},
		Unit:          UnitRatio, Limit: limit, IsRatio: true,
		computeWaypointValue: of(ProxyWaypoint), computeEnvoyValue: of(ProxyEnvoy),
	}
}
