package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
)

// Rows that a limit is set for.
const (
	RowAlone   = "small"
	RowStalled = "small-stalled"
)

const (
	smallTunnels = 20
	smallRate    = 2000 // requests per second
	hugeStreams  = 10
	hugeSize     = 100_000_000
	// hugeRate is how fast a huge answer is read, in bytes per second: it lasts longer than the measurement.
	hugeRate = 10_000_000
)

// fairnessRows are small requests by themselves, and the same beside huge answers on the one HBONE connection that all share, and on the
// one between proxy and pod. The client gives credit for what has been read, as ztunnel does.
func fairnessRows() []Row {
	small := fmt.Sprintf("open loop, %d requests/s over 1 connection × %d tunnels", smallRate, smallTunnels)
	return []Row{
		{Name: RowAlone, What: small, run: beside(nil)},
		{Name: RowStalled, What: small + ", plus ten stalled 100 MB downloads", run: beside((*load.Tunnel).Hold)},
		{Name: "small-flowing", What: small + ", plus ten 100 MB downloads at 10 MB/s each", run: beside(
			func(t *load.Tunnel, r *load.Request) error {
				r.Rate = hugeRate
				return t.Do(r) // it ends with its connection, before it has all
			})},
	}
}

// beside measures small requests while others are under way, which huge begins.
func beside(huge func(*load.Tunnel, *load.Request) error) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		target := s.target
		target.CreditWhenRead = true
		c, err := load.Dial(ctx, target)
		if err != nil {
			return err
		}
		s.conns = append(s.conns, c)
		ts, err := load.Tunnels(ctx, []*load.Conn{c}, smallTunnels, s.get)
		if err != nil {
			return err
		}
		failed := make(chan error, hugeStreams)
		if huge != nil {
			for range hugeStreams {
				t, err := c.Tunnel()
				if err != nil {
					return err
				}
				go func() {
					if err := huge(t, s.target.Get(fmt.Sprintf("/bytes/%d", hugeSize), hugeSize)); err != nil {
						failed <- fmt.Errorf("a huge answer: %w", err) // when the measurement is over, nobody asks
					}
				}()
			}
			if err := s.stillServed(ts[0]); err != nil {
				return err
			}
		}
		w := s.window()
		w.Measure = min(w.Measure, 3*time.Second) // thousands of requests are enough for a p99
		if err := s.take(load.Open(ctx, ts, s.get, smallRate, w)); err != nil {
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
func (s *session) stillServed(t *load.Tunnel) error {
	const filling, patience = time.Second, 3 * time.Second
	for end := time.Now().Add(filling); time.Now().Before(end); time.Sleep(time.Millisecond) {
		answered := make(chan error, 1)
		go func() { answered <- t.Do(s.get) }() // ends with the connection at the latest
		select {
		case err := <-answered:
			if err != nil {
				return err
			}
		case <-time.After(patience):
			return &LeftOut{Row: s.sample.Row, Subject: s.sample.Subject, Reason: fmt.Sprintf(
				"the stalled downloads fill the connection's window, and small requests get no response within %v", patience)}
		}
	}
	return nil
}
