package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
)

// These are the names of the fairness scenarios that a performance target
// refers to.
const (
	ScenarioSmallRequests    = "small"
	ScenarioStalledDownloads = "small-stalled"
)

const (
	smallRequestTunnels    = 20
	smallRequestsPerSecond = 2000
	downloadCount          = 10
	downloadBytes          = 1_000_000_000
	// downloadBytesPerSecond is the rate at which the client reads a large
	// response, in bytes per second. At this rate, the download outlasts the
	// measurement.
	downloadBytesPerSecond = 10_000_000
)

// fairnessScenarios returns benchmark scenarios that measure small requests
// with and without concurrent large downloads. All requests share one HBONE
// connection from the client to the proxy, and one from the proxy to the pod.
// Like ztunnel, the client grants flow-control credit only for data that it has
// read.
func fairnessScenarios() []Scenario {
	small := fmt.Sprintf("open loop, %s requests/s over 1 connection × %d tunnels", formatThousands(smallRequestsPerSecond),
		smallRequestTunnels)
	return []Scenario{
		{
			Name:        ScenarioSmallRequests,
			Description: small,
			OfferedRate: smallRequestsPerSecond,
			HasFloor:    true,
			runLoad:     smallRequestsDuringDownloads(nil),
		},
		{
			Name:        ScenarioStalledDownloads,
			Description: small + ", plus ten stalled 1 GB downloads",
			OfferedRate: smallRequestsPerSecond,
			runLoad:     smallRequestsDuringDownloads((*load.Tunnel).DoWithoutReadingBody),
		},
		{
			Name:        "small-flowing",
			Description: small + ", plus ten downloads at 10 MB/s each",
			OfferedRate: smallRequestsPerSecond,
			runLoad: smallRequestsDuringDownloads(
				func(t *load.Tunnel, r *load.Request) error {
					r.ReadBytesPerSecond = downloadBytesPerSecond
					return t.Do(r) // cut short when the connection closes
				}),
		},
	}
}

// smallRequestsDuringDownloads returns a run function that measures small
// requests while large downloads are in flight. The download function starts
// one download. If it is nil, there are no downloads.
func smallRequestsDuringDownloads(
	download func(*load.Tunnel, *load.Request) error,
) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		target := s.target
		target.GrantWindowOnRead = true
		c, err := load.Dial(ctx, target)
		if err != nil {
			return err
		}
		s.conns = append(s.conns, c)
		ts, err := load.OpenTunnels(ctx, []*load.HBONEConn{c}, smallRequestTunnels, s.request)
		if err != nil {
			return err
		}
		failed := make(chan error, downloadCount)
		if download != nil {
			for range downloadCount {
				t, err := c.OpenTunnel()
				if err != nil {
					return err
				}
				go func() {
					err := download(t, s.target.NewGetRequest(fmt.Sprintf("/bytes/%d", downloadBytes), downloadBytes))
					if err != nil {
						// Ignored after the measurement.
						failed <- fmt.Errorf("download failed: %w", err)
					}
				}()
			}
			if err := s.checkSmallRequestsNotStarved(ts[0]); err != nil {
				return err
			}
		}
		w := s.measurementWindow()
		if err := s.recordResult(load.RunOpenLoop(ctx, ts, s.request, smallRequestsPerSecond, w)); err != nil {
			return err
		}
		select {
		case err := <-failed:
			return err
		default:
			return nil
		}
	}
}

// checkSmallRequestsNotStarved verifies that small requests on the tunnel t
// still get responses while large downloads fill all buffers and flow-control
// windows. It sends requests for one second. If one gets no response, it
// returns a *SkipError, because a proxy that lets the downloads use the whole
// window cannot be measured.
func (s *scenarioRun) checkSmallRequestsNotStarved(t *load.Tunnel) error {
	const fillTime, timeout = time.Second, 3 * time.Second
	for end := time.Now().Add(fillTime); time.Now().Before(end); time.Sleep(time.Millisecond) {
		done := make(chan error, 1)
		go func() { done <- t.Do(s.request) }() // returns once the connection closes
		select {
		case err := <-done:
			if err != nil {
				return err
			}
		case <-time.After(timeout):
			return &SkipError{
				Scenario:  s.sample.Scenario,
				ProxyName: s.sample.ProxyName,
				Reason: fmt.Sprintf(
					"the stalled downloads fill the connection's window, and small requests get no response within %v",
					timeout),
			}
		}
	}
	return nil
}
