package faults

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestFaultMatrix injects each fault that is listed in cells.md and verifies
// the result that a client sees. Each faulty peer, such as an endpoint or
// istiod, gets a separate waypoint. That waypoint also serves continuous
// requests to another service, which the faults must not affect. Afterward, the
// waypoint must not hold more goroutines, file descriptors or memory than
// before.
func TestFaultMatrix(t *testing.T) {
	cells := readFaultMatrix(t)
	machineLoadMonitor.Start(t)
	t.Logf("%d cells", len(cells))
	for partyName, p := range faultSuitesByDependency {
		t.Run(partyName, func(t *testing.T) {
			t.Parallel()
			p.pods = append(p.pods, "neighbour")
			tm := startFaultTestMesh(t, p.meshOptions)
			testutil.NoError(t, tm.warmUp())
			before := tm.idleResourceUsage(t)
			stop := tm.startUnaffectedServiceTraffic()
			t.Cleanup(func() { // runs after all rows have finished
				stop(t)
				tm.checkNoLeaks(t, before)
			})
			for place, f := range p.scenariosByFaultTiming {
				t.Run(place, func(t *testing.T) {
					if !p.mustRunSequentially {
						t.Parallel()
					}
					for _, c := range cells {
						if c.faultyPeerName == partyName && c.phaseAtFault == place {
							t.Run(c.faultKind, func(t *testing.T) { c.run(t, tm, f) })
						}
					}
				})
			}
		})
	}
}

func (c faultCase) run(t *testing.T, tm *faultTestMesh, f faultScenario) {
	t.Helper()
	began := time.Now()
	o := f(t, tm, c.faultKind)
	t.Logf("%s: a client gets %s after %.1f s", c, o.statusCodeOrFailure, o.elapsed.Seconds())
	if err := c.checkOutcome(o, machineLoadMonitor.maxDelaySince(began)); err != nil {
		t.Errorf("%s: unexpected outcome: %v", c, err)
	}
}

// startUnaffectedServiceTraffic sends requests to an unaffected service, on the
// same connection as the clients that see faults, until the returned function
// is called. That function fails the test if any request failed or was slow.
func (tm *faultTestMesh) startUnaffectedServiceTraffic() func(t *testing.T) {
	quit := make(chan struct{})
	var wg sync.WaitGroup
	var mu sync.Mutex
	var failures []string
	requests, slowest, first := 0, time.Duration(0), time.Now()
	for _, keep := range []bool{true, false} { // one reused tunnel, then one per request
		client := tm.clientPool.HTTPClient(serviceVIP("neighbour"), keep)
		wg.Go(func() {
			for {
				began := time.Now()
				result := classifyResponse(
					client.Get("http://neighbour/")) //nolint:bodyclose // classifyResponse closes the body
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
		t.Logf("clients of other Services sent %d requests; the slowest took %s", requests, slowest.Round(time.Millisecond))
		if len(failures) > 0 || requests == 0 {
			t.Errorf("%d of %d requests to other Services failed, want none of at least one: %q",
				len(failures), requests, failures[:min(len(failures), 5)])
		}
		if busy := machineLoadMonitor.maxDelaySince(first); slowest > immediateResponseThreshold+busy {
			t.Errorf("a request to another Service took %s, want at most %v plus the machine's delay of %s",
				slowest, immediateResponseThreshold, busy)
		}
	}
}
