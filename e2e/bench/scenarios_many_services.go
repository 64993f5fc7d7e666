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
	var rows []Scenario
	for _, n := range []int{1, 1000, 10_000} {
		rows = append(rows, Scenario{
			Name:            "services-" + strconv.Itoa(n),
			Description:     fmt.Sprintf("configuration of %d services: time to ready, memory, one change", n),
			OnlyInFullSuite: n != 10_000,
			measureOverride: func(ctx context.Context, l *Lab, s proxyproc.ProxyKind, row Scenario) (*Sample, error) {
				return l.measureManyServices(ctx, s, row, n)
			},
		})
	}
	return rows
}

const (
	endpointChangeCount = 21 // odd, so the median is a real sample
	addedServiceCount   = 5
	// serviceAddInterval is the pause between service additions. istiod waits
	// at least 100 ms, and the work left over from one change must not be
	// attributed to the next.
	serviceAddInterval = time.Second
)

// A manyServicesMeasurement holds the state of one measurement with many
// services.
type manyServicesMeasurement struct {
	lab          *Lab
	resources    *testmesh.ServiceResources
	controlPlane *testmesh.ControlPlane
	// podAddrs holds the backend addresses of the services that receive
	// requests. The pods of all other services do not exist.
	podAddrs     [2]netip.Addr
	backends     [2]*backend.Server
	serviceCount int
	clientTarget load.Target
}

func (l *Lab) measureManyServices(
	ctx context.Context, s proxyproc.ProxyKind, row Scenario, n int,
) (sample *Sample, err error) {
	if !s.SupportsXDS {
		return nil, &SkipError{Scenario: row.Name, ProxyName: s.Name, Reason: "it has no control plane"}
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	sc := &manyServicesMeasurement{
		lab: l, serviceCount: n, podAddrs: [2]netip.Addr{l.loopbackAddr(2), l.loopbackAddr(4)},
	}
	for i, pod := range sc.podAddrs {
		sc.backends[i], err = backend.Start(netip.AddrPortFrom(pod, testmesh.HBONEPort).String(),
			netip.AddrPortFrom(pod, testmesh.ServicePort).String(),
			l.podIdentity.TLSConfig(l.waypointIdentity.SPIFFE))
		if err != nil {
			return nil, err
		}
		defer sc.backends[i].Close()
	}
	config := testmesh.Config{
		ListenIP: l.loopbackAddr(3), PodIP: sc.podAddrs[0], VIP: testmesh.ServiceVIP(0), Policy: row.Policy,
	}
	sc.resources, err = testmesh.ManyServicesConfig{
		Config: config, ServiceCount: n, PodAddr: sc.podAddr, ForStockEnvoy: s.IsStockEnvoy,
	}.Resources()
	if err != nil {
		return nil, err
	}
	sc.controlPlane, err = sc.resources.StartControlPlane(testmesh.Workload{
		Name: "client-1", Address: l.loopbackAddr(1), ServiceAccount: "client", CanonicalName: "client",
	})
	if err != nil {
		return nil, err
	}
	defer sc.controlPlane.Close()
	sc.clientTarget = load.Target{
		Addr: config.HBONEAddress(), TLS: l.clientIdentity.TLSConfig(l.waypointIdentity.SPIFFE),
		LocalAddr: &net.TCPAddr{IP: l.loopbackAddr(1).AsSlice()},
	}

	runtime.GC() // collect setup garbage before timing
	began := time.Now()
	proxy, err := s.Start(ctx, proxyproc.ProxySetup{
		Config: config, Identity: l.waypointIdentity, RootPEM: l.ca.RootPEM, ClientAddr: l.loopbackAddr(1),
		CPUs:         l.ProxyCPUs,
		ControlPlane: sc.controlPlane,
	})
	if err != nil {
		return nil, err
	}
	defer func() {
		if stopped := proxy.Stop(); stopped != nil {
			err = errors.Join(err, stopped)
		}
	}()
	sample = &Sample{Scenario: row.Name, ProxyName: s.Name, StartTime: time.Now().UTC()}
	if err := sc.run(ctx, proxy, sample, began); err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", s.Name, err, logTail(proxy.Log()))
	}
	return sample, errors.Join(sc.backends[0].Err(), sc.backends[1].Err())
}

func logTail(s string) string { return s[max(0, len(s)-4096):] }

// podAddr returns the pod address of service i. Only the services that receive
// requests, which are the last one and those added later, have a running
// backend.
func (sc *manyServicesMeasurement) podAddr(i int) netip.Addr {
	if i >= sc.serviceCount-1 {
		return sc.podAddrs[0]
	}
	// Truncation is intended.
	return netip.AddrFrom4([4]byte{10, 128 | byte(i>>16&127), byte(i >> 8), byte(i)})
}

func (sc *manyServicesMeasurement) serviceTarget(i int) load.Target {
	t := sc.clientTarget
	t.ConnectAuthority = netip.AddrPortFrom(testmesh.ServiceVIP(i), testmesh.ServicePort).String()
	t.Host = testmesh.ServiceName(i) + ":8080"
	return t
}

func (sc *manyServicesMeasurement) run(
	ctx context.Context, proxy proxyproc.Proxy, sample *Sample, began time.Time,
) error {
	if err := sc.waitForService(ctx, sc.serviceCount-1); err != nil {
		return err
	}
	sample.TimeToReadySeconds = time.Since(began).Seconds()
	used, err := proxyproc.CPUTime(proxy.PID())
	if err != nil {
		return err
	}
	sample.StartupCPUSeconds = used.Seconds()
	if err := sc.checkNoNACK(); err != nil {
		return err
	}
	if err := sleep(ctx, memorySettleTime); err != nil {
		return err
	}
	if sample.Memory, err = proxyproc.MemoryOf(proxy.PID()); err != nil {
		return err
	}
	sc.lab.saveProfile(proxy, sample, "heap", 0)
	endpoint, err := sc.timeEndpointUpdates(ctx)
	if err != nil {
		return fmt.Errorf("an endpoint that changes: %w", err)
	}
	var profiling sync.WaitGroup // idle unless profiling is enabled
	profiling.Go(func() { sc.lab.saveProfile(proxy, sample, "profile", addedServiceCount*serviceAddInterval) })
	service, err := sc.timeServiceAdditions(ctx)
	profiling.Wait()
	if err != nil {
		return fmt.Errorf("a service that is added: %w", err)
	}
	sample.EndpointUpdateLatencyMillis, sample.NewServiceLatencyMillis = medianMillis(endpoint), medianMillis(service)
	slog.Debug("configuration", "row", sample.Scenario, "subject", sample.ProxyName, "endpoint", endpoint,
		"service", service)
	return sc.checkNoNACK()
}

func (sc *manyServicesMeasurement) checkNoNACK() error {
	select {
	case nack := <-sc.controlPlane.NACKs:
		return fmt.Errorf("it rejects the configuration: %s", nack)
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
func (sc *manyServicesMeasurement) waitForService(ctx context.Context, i int) error {
	t := sc.serviceTarget(i)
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
			return fmt.Errorf("service %d does not answer: %w", i, err)
		case <-time.After(2 * time.Millisecond):
		}
	}
}

// sendRequestInNewTunnel opens a tunnel on c, sends r through it and closes it.
func sendRequestInNewTunnel(c *load.Conn, r *load.Request) error {
	t, err := c.OpenTunnel()
	if err != nil {
		return err
	}
	return errors.Join(t.Do(r), t.Close())
}

// timeEndpointUpdates repeatedly moves the last service between the two pods
// and returns the time that each change took to apply.
func (sc *manyServicesMeasurement) timeEndpointUpdates(ctx context.Context) ([]time.Duration, error) {
	last := sc.serviceCount - 1
	t := sc.serviceTarget(last)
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
		e, err := sc.resources.Endpoints(last, sc.podAddrs[to])
		if err != nil {
			return nil, err
		}
		before := sc.backends[to].RequestCount()
		began, err := sc.controlPlane.Push([]*discoveryv3.Resource{e})
		if err != nil {
			return nil, err
		}
		for sc.backends[to].RequestCount() == before {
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

// timeServiceAdditions adds services one at a time and returns, for each, the
// time from the push to the first response.
func (sc *manyServicesMeasurement) timeServiceAdditions(ctx context.Context) ([]time.Duration, error) {
	var durations []time.Duration
	for i := sc.serviceCount; i < sc.serviceCount+addedServiceCount; i++ {
		push, err := sc.resources.ResourcesForAddedService(sc.controlPlane, i)
		if err != nil {
			return nil, err
		}
		runtime.GC()
		began, err := sc.controlPlane.Push(push)
		if err != nil {
			return nil, err
		}
		if err := sc.waitForService(ctx, i); err != nil {
			return nil, err
		}
		durations = append(durations, time.Since(began))
		time.Sleep(serviceAddInterval)
	}
	return durations, nil
}
