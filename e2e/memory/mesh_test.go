//go:build alone || cgroup || gigabyte

package memory

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A mesh is a proxy with one Service.
type mesh struct {
	config  testmesh.Config
	ca      *testmesh.CA
	backend *backend
	proxy   proxyproc.Proxy
}

// startMesh starts a proxy with the memory limit of setup. The Service's
// endpoint is outside the mesh unless inMesh is true.
func startMesh(t *testing.T, setup proxyproc.ProxySetup, protocol testmesh.PortProtocol, inMesh bool) *mesh {
	network := portalloc.ClaimLoopbackNetwork(t)
	m := &mesh{ca: testutil.Must(testmesh.NewCA()), backend: &backend{useHTTP2: protocol == testmesh.HTTP2}}
	m.config = testmesh.Config{
		ListenIP:      netip.MustParseAddr(network + ".3"),
		VIP:           netip.MustParseAddr("10.96.0.1"),
		PodIP:         netip.MustParseAddr(network + ".2"),
		PortProtocol:  protocol,
		EditResources: func(r *testmesh.XDSResources) { editResources(r, network+".2", inMesh) },
	}
	m.backend.listen(t, network+".2", m.identity("helloworld").TLSConfig(""))
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	setup.Config = m.config
	setup.Identity = m.identity("waypoint")
	setup.RootPEM = m.ca.RootPEM
	m.proxy, err = proxyproc.Waypoint(binary).Start(t.Context(), setup)
	testutil.NoError(t, err)
	t.Cleanup(func() {
		if err := m.proxy.Stop(); err != nil {
			t.Error(err)
		}
	})
	return m
}

func (m *mesh) identity(account string) *testmesh.Identity {
	return testutil.Must(m.ca.Issue("default", account))
}

func editResources(r *testmesh.XDSResources, podIP string, inMesh bool) {
	r.ForEachJSONObject(func(o map[string]any) {
		for _, key := range []string{"filters", "http_filters"} {
			if list, ok := o[key].([]any); ok {
				o[key] = slices.DeleteFunc(list, func(f any) bool {
					return strings.HasSuffix(fmt.Sprint(f.(map[string]any)["name"]), ".rbac")
				})
			}
		}
		if _, ok := o["connect_timeout"]; ok {
			o["connect_timeout"] = fmt.Sprint(timeout.Seconds(), "s")
		}
		if !inMesh && o["type"] == "EDS" {
			delete(o, "transport_socket")
		}
	})
	if !inMesh {
		address := map[string]any{"socket_address": map[string]any{"address": podIP, "port_value": testmesh.ServicePort}}
		r.Endpoints[0]["endpoints"].([]any)[0].(map[string]any)["lb_endpoints"] = []any{
			map[string]any{"endpoint": map[string]any{"address": address}},
		}
	}
}

// scrape returns the proxy's own metrics by series.
func (m *mesh) scrape(t *testing.T) map[string]float64 {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	text, err := m.proxy.(interface {
		AdminRequest(ctx context.Context, method, path string) ([]byte, error)
	}).AdminRequest(ctx, "GET", "/stats/prometheus")
	testutil.NoError(t, err)
	series := map[string]float64{}
	for _, match := range regexp.MustCompile(`(?m)^(waypoint_\S+) (\S+)$`).FindAllStringSubmatch(string(text), -1) {
		series[match[1]] = testutil.Must(strconv.ParseFloat(match[2], 64))
	}
	return series
}

// shedCount returns how many requests were rejected, and tunnels reset, for lack
// of memory.
func (m *mesh) shedCount(t *testing.T) int {
	s := m.scrape(t)
	return int(s[`waypoint_failures_total{cause="overload"}`] + s["waypoint_tunnels_ended_for_memory_total"])
}

// A load is a number of transfers from four client identities.
type load struct {
	count  int
	upload bool
	// In a burst, all requests wait without data, and then their bodies start
	// at once. Otherwise a few start at a time.
	burst  bool
	size   int64
	rates  []int // are assigned in turn; see transfer.rate
	window uint32
	perPod int
	// resumeBytes, if non-nil, returns how much the stalled transfer i reads once
	// resume is closed. resuming waits for those transfers.
	resumeBytes func(i int) int
	resume      chan struct{}
	resuming    sync.WaitGroup

	hurry   chan struct{} // see transfer.hurry
	running sync.WaitGroup
	mu      sync.Mutex
	errs    []error
}

// start returns when each transfer is flowing or has failed. The transfers end
// with ctx.
func (l *load) start(ctx context.Context, t *testing.T, m *mesh) {
	l.hurry = make(chan struct{})
	l.resume = make(chan struct{})
	release := make(chan struct{})
	if !l.burst {
		close(release)
	}
	ids := []*testmesh.Identity{m.identity("a"), m.identity("b"), m.identity("c"), m.identity("d")}
	var pod *clientPod
	var flowing sync.WaitGroup
	starting := make(chan struct{}, 16)
	for i := range l.count {
		if i%l.perPod == 0 {
			var err error
			pod, err = m.dial(ctx, ids[i/l.perPod%len(ids)], l.window)
			testutil.NoError(t, err)
		}
		x := &transfer{
			ctx:     ctx,
			upload:  l.upload,
			size:    l.size,
			rate:    l.rates[i%len(l.rates)],
			start:   release,
			hurry:   l.hurry,
			resumed: make(chan struct{}),
			arrived: make(chan struct{}),
			flowing: make(chan struct{}),
		}
		from := pod
		ended := make(chan struct{})
		await := func(event chan struct{}) {
			select {
			case <-event:
			case <-ended:
			case <-time.After(timeout):
				l.fail(fmt.Errorf("transfer %d has stalled", i))
				t.Errorf("transfer %d has neither made progress nor failed", i)
			}
		}
		if x.rate == 0 && l.resumeBytes != nil && l.resumeBytes(i) > 0 {
			x.resume = l.resume
			x.resumeBytes = l.resumeBytes(i)
			l.resuming.Go(func() {
				<-l.resume
				await(x.resumed)
			})
		}
		starting <- struct{}{}
		l.running.Go(func() {
			defer close(ended)
			if err := from.request(ctx, x); err != nil && ctx.Err() == nil {
				l.fail(err)
			}
		})
		flowing.Go(func() {
			await(x.arrived)
			if !l.burst {
				await(x.flowing)
			}
			<-starting
			await(x.flowing)
		})
	}
	for range cap(starting) {
		starting <- struct{}{}
	}
	if l.burst {
		close(release)
	}
	flowing.Wait()
}

func (l *load) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errs = append(l.errs, err)
}

// finish lets all receivers read at full speed, and returns the errors of the
// transfers once they have ended.
func (l *load) finish() []error {
	close(l.hurry)
	l.running.Wait()
	return l.errs
}

// startLightClient sends small requests from another identity, one at a time.
// The returned function stops it, and fails the test unless all were served.
func (m *mesh) startLightClient(t *testing.T) (stop func() (slowest time.Duration)) {
	ctx, cancel := context.WithCancel(t.Context())
	pod, err := m.dial(ctx, m.identity("light"), smallWindow)
	testutil.NoError(t, err)
	stopping := make(chan struct{})
	result := make(chan time.Duration)
	go func() {
		defer cancel()
		var slowest time.Duration
		for last := false; !last; time.Sleep(100 * time.Millisecond) {
			last = isClosed(stopping)
			began := time.Now()
			attempt, cancel := context.WithTimeout(ctx, 20*time.Second)
			err := pod.request(attempt, nil)
			cancel()
			if err != nil {
				t.Errorf("the light client failed: %v", err)
				break
			}
			slowest = max(slowest, time.Since(began))
		}
		<-stopping
		result <- slowest
	}()
	return func() time.Duration {
		close(stopping)
		return (<-result).Round(time.Millisecond)
	}
}

// watchPeak calls measure regularly. The returned function stops that, and
// returns the highest result.
func watchPeak(every time.Duration, measure func() int64) (stop func() int64) {
	stopping := make(chan struct{})
	result := make(chan int64)
	go func() {
		peak := measure()
		for ; !isClosed(stopping); time.Sleep(every) {
			peak = max(peak, measure())
		}
		result <- peak
	}()
	return func() int64 {
		close(stopping)
		return <-result
	}
}
