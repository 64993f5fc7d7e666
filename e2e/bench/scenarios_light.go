package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
)

// The fixed-rate scenarios and the idle CPU scenario share one connection
// layout, so that they differ only in the request rate.
const (
	rateSeriesConns          = 8
	rateSeriesTunnelsPerConn = 50
)

// fixedRequestRateScenarios returns the open-loop scenarios that the report's
// chart shows, in order of increasing request rate.
func fixedRequestRateScenarios() []Scenario {
	var scenarios []Scenario
	for _, rate := range []int{100, 2000, 5000} {
		scenarios = append(scenarios, Scenario{
			Name: fmt.Sprintf("open-%d", rate),
			Description: fmt.Sprintf("open loop, %s requests/s over %d connections × %d tunnels",
				formatThousands(rate), rateSeriesConns, rateSeriesTunnelsPerConn),
			OfferedRate:  rate,
			HasFloor:     true,
			InShortSuite: rate == 5000,
			runLoad:      openLoopLoad(rateSeriesConns, rateSeriesTunnelsPerConn),
		})
	}
	return scenarios
}

// openLoopLoad returns a load that sends requests at the scenario's
// OfferedRate.
func openLoopLoad(conns, tunnelsPerConn int) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		ts, err := s.openTunnels(ctx, conns, tunnelsPerConn)
		if err != nil {
			return err
		}
		return s.recordResult(load.RunOpenLoop(ctx, ts, s.request, s.sample.OfferedRate, s.measurementWindow()))
	}
}

// ScenarioIdleCPU is the name of the scenario that measures the CPU usage of a
// proxy whose connections and tunnels are open but carry no requests.
const ScenarioIdleCPU = "idle-cpu"

// keepaliveInterval is how often the load generator and the backend send a PING
// on an idle connection, as ztunnel does. Idle CPU usage is measured for one
// interval, so that every sample contains the same number of PINGs.
const keepaliveInterval = 10 * time.Second

func idleCPUScenarios() []Scenario {
	return []Scenario{{
		Name:     ScenarioIdleCPU,
		HasFloor: true,
		runLoad:  measureIdleCPU,
		Description: fmt.Sprintf("%d connections × %d open tunnels, no requests",
			rateSeriesConns, rateSeriesTunnelsPerConn),
	}}
}

// measureIdleCPU opens tunnels, lets the proxy settle, and records its CPU
// usage and wake-ups while there are no requests.
func measureIdleCPU(ctx context.Context, s *scenarioRun) error {
	ts, err := s.openTunnels(ctx, rateSeriesConns, rateSeriesTunnelsPerConn)
	if err != nil {
		return err
	}
	if err := sleep(ctx, memorySettleTime); err != nil {
		return err
	}
	start, began := s.readResourceUsage(), time.Now()
	if err := sleep(ctx, keepaliveInterval); err != nil {
		return err
	}
	end, seconds := s.readResourceUsage(), time.Since(began).Seconds()
	s.sample.IdleCPUMicrosPerSec = microseconds(end.proxyCPU-start.proxyCPU) / seconds
	s.sample.IdleWakeupsPerSec = float64(end.switches.Voluntary-start.switches.Voluntary) / seconds
	// One more request on each tunnel proves that the tunnels were still open.
	return load.SendOnEachTunnel(ctx, ts, s.request)
}

// sleep waits for d, or returns an error as soon as ctx is done.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}
