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

// calm is the load of steps in which the machine has other things to do.
const lightLoadRate = 300

// load is GET requests that go on while something else happens, at a steady
// rate: most of them over connections that are kept, each eighth worker with a
// tunnel for every request. Every one of them has to succeed.
type backgroundLoad struct {
	stop    context.CancelFunc
	workers sync.WaitGroup
	path    string
	rate    int
	began   time.Time

	mu       sync.Mutex
	sent     int
	skipped  int // due, and nobody was free to send it
	slowest  time.Duration
	failures []string
}

// loadWorkers bounds the requests in flight, to fewer than a connection's streams.
const loadWorkers = 48

// startLoad sends rate requests each second.
func startLoad(t *testing.T, from MeshClient, vip string, rate int) *backgroundLoad {
	return startLoadOnPath(t, from, vip, "/hello", rate)
}

func startLoadOnPath(t *testing.T, from MeshClient, vip, path string, rate int) *backgroundLoad {
	ctx, stop := context.WithCancel(context.Background())
	l := &backgroundLoad{stop: stop, path: path, rate: rate, began: time.Now()}
	t.Cleanup(func() { // also when the step has failed half-way
		stop()
		l.workers.Wait()
	})
	due := make(chan struct{}, loadWorkers)
	l.workers.Go(func() { l.schedule(ctx, due) })
	// A connection that is used rarely may say nothing while a waypoint drains, and get a request just before that ends. Nobody can save it.
	kept := rate > loadWorkers
	for i := range loadWorkers {
		client := from.HTTP(vip, kept && i%8 != 0)
		l.workers.Go(func() {
			defer client.CloseIdleConnections()
			for range due {
				l.sendOne(client)
			}
		})
	}
	return l
}

// clock says when a request is due, until ctx ends. What is late is not made
// up for: the machine is too slow for this rate then, and check says so.
func (l *backgroundLoad) schedule(ctx context.Context, due chan<- struct{}) {
	defer close(due)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	scheduled := 0
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			for ; scheduled < int(now.Sub(l.began).Seconds()*float64(l.rate)); scheduled++ {
				select {
				case due <- struct{}{}:
				default:
					l.mu.Lock()
					l.skipped++
					l.mu.Unlock()
				}
			}
		}
	}
}

func (l *backgroundLoad) sendOne(client *http.Client) {
	began := time.Now()
	a := sendTo(client, http.MethodGet, l.path)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sent++
	l.slowest = max(l.slowest, time.Since(began))
	if a.err != nil || a.status != http.StatusOK {
		l.failures = append(l.failures, fmt.Sprintf("%s %s", began.Format("15:04:05.000"), a))
	}
}

// check ends the load and fails the test if a single request has failed, or if
// the machine could not send as much as a quarter of what was asked for: then
// nothing has been shown.
func (l *backgroundLoad) stopAndCheck(t *testing.T) {
	t.Helper()
	l.stop()
	l.workers.Wait()
	took := time.Since(l.began).Seconds()
	rate := float64(l.sent) / took
	t.Logf("%s: %d requests in %.1f s, %.0f/s of %d/s asked for (%d left out), slowest %v, %d failed",
		l.path, l.sent, took, rate, l.rate, l.skipped, l.slowest.Round(time.Millisecond), len(l.failures))
	if n := len(l.failures); n > 0 {
		t.Errorf("%d of %d requests have failed; the first: %s", n, l.sent, strings.Join(l.failures[:min(n, 5)], "\n"))
	}
	if rate < float64(l.rate)/4 {
		t.Errorf("%.0f requests/s were sent, %d/s were asked for", rate, l.rate)
	}
}
