package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
)

// manyServicesScenarios returns the scenarios that measure configuration at
// scale. The waypoint serves many services, each with one HTTP port and one
// pod. Every proxy receives them over delta ADS from the same kind of control
// plane, but Envoy receives neither Istio's extensions nor workloads.
//
// Each scenario measures the following:
//
//   - Ready: the time from just before the process starts to the response to a
//     request for the last service.
//   - Memory: the usage some time later, when garbage and caches have been
//     released.
//   - Endpoint change: the time from the push of an assignment that moves the
//     last service's endpoint to the first response from the new endpoint, with
//     requests sent back to back on one tunnel.
//   - Service addition: the time from the push that istiod makes for a new
//     service to the first response from that service. The push contains all
//     service clusters and all of main_internal, but not the endpoints, which
//     the proxy subscribes to. Until the service is ready, tunnels to it fail,
//     and a new one is tried every two milliseconds.
//
// The control plane serializes each push before the clock starts. The results
// include the time to transmit and parse the push.
func manyServicesScenarios() []Scenario {
	var scenarios []Scenario
	for _, n := range []int{1000, 10_000} {
		scenarios = append(scenarios, Scenario{
			Name: "services-" + strconv.Itoa(n),
			Description: fmt.Sprintf("startup, memory and configuration updates with services (%s in all)",
				formatThousands(n)),
			OnlyInFullSuite: n != 10_000,
			customMeasureFunc: func(
				ctx context.Context, l *Lab, kind proxyproc.ProxyKind, s Scenario,
			) (*Sample, error) {
				return l.measureManyServices(ctx, kind, s, n)
			},
		})
	}
	return scenarios
}

const (
	endpointChangeCount = 21 // odd, so the median is a real sample
	addedServiceCount   = 5
	// serviceAddTimeLimit is the time after which no further service is added.
	// With 10,000 services, a single addition takes Envoy longer than this.
	serviceAddTimeLimit = 10 * time.Second
)

// A largeMeshBenchmark holds the state of one measurement with many services.
type largeMeshBenchmark struct {
	lab          *Lab
	resources    *testmesh.ServiceXDSGenerator
	controlPlane *testmesh.ControlPlane
	// runningBackendIPs holds the backend addresses of the services that
	// receive requests. The pods of all other services do not exist.
	runningBackendIPs [2]netip.Addr
	backends          [2]*backend.Server
	serviceCount      int
	clientTarget      load.Target
	memory            *memoryMeter
}

func (l *Lab) measureManyServices(
	ctx context.Context, kind proxyproc.ProxyKind, scenario Scenario, n int,
) (sample *Sample, err error) {
	if !kind.SupportsXDS {
		return nil, &SkipError{Scenario: scenario.Name, ProxyName: kind.Name, Reason: "the proxy does not support xDS"}
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	m := &largeMeshBenchmark{
		lab:               l,
		serviceCount:      n,
		runningBackendIPs: [2]netip.Addr{l.loopbackAddr(2), l.loopbackAddr(4)},
	}
	for i, pod := range m.runningBackendIPs {
		m.backends[i], err = backend.Start(netip.AddrPortFrom(pod, testmesh.HBONEPort).String(),
			netip.AddrPortFrom(pod, testmesh.ServicePort).String(),
			l.podIdentity.TLSConfig(l.waypointIdentity.SPIFFE))
		if err != nil {
			return nil, err
		}
		defer m.backends[i].Close()
	}
	config := testmesh.Config{
		ListenIP: l.loopbackAddr(3),
		PodIP:    m.runningBackendIPs[0],
		VIP:      testmesh.ServiceVIP(0),
		Policy:   scenario.Policy,
	}
	m.resources, err = testmesh.MultiServiceWaypointConfig{
		Config:              config,
		ServiceCount:        n,
		PodAddr:             m.podIPForService,
		OmitIstioExtensions: kind.IsEnvoy,
	}.Resources()
	if err != nil {
		return nil, err
	}
	m.controlPlane, err = m.resources.StartControlPlane(testmesh.Workload{
		Name:           "client-1",
		Address:        l.loopbackAddr(1),
		ServiceAccount: "client",
		CanonicalName:  "client",
	})
	if err != nil {
		return nil, err
	}
	defer m.controlPlane.Close()
	m.clientTarget = load.Target{
		Addr:      config.HBONEAddress(),
		TLS:       l.clientIdentity.TLSConfig(l.waypointIdentity.SPIFFE),
		LocalAddr: &net.TCPAddr{IP: l.loopbackAddr(1).AsSlice()},
	}

	runtime.GC() // collect setup garbage before timing
	began := time.Now()
	proxy, memory, err := l.startProxy(ctx, kind, proxyproc.ProxySetup{
		Config:       config,
		Identity:     l.proxyIdentity(kind, scenario),
		RootPEM:      l.ca.RootPEM,
		ClientAddr:   l.loopbackAddr(1),
		CPUs:         l.ProxyCPUs,
		ControlPlane: m.controlPlane,
	})
	if err != nil {
		return nil, err
	}
	m.memory = memory
	defer memory.stop()
	defer func() {
		if stopErr := proxy.Stop(); stopErr != nil {
			err = errors.Join(err, stopErr)
		}
	}()
	sample = &Sample{Scenario: scenario.Name, ProxyName: kind.Name, StartTime: time.Now().UTC()}
	if err := m.run(ctx, proxy, sample, began); err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", kind.Name, err, logTail(proxy.Log()))
	}
	return sample, errors.Join(m.backends[0].Err(), m.backends[1].Err())
}

func logTail(s string) string { return s[max(0, len(s)-4096):] }

// podIPForService returns the pod address of service i. Only the services that
// receive requests, which are the last one and those added later, have a
// running backend.
func (m *largeMeshBenchmark) podIPForService(i int) netip.Addr {
	if i >= m.serviceCount-1 {
		return m.runningBackendIPs[0]
	}
	// Truncation is intended.
	return netip.AddrFrom4([4]byte{10, 128 | byte(i>>16&127), byte(i >> 8), byte(i)})
}

func (m *largeMeshBenchmark) loadTargetForService(i int) load.Target {
	t := m.clientTarget
	t.ConnectAuthority = netip.AddrPortFrom(testmesh.ServiceVIP(i), testmesh.ServicePort).String()
	t.Host = testmesh.ServiceName(i) + ":8080"
	return t
}

func (m *largeMeshBenchmark) run(
	ctx context.Context, proxy proxyproc.Proxy, sample *Sample, began time.Time,
) error {
	if err := m.waitForService(ctx, m.serviceCount-1); err != nil {
		return err
	}
	sample.TimeToReadySeconds = time.Since(began).Seconds()
	used, err := proxyproc.CPUTime(proxy.PID())
	if err != nil {
		return err
	}
	sample.StartupCPUSeconds = used.Seconds()
	if err := m.checkNoNACK(); err != nil {
		return err
	}
	if err := sleep(ctx, memorySettleTime); err != nil {
		return err
	}
	if sample.Memory, err = m.memory.read(); err != nil {
		return err
	}
	m.lab.saveProfile(proxy, sample, "heap", 0)
	endpoint, err := m.timeEndpointUpdates(ctx)
	if err != nil {
		return fmt.Errorf("changing an endpoint: %w", err)
	}
	var profiling sync.WaitGroup // idle unless profiling is enabled
	profiling.Go(func() {
		m.lab.saveProfile(proxy, sample, "profile", addedServiceCount*m.pauseBetweenAddingServices())
	})
	service, err := m.timeServiceAdditions(ctx)
	profiling.Wait()
	if err != nil {
		return fmt.Errorf("adding a service: %w", err)
	}
	sample.EndpointUpdateLatencyMillis = medianMillis(endpoint)
	sample.NewServiceLatencyMillis = medianMillis(service)
	slog.Debug("configuration", "scenario", sample.Scenario, "proxy", sample.ProxyName, "endpoint", endpoint,
		"service", service)
	return m.checkNoNACK()
}

func (m *largeMeshBenchmark) checkNoNACK() error {
	select {
	case nack := <-m.controlPlane.NACKs:
		return fmt.Errorf("the proxy rejected the configuration: %s", nack)
	default:
		return nil
	}
}

func medianMillis(ds []time.Duration) float64 {
	slices.Sort(ds)
	return ds[len(ds)/2].Seconds() * 1000
}

// waitForService opens a new connection and sends requests to service i until
// one succeeds or ctx is done.
func (m *largeMeshBenchmark) waitForService(ctx context.Context, i int) error {
	t := m.loadTargetForService(i)
	c, err := load.Dial(ctx, t)
	if err != nil {
		return err
	}
	defer c.Close()
	get := defaultRequest(t)
	for {
		err := sendRequestInNewTunnel(c, get)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("no response from service %d: %w", i, err)
		case <-time.After(2 * time.Millisecond):
		}
	}
}

// sendRequestInNewTunnel opens a tunnel on c, sends r through it and closes it.
func sendRequestInNewTunnel(c *load.HBONEConn, r *load.Request) error {
	t, err := c.OpenTunnel()
	if err != nil {
		return err
	}
	return errors.Join(t.Do(r), t.Close())
}

// timeEndpointUpdates repeatedly moves the last service between the two pods
// and returns the time that each change took to apply.
func (m *largeMeshBenchmark) timeEndpointUpdates(ctx context.Context) ([]time.Duration, error) {
	last := m.serviceCount - 1
	t := m.loadTargetForService(last)
	c, err := load.Dial(ctx, t)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	tunnel, err := c.OpenTunnel()
	if err != nil {
		return nil, err
	}
	get := defaultRequest(t)
	var durations []time.Duration
	// The first two changes are not counted, because they include connecting to
	// the second backend.
	for n := range endpointChangeCount + 2 {
		to := (n + 1) % 2
		e, err := m.resources.Endpoints(last, m.runningBackendIPs[to])
		if err != nil {
			return nil, err
		}
		before := m.backends[to].RequestCount()
		began, err := m.controlPlane.Push([]*discoveryv3.Resource{e})
		if err != nil {
			return nil, err
		}
		for m.backends[to].RequestCount() == before {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			if err := tunnel.Do(get); err != nil {
				return nil, err
			}
		}
		if n > 1 {
			durations = append(durations, time.Since(began))
		}
		time.Sleep(20 * time.Millisecond) // leave a gap between pushes
	}
	return durations, nil
}

// pauseBetweenAddingServices returns the pause between service additions.
// istiod waits at least 100 ms. Larger configurations get up to a second, so
// that the work left over from one change is not attributed to the next.
func (m *largeMeshBenchmark) pauseBetweenAddingServices() time.Duration {
	return max(100*time.Millisecond, time.Duration(m.serviceCount)*100*time.Microsecond)
}

// timeServiceAdditions adds services one at a time and returns, for each, the
// time from the push to the first response.
func (m *largeMeshBenchmark) timeServiceAdditions(ctx context.Context) ([]time.Duration, error) {
	var durations []time.Duration
	deadline := time.Now().Add(serviceAddTimeLimit)
	for i := m.serviceCount; i < m.serviceCount+addedServiceCount && time.Now().Before(deadline); i++ {
		push, err := m.resources.ResourcesForAddedService(m.controlPlane, i)
		if err != nil {
			return nil, err
		}
		runtime.GC()
		began, err := m.controlPlane.Push(push)
		if err != nil {
			return nil, err
		}
		if err := m.waitForService(ctx, i); err != nil {
			return nil, err
		}
		durations = append(durations, time.Since(began))
		time.Sleep(m.pauseBetweenAddingServices())
	}
	return durations, nil
}
