//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// lightLoadRequestsPerSecond is the number of background requests per second in
// test steps that need most of the machine's CPU for other work.
const lightLoadRequestsPerSecond = 300

// A backgroundLoad sends GET requests at a steady rate while a test step
// changes the mesh. Most of its worker goroutines reuse their connections, and
// every eighth opens a tunnel per request. Every request must succeed.
type backgroundLoad struct {
	stop              context.CancelFunc
	workers           sync.WaitGroup
	requestPath       string
	requestsPerSecond int
	startTime         time.Time

	mu                  sync.Mutex
	sentCount           int
	skippedRequestCount int // requests due while no worker was free
	maxLatency          time.Duration
	failures            []string
}

// loadWorkerCount is the number of goroutines that send background requests. It
// keeps the in-flight requests below the stream limit of one HBONE connection.
const loadWorkerCount = 48

// startLoad starts sending rate requests per second to /hello at vip.
func startLoad(t *testing.T, from PodMeshDialer, vip string, rate int) *backgroundLoad {
	return startLoadOnPath(t, from, vip, "/hello", rate)
}

func startLoadOnPath(t *testing.T, from PodMeshDialer, vip, path string, rate int) *backgroundLoad {
	ctx, stop := context.WithCancel(context.Background())
	l := &backgroundLoad{stop: stop, requestPath: path, requestsPerSecond: rate, startTime: time.Now()}
	t.Cleanup(func() { // also runs if the step fails midway
		stop()
		l.workers.Wait()
	})
	requestDue := make(chan struct{}, loadWorkerCount)
	l.workers.Go(func() { l.scheduleRequests(ctx, requestDue) })
	// Reuse connections only at high rates. A rarely used connection may be
	// idle while a waypoint drains and then send a request just before the
	// waypoint exits. No proxy can prevent that request from failing.
	kept := rate > loadWorkerCount
	for i := range loadWorkerCount {
		client := from.HTTPClient(vip, kept && i%8 != 0)
		l.workers.Go(func() {
			defer client.CloseIdleConnections()
			for range requestDue {
				l.sendRequest(client)
			}
		})
	}
	return l
}

// scheduleRequests sends a value on requestDue at the target request rate,
// until ctx is done. If no worker goroutine is free, the request is skipped
// rather than sent later. The machine is then too slow for the rate, which
// stopAndCheck reports.
func (l *backgroundLoad) scheduleRequests(ctx context.Context, requestDue chan<- struct{}) {
	defer close(requestDue)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	scheduled := 0
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			for ; scheduled < int(now.Sub(l.startTime).Seconds()*float64(l.requestsPerSecond)); scheduled++ {
				select {
				case requestDue <- struct{}{}:
				default:
					l.mu.Lock()
					l.skippedRequestCount++
					l.mu.Unlock()
				}
			}
		}
	}
}

func (l *backgroundLoad) sendRequest(client *http.Client) {
	began := time.Now()
	r := sendRequestToPath(client, http.MethodGet, l.requestPath)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sentCount++
	l.maxLatency = max(l.maxLatency, time.Since(began))
	if r.err != nil || r.status != http.StatusOK {
		l.failures = append(l.failures, fmt.Sprintf("%s %s", began.Format("15:04:05.000"), r))
	}
}

// stopAndCheck stops the load and fails the test if any request failed. It also
// fails the test if the achieved rate was below a quarter of the target,
// because the result is then not meaningful.
func (l *backgroundLoad) stopAndCheck(t *testing.T) {
	t.Helper()
	l.stop()
	l.workers.Wait()
	took := time.Since(l.startTime).Seconds()
	rate := float64(l.sentCount) / took
	t.Logf("%s: %d requests in %.1f s, %.0f/s with a target of %d/s (%d skipped), slowest %v, %d failed",
		l.requestPath, l.sentCount, took, rate, l.requestsPerSecond, l.skippedRequestCount,
		l.maxLatency.Round(time.Millisecond),
		len(l.failures))
	if n := len(l.failures); n > 0 {
		t.Errorf("%d of %d requests failed, want none; first failure: %s", n, l.sentCount,
			strings.Join(l.failures[:min(n, 5)], "\n"))
	}
	if rate < float64(l.requestsPerSecond)/4 {
		t.Errorf("sent %.0f requests/s, want at least a quarter of %d/s", rate, l.requestsPerSecond)
	}
}
