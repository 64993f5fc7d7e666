package bench

import (
	"context"
	"errors"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

// monitorInterval is the period of Istio's readiness probe, and of the scrapes of
// its sample Prometheus.
const monitorInterval = 15 * time.Second

// idleReadInterval is how often an idle proxy's memory is read. It rises with each
// scrape and falls with each collection, so a single reading would be arbitrary.
const idleReadInterval = time.Second

func idleScenarios() []Scenario {
	return []Scenario{
		{
			Name:        ScenarioNoTraffic,
			Description: "one Service and no traffic, with a scrape and a readiness probe every 15 s",
			Aged:        true,
			runLoad:     monitorIdleProxy,
		},
		{
			Name:        ScenarioIdlePod,
			Description: "like idle, with Envoy started by pilot-agent, whose memory is included",
			Aged:        true,
			WithAgent:   true,
			runLoad:     monitorIdleProxy,
		},
	}
}

// monitorIdleProxy scrapes and probes the proxy for [Lab.IdleDuration], and records
// its median memory during the last third of that time.
func monitorIdleProxy(ctx context.Context, s *scenarioRun) error {
	var readings []*Sample
	duration := s.lab.IdleDuration
	for elapsed := time.Duration(0); elapsed <= duration; elapsed += idleReadInterval {
		if elapsed%monitorInterval == 0 {
			if err := errors.Join(proxyproc.Scrape(ctx, s.proxy), proxyproc.Probe(ctx, s.proxy)); err != nil {
				return err
			}
		}
		if err := sleep(ctx, idleReadInterval); err != nil {
			return err
		}
		if elapsed+idleReadInterval > duration*2/3 {
			m, err := s.memory.read()
			if err != nil {
				return err
			}
			readings = append(readings, &Sample{Memory: m})
		}
	}
	s.sample.Memory = medianSample(readings).Memory
	s.startProfile("heap", 0)
	return nil
}
