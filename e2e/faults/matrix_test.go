package faults

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestCells is the bench of troubles: what cells.md promises, cell by cell. Each party has a waypoint of its own, with a neighbour whose requests go on
// all the time and must not notice anything. Afterwards the waypoint holds what it held before.
func TestFaultMatrix(t *testing.T) {
	cells := readMatrix(t)
	machineLoad.start(t)
	t.Logf("%d cells", len(cells))
	for partyName, p := range parties {
		t.Run(partyName, func(t *testing.T) {
			t.Parallel()
			p.pods = append(p.pods, "neighbour")
			s := startEnv(t, p.envOptions)
			testutil.NoError(t, s.warmUp())
			before := s.idleUsage(t)
			stop := s.startNeighborTraffic()
			t.Cleanup(func() { // when all cells have ended
				stop(t)
				s.checkNoLeaks(t, before)
			})
			for place, f := range p.scenarios {
				t.Run(place, func(t *testing.T) {
					if !p.sequential {
						t.Parallel()
					}
					for _, c := range cells {
						if c.party == partyName && c.stage == place {
							t.Run(c.fault, func(t *testing.T) { c.run(t, s, f) })
						}
					}
				})
			}
		})
	}
}

func (c matrixRow) run(t *testing.T, s *testEnv, f scenario) {
	t.Helper()
	began := time.Now()
	o := f(t, s, c.fault)
	t.Logf("%s: a client gets %s after %.1f s", c, o.result, o.elapsed.Seconds())
	if err := c.check(o, machineLoad.maxDelaySince(began)); err != nil {
		t.Errorf("%s: %v", c, err)
	}
}

// neighbour makes requests to another service, on the connection of the clients that have trouble, until the function that it returns is called. That
// one fails the test if any of them failed, or took long.
func (s *testEnv) startNeighborTraffic() func(t *testing.T) {
	quit := make(chan struct{})
	var wg sync.WaitGroup
	var mu sync.Mutex
	var failures []string
	requests, slowest, first := 0, time.Duration(0), time.Now()
	for _, keep := range []bool{true, false} { // in one tunnel, and in a new one each
		client := s.clients.HTTP(serviceVIP("neighbour"), keep)
		wg.Go(func() {
			for {
				began := time.Now()
				result := classifyResponse(client.Get("http://neighbour/")) //nolint:bodyclose // answer does
				took := time.Since(began)
				mu.Lock()
				requests++
				slowest = max(slowest, took)
				if result != "200" {
					failures = append(failures, fmt.Sprintf("%s at %s", result, began.Format("15:04:05.000")))
				}
				mu.Unlock()
				select {
				case <-quit:
					client.CloseIdleConnections()
					return
				case <-time.After(100 * time.Millisecond):
				}
			}
		})
	}
	return func(t *testing.T) {
		t.Helper()
		close(quit)
		wg.Wait()
		t.Logf("neighbours made %d requests; the slowest took %s", requests, slowest.Round(time.Millisecond))
		if len(failures) > 0 || requests == 0 {
			t.Errorf("of %d requests of neighbours, %d failed: %q", requests, len(failures),
				failures[:min(len(failures), 5)])
		}
		if busy := machineLoad.maxDelaySince(first); slowest > immediateLimit+busy {
			t.Errorf("a neighbour waited for %s on a machine that held others up for %s", slowest, busy)
		}
	}
}
