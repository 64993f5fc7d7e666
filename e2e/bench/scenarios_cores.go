package bench

import (
	"context"
	"fmt"
	"runtime"
	"slices"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// cpuBoundPolicies is the number of path template policies for which gowaypoint
// needs about 100 µs per decision. The proxy then dominates the CPU usage, even
// if it shares a CPU with the load generator and the backend.
const cpuBoundPolicies = 1500

// cpuScalingScenarios returns the benchmark scenario that loads a single HBONE
// connection, first with the proxy on one CPU and then on two.
func cpuScalingScenarios() []Scenario {
	return []Scenario{{
		Name: ScenarioTwoCoreScaling,
		Description: fmt.Sprintf("closed loop, 1 connection × 99 tunnels, %s path template policies that cannot be indexed",
			formatThousands(cpuBoundPolicies)),
		InShortSuite:      true,
		customMeasureFunc: measureTwoCoreSpeedup,
		Policy:            testmesh.AllowPolicyOptions{PolicyCount: cpuBoundPolicies, UsePathTemplates: true},
		runLoad: func(ctx context.Context, s *scenarioRun) error {
			cs, err := s.dial(ctx, 1)
			if err != nil {
				return err
			}
			r := s.target.NewGetRequest(testmesh.NearMissPathForURITemplates, backend.DefaultBodyLength)
			ts, err := load.OpenTunnels(ctx, cs, 99, r)
			if err != nil {
				return err
			}
			return s.recordResult(load.RunClosedLoop(ctx, ts, r, s.measurementWindow()))
		},
	}}
}

// measureTwoCoreSpeedup runs the benchmark scenario with the proxy on one CPU
// and then on two, one of which may be shared with the load generator. It
// returns the two-CPU sample, with TwoCoreSpeedup set.
func measureTwoCoreSpeedup(ctx context.Context, l *Lab, kind proxyproc.ProxyKind, scenario Scenario) (*Sample, error) {
	one, two, ok := l.chooseCPUsForScalingTest()
	if !ok {
		return nil, &SkipError{Scenario: scenario.Name, ProxyName: kind.Name, Reason: "the machine has only one CPU"}
	}
	oneCore, err := l.measureOnCPUs(ctx, kind, scenario, one, false)
	if err != nil {
		return nil, err
	}
	twoCores, err := l.measureOnCPUs(ctx, kind, scenario, two, len(l.ProxyCPUs) < 2)
	if err != nil {
		return nil, err
	}
	twoCores.TwoCoreSpeedup = twoCores.RequestsPerSec / oneCore.RequestsPerSec
	return twoCores, nil
}

// chooseCPUsForScalingTest returns the CPU sets for the one-core and the
// two-core run. The first CPU is one of the proxy's. The second is another of
// the proxy's or, if it has no other, the machine's highest-numbered remaining
// CPU. ok is false if there is no second CPU.
func (l *Lab) chooseCPUsForScalingTest() (one, two []int, ok bool) {
	proxyCPUs := l.ProxyCPUs
	if len(proxyCPUs) == 0 {
		proxyCPUs = []int{runtime.NumCPU() - 1}
	}
	if len(proxyCPUs) > 1 {
		return proxyCPUs[:1], proxyCPUs[:2], true
	}
	for cpu := runtime.NumCPU() - 1; cpu >= 0; cpu-- {
		if !slices.Contains(proxyCPUs, cpu) {
			return proxyCPUs, []int{proxyCPUs[0], cpu}, true
		}
	}
	return nil, nil, false
}
