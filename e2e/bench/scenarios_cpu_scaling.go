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

// cpuBoundPolicyCount is the number of path template policies for which
// gowaypoint needs about 100 µs per decision. The proxy then dominates the CPU
// usage, even if it shares a CPU with the load generator and the backend.
const cpuBoundPolicyCount = 1500

// cpuScalingScenarios returns the benchmark scenario that loads a single HBONE
// connection, first with the proxy on one CPU and then on two.
func cpuScalingScenarios() []Scenario {
	return []Scenario{{
		Name: ScenarioTwoCoreScaling,
		Description: fmt.Sprintf("closed loop, 1 connection × 99 tunnels, %d path template policies that "+
			"cannot be indexed", cpuBoundPolicyCount),
		InShortSuite: true, measureOverride: measureTwoCoreSpeedup,
		Policy: testmesh.Policy{PolicyCount: cpuBoundPolicyCount, UsePathTemplates: true},
		runLoad: func(ctx context.Context, s *scenarioRun) error {
			cs, err := s.dial(ctx, 1)
			if err != nil {
				return err
			}
			r := s.target.NewGetRequest(testmesh.NearMissRequestPath, backend.DefaultBodyLength)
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
func measureTwoCoreSpeedup(ctx context.Context, l *Lab, s proxyproc.ProxyKind, scenario Scenario) (*Sample, error) {
	one, two, ok := l.chooseOneAndTwoCoreCPUs()
	if !ok {
		return nil, &SkipError{Scenario: scenario.Name, ProxyName: s.Name, Reason: "there is one processor only"}
	}
	alone, err := l.measureOnCPUs(ctx, s, scenario, one, false)
	if err != nil {
		return nil, err
	}
	both, err := l.measureOnCPUs(ctx, s, scenario, two, len(l.ProxyCPUs) < 2)
	if err != nil {
		return nil, err
	}
	both.TwoCoreSpeedup = both.RequestsPerSec / alone.RequestsPerSec
	return both, nil
}

// chooseOneAndTwoCoreCPUs returns the CPU sets for the one-core and the
// two-core run. The first CPU is one of the proxy's. The second is another of
// the proxy's or, if it has no other, the machine's highest-numbered remaining
// CPU. ok is false if there is no second CPU.
func (l *Lab) chooseOneAndTwoCoreCPUs() (one, two []int, ok bool) {
	own := l.ProxyCPUs
	if len(own) == 0 {
		own = []int{runtime.NumCPU() - 1}
	}
	if len(own) > 1 {
		return own[:1], own[:2], true
	}
	for cpu := runtime.NumCPU() - 1; cpu >= 0; cpu-- {
		if !slices.Contains(own, cpu) {
			return own, []int{own[0], cpu}, true
		}
	}
	return nil, nil, false
}
