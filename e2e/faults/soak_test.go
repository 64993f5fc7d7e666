//go:build lab

package faults

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// loadCycleDuration is how long the clients send requests before they
// disconnect and the waypoint's resource usage is measured.
const loadCycleDuration = 3 * time.Second

// TestSoak compresses weeks of operation into minutes. Certificates and
// connections expire within seconds, a push arrives every second, pods fail,
// and clients connect and disconnect. The test verifies that the waypoint's
// idle resource usage does not grow. It runs for one minute, or for the
// duration in GOWAYPOINT_SOAK (such as "1h").
func TestSoak(t *testing.T) {
	length, err := time.ParseDuration(cmp.Or(os.Getenv("GOWAYPOINT_SOAK"), "1m"))
	testutil.NoError(t, err)
	machineLoadMonitor.Start(t)
	o := shortLivedCertOptions
	o.pods = []string{
		"neighbour", "pod", "limited", "long", "session", "bare", "asks-grpc", "authz-grpc", "traced-otlp", "otlp",
	}
	o.env = append(slices.Clone(o.env), "GOWAYPOINT_MAX_CONNECTION_AGE=4s")
	tm := startFaultTestMesh(t, o)
	testutil.NoError(t, tm.warmUp())

	pushing := make(chan struct{})
	stop := make(chan struct{})
	pushes := 0
	go func() {
		defer close(pushing)
		for ; ; pushes++ {
			select {
			case <-stop:
				return
			case <-time.After(time.Second):
			}
			if _, err := tm.controlPlane.Push(tm.xdsResourcesForPush(t, pushes)); err != nil {
				t.Error(err)
				return
			}
		}
	}()

	var samples []resourceUsage
	requests := 0
	for began, i := time.Now(), 0; time.Since(began) < length; i++ {
		requests += tm.runLoadCycle(t, allFaults[i%len(allFaults)])
		time.Sleep(2 * time.Second) // idle tunnels release goroutines within 2 s
		h, err := tm.measureResourceUsage()
		testutil.NoError(t, err)
		samples = append(samples, h)
		t.Logf("%4.0f s: %d goroutines, %d descriptors, %d KiB", time.Since(began).Seconds(), h.goroutines,
			h.fileDescriptors, h.memoryBytes>>10)
	}
	close(stop)
	<-pushing
	t.Logf("%d requests, %d pushes", requests, pushes)
	samples = samples[len(samples)/3:] // skip the warm-up period
	for _, metric := range []struct {
		name      string
		maxGrowth float64 // over all samples
		metricOf  func(resourceUsage) float64
	}{
		{"goroutines", 8, func(h resourceUsage) float64 { return float64(h.goroutines) }},
		{"descriptors", 4, func(h resourceUsage) float64 { return float64(h.fileDescriptors) }},
		{"bytes in use", 2 * maxMemoryGrowthBytes, func(h resourceUsage) float64 { return float64(h.memoryBytes) }},
	} {
		if n := estimateResourceGrowth(samples, metric.metricOf); n > metric.maxGrowth {
			t.Errorf("%s grew by %.0f, want at most %.0f", metric.name, n, metric.maxGrowth)
		}
	}
}

// runLoadCycle runs one round of the soak test and returns the number of
// requests sent. It injects the given fault into one pod while eight clients
// send requests to all services. It returns after the clients have
// disconnected.
func (tm *faultTestMesh) runLoadCycle(t *testing.T, fault string) int {
	t.Helper()
	when := faultOnNextData
	if fault == faultRefused {
		when = faultOnConnect
	}
	testutil.NoError(t, tm.podRelays["bare"].startFault(fault, when))
	var clients sync.WaitGroup
	var mu sync.Mutex
	requests := 0
	for i := range 8 {
		clients.Go(func() {
			c := tm.newClient(fmt.Sprint("client-", i), tm.waypointAddr)
			defer c.Close()
			for began := time.Now(); time.Since(began) < loadCycleDuration; {
				for _, service := range []string{
					"neighbour", "limited", "long", "asks-grpc", "traced-otlp", "pod", "bare",
				} {
					path := "/"
					if service == "long" {
						path = "/long"
					}
					o := sendRequest(c, service, path, time.Second)
					mu.Lock()
					requests++
					mu.Unlock()
					if o.statusCodeOrFailure != "200" && o.statusCodeOrFailure != resultComplete && service != "pod" && service != "bare" {
						t.Errorf("request to %s = %s after %s, want 200", service, o.statusCodeOrFailure, o.elapsed)
					}
				}
				if tunnel, err := c.Connect(context.Background(), serviceVIP("session")); err == nil {
					if o := sendAndAwaitEcho(tunnel, "hello"); o.statusCodeOrFailure != resultEchoed {
						t.Errorf("echo on a session = %s, want success", o.statusCodeOrFailure)
					}
					_ = tunnel.Close() // the echo has been checked
				}
			}
		})
	}
	clients.Wait()
	testutil.NoError(t, tm.podRelays["bare"].endFault())
	return requests
}

// xdsResourcesForPush returns the xDS resources for configuration push number
// n. The push resends every listener and cluster with changed timeouts, and
// alternately removes and restores the endpoint of one service.
func (tm *faultTestMesh) xdsResourcesForPush(t *testing.T, n int) []*discoveryv3.Resource {
	t.Helper()
	without, with := tm.endpointResources("pod")
	out := []*discoveryv3.Resource{with}
	if n%2 == 0 {
		out[0] = without
	}
	was, is := `"2s"`, fmt.Sprintf(`"%d.5s"`, 2+n%3) // connect, route and ext_authz timeouts
	for _, o := range append(slices.Clone(tm.resources.Clusters), tm.resources.Listeners...) {
		text, err := json.Marshal(o)
		testutil.NoError(t, err)
		a := testutil.FromJSON(t, &anypb.Any{}, strings.ReplaceAll(string(text), was, is))
		name, _ := o["name"].(string)
		out = append(out, &discoveryv3.Resource{Name: name, Resource: a})
	}
	return out
}

// estimateResourceGrowth estimates how much one kind of resource usage, such as
// the goroutine count, has risen from the first sample to the last. The
// function metricOf extracts that quantity from a sample. The estimate uses the
// median slope over all pairs of samples, so that isolated spikes from
// in-flight work have no effect.
func estimateResourceGrowth(samples []resourceUsage, metricOf func(resourceUsage) float64) float64 {
	var slopes []float64
	for i := range samples {
		for j := range i {
			slopes = append(slopes, (metricOf(samples[i])-metricOf(samples[j]))/float64(i-j))
		}
	}
	if len(slopes) == 0 {
		return 0
	}
	slices.Sort(slopes)
	return slopes[len(slopes)/2] * float64(len(samples)-1)
}
