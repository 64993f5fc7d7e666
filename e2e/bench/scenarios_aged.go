package bench

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// distantEndpointScenarios returns downloads whose speed depends on the proxy's
// receive windows. They use a TCP port, so that each client's tunnel keeps a
// tunnel to the pod.
func distantEndpointScenarios() []Scenario {
	fresh := Scenario{
		Name:               "far-pod",
		Description:        "a download of 50 MB from a pod behind the same link, in a new TCP session",
		PortProtocol:       testmesh.TCP,
		Policy:             testmesh.AllowPolicyOptions{MatchPrincipal: true},
		hasDistantEndpoint: true,
		warmUp:             func(s *scenarioRun, t *load.Tunnel) error { return t.Do(s.request) },
		runLoad:            downloadFromDistantPod,
	}
	aged := fresh
	aged.Name = "far-pod-aged"
	aged.Description = "the same, beside 70 idle sessions that have received 4 MB each, and 2,000 other idle sessions"
	aged.runLoad = func(ctx context.Context, s *scenarioRun) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		if err := s.ageProxy(ctx); err != nil {
			return err
		}
		return downloadFromDistantPod(ctx, s)
	}
	return []Scenario{fresh, aged}
}

func (s *scenarioRun) newDownload(bytes int64) *load.Request {
	return s.target.NewGetRequest(fmt.Sprint("/bytes/", bytes), bytes)
}

func downloadFromDistantPod(ctx context.Context, s *scenarioRun) (err error) {
	r := s.newDownload(highLatencyBodyBytes)
	if s.sample.HighLatencyTransferSeconds, err = timeRequest(ctx, s.target, r); err != nil {
		return err
	}
	s.sample.TransferWithoutProxySeconds, err = timeRequest(ctx, s.podTarget(), r)
	return err
}

// ageProxy opens sessions that stay idle until ctx is done.
func (s *scenarioRun) ageProxy(ctx context.Context) error {
	if err := s.openIdleSessions(ctx, 5, 14, s.newDownload(4_000_000)); err != nil {
		return err
	}
	if err := s.openIdleSessions(ctx, 40, 50, s.request); err != nil {
		return err
	}
	time.Sleep(3 * time.Second) // the idleness is part of the scenario
	return nil
}

// openIdleSessions sends r once in each session. The pods do that concurrently.
func (s *scenarioRun) openIdleSessions(ctx context.Context, pods, sessionsPerPod int, r *load.Request) error {
	var g errgroup.Group
	for range pods {
		g.Go(func() error {
			c, err := load.Dial(ctx, s.target)
			if err != nil {
				return err
			}
			context.AfterFunc(ctx, c.Close)
			for range sessionsPerPod {
				t, err := c.OpenTunnel()
				if err != nil {
					return err
				}
				if err := t.Do(r); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return g.Wait()
}
