package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
)

// Rows that a limit is set for.
const (
	RowSmallRequests    = "small"
	RowStalledDownloads = "small-stalled"
)

const (
	smallRequestTunnels = 20
	smallRequestRate    = 2000 // requests per second
	downloadCount       = 10
	downloadSize        = 100_000_000
	// hugeRate is how fast a huge answer is read, in bytes per second: it lasts longer than the measurement.
	downloadRate = 10_000_000
)

// fairnessRows are small requests by themselves, and the same beside huge answers on the one HBONE connection that all share, and on the
// one between proxy and pod. The client gives credit for what has been read, as ztunnel does.
func fairnessRows() []Row {
	small := fmt.Sprintf("open loop, %d requests/s over 1 connection × %d tunnels", smallRequestRate,
		smallRequestTunnels)
	return []Row{
		{Name: RowSmallRequests, Description: small, run: smallRequestsDuring(nil)},
		{
			Name: RowStalledDownloads, Description: small + ", plus ten stalled 100 MB downloads",
			run: smallRequestsDuring((*load.Tunnel).DoAndStall),
		},
		{Name: "small-flowing", Description: small + ", plus ten 100 MB downloads at 10 MB/s each",
			run: smallRequestsDuring(
				func(t *load.Tunnel, r *load.Request) error {
					r.ReadRate = downloadRate
					return t.Do(r) // it ends with its connection, before it has all
				})},
	}
}

// beside measures small requests while others are under way, which huge begins.
func smallRequestsDuring(download func(*load.Tunnel, *load.Request) error) func(context.Context, *measurement) error {
	return func(ctx context.Context, s *measurement) error {
		target := s.target
		target.CreditWhenRead = true
		c, err := load.Dial(ctx, target)
		if err != nil {
			return err
		}
		s.conns = append(s.conns, c)
		ts, err := load.OpenTunnels(ctx, []*load.Conn{c}, smallRequestTunnels, s.request)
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
					if err := download(t,
						s.target.Get(fmt.Sprintf("/bytes/%d", downloadSize), downloadSize)); err != nil {
						failed <- fmt.Errorf("a huge answer: %w", err) // when the measurement is over, nobody asks
					}
				}()
			}
			if err := s.checkNotStarved(ts[0]); err != nil {
				return err
			}
		}
		w := s.window()
		w.Duration = min(w.Duration, 3*time.Second) // thousands of requests are enough for a p99
		if err := s.recordResult(load.RunOpenLoop(ctx, ts, s.request, smallRequestRate, w)); err != nil {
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

// stillServed asks for little until the huge answers have filled all that they can fill. A proxy that lets them take everything has no
// figure, because it does not answer.
func (s *measurement) checkNotStarved(t *load.Tunnel) error {
	const filling, timeout = time.Second, 3 * time.Second
	for end := time.Now().Add(filling); time.Now().Before(end); time.Sleep(time.Millisecond) {
		done := make(chan error, 1)
		go func() { done <- t.Do(s.request) }() // ends with the connection at the latest
		select {
		case err := <-done:
			if err != nil {
				return err
			}
		case <-time.After(timeout):
			return &SkipError{Row: s.sample.Row, Subject: s.sample.Subject, Reason: fmt.Sprintf(
				"the stalled downloads fill the connection's window, and small requests get no response within %v",
				timeout)}
		}
	}
	return nil
}
