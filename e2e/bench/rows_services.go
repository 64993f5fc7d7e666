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

// serviceRows measure configuration at scale: a waypoint for so many services with one HTTP port and one pod each. Every proxy
// gets them over delta ADS from the same kind of control plane, Envoy without what is Istio's own, and without workloads.
//
//   - ready: from just before the process starts to the answer to a request for the last service;
//   - memory: some time after that, when garbage and caches have been given back;
//   - endpoint: from the push of one assignment, in which the last service's endpoint is another, to the first of the requests that
//     follow one another on a tunnel which the new endpoint answers;
//   - service: from the push that istiod makes for a new service (all clusters of services and the whole of main_internal, but not
//     the endpoints, which the proxy asks for) to the answer to the first request for it. Before that, tunnels to it fail, and a
//     new one is tried every two milliseconds.
//
// The control plane serialises what it pushes before the time begins. What the network and the reading of the bytes cost is
// in the figures.
func serviceRows() []Row {
	var rows []Row
	for _, n := range []int{1, 1000, 10_000} {
		rows = append(rows, Row{
			Name:        "services-" + strconv.Itoa(n),
			Description: fmt.Sprintf("configuration of %d services: time to ready, memory, one change", n),
			FullSetOnly: n != 10_000,
			measure: func(ctx context.Context, l *Lab, s proxyproc.Subject, row Row) (*Sample, error) {
				return l.measureServices(ctx, s, row, n)
			},
		})
	}
	return rows
}

const (
	endpointChangeCount = 21 // odd: the median is one of them
	addedServiceCount   = 5
	serviceAddInterval  = time.Second // istiod waits 100 ms at least; what a change leaves to be done is not the next one's
)

// scale is one measurement of many services.
type scaleMeasurement struct {
	lab          *Lab
	resources    *testmesh.ServiceResources
	controlPlane *testmesh.ControlPlane
	pods         [2]netip.Addr // of services that are asked; the others' are nowhere
	backends     [2]*backend.Server
	serviceCount int
	client       load.Target
}

func (l *Lab) measureServices(ctx context.Context, s proxyproc.Subject, row Row, n int) (sample *Sample, err error) {
	if !s.SupportsXDS {
		return nil, &SkipError{Row: row.Name, Subject: s.Name, Reason: "it has no control plane"}
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	sc := &scaleMeasurement{lab: l, serviceCount: n, pods: [2]netip.Addr{l.hostAddr(2), l.hostAddr(4)}}
	for i, pod := range sc.pods {
		sc.backends[i], err = backend.Start(netip.AddrPortFrom(pod, testmesh.HBONEPort).String(),
			netip.AddrPortFrom(pod, testmesh.ServicePort).String(),
			l.pod.TLSConfig(l.waypoint.SPIFFE))
		if err != nil {
			return nil, err
		}
		defer sc.backends[i].Close()
	}
	config := testmesh.Config{Listen: l.hostAddr(3), Pod: sc.pods[0], VIP: testmesh.ServiceVIP(0), Policy: row.Policy}
	sc.resources, err = testmesh.Services{
		Config: config, Count: n, PodAddr: sc.podAddr, StockEnvoy: s.IsStockEnvoy,
	}.Resources()
	if err != nil {
		return nil, err
	}
	sc.controlPlane, err = sc.resources.StartControlPlane(testmesh.Workload{
		Name: "client-1", Address: l.hostAddr(1), ServiceAccount: "client", CanonicalName: "client",
	})
	if err != nil {
		return nil, err
	}
	defer sc.controlPlane.Close()
	sc.client = load.Target{
		Addr: config.Address(), TLS: l.client.TLSConfig(l.waypoint.SPIFFE),
		LocalAddr: &net.TCPAddr{IP: l.hostAddr(1).AsSlice()},
	}

	runtime.GC() // the set-up's garbage is not the proxy's
	began := time.Now()
	proxy, err := s.Start(ctx, proxyproc.Setup{
		Config: config, Identity: l.waypoint, RootPEM: l.ca.RootPEM, ClientAddr: l.hostAddr(1), CPUs: l.ProxyCPUs,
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
	sample = &Sample{Row: row.Name, Subject: s.Name, StartTime: time.Now().UTC()}
	if err := sc.run(ctx, proxy, sample, began); err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", s.Name, err, logTail(proxy.Log()))
	}
	return sample, errors.Join(sc.backends[0].Err(), sc.backends[1].Err())
}

func logTail(s string) string { return s[max(0, len(s)-4096):] }

// pod is where a service's pod is: those that are asked, the last one and those that are added, have a real one.
func (sc *scaleMeasurement) podAddr(i int) netip.Addr {
	if i >= sc.serviceCount-1 {
		return sc.pods[0]
	}
	return netip.AddrFrom4([4]byte{10, 128 | byte(i>>16&127), byte(i >> 8), byte(i)}) //nolint:gosec // its bytes
}

func (sc *scaleMeasurement) target(i int) load.Target {
	t := sc.client
	t.Authority = netip.AddrPortFrom(testmesh.ServiceVIP(i), testmesh.ServicePort).String()
	t.Host = testmesh.ServiceName(i) + ":8080"
	return t
}

func (sc *scaleMeasurement) run(ctx context.Context, proxy proxyproc.Proxy, sample *Sample, began time.Time) error {
	if err := sc.waitForService(ctx, sc.serviceCount-1); err != nil {
		return err
	}
	sample.ReadySeconds = time.Since(began).Seconds()
	used, err := proxyproc.CPUTime(proxy.PID())
	if err != nil {
		return err
	}
	sample.ReadyCPUSeconds = used.Seconds()
	if err := sc.checkNoNACK(); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(settleTime):
	}
	if sample.Memory, err = proxyproc.MemoryOf(proxy.PID()); err != nil {
		return err
	}
	sc.lab.saveProfile(proxy, sample, "heap", 0)
	endpoint, err := sc.changeEndpoints(ctx)
	if err != nil {
		return fmt.Errorf("an endpoint that changes: %w", err)
	}
	var profiling sync.WaitGroup // only if profiles are wanted
	profiling.Go(func() { sc.lab.saveProfile(proxy, sample, "profile", addedServiceCount*serviceAddInterval) })
	service, err := sc.addServices(ctx)
	profiling.Wait()
	if err != nil {
		return fmt.Errorf("a service that is added: %w", err)
	}
	sample.EndpointChangeMillis, sample.ServiceAddMillis = medianMillis(endpoint), medianMillis(service)
	slog.Debug("configuration", "row", sample.Row, "subject", sample.Subject, "endpoint", endpoint, "service", service)
	return sc.checkNoNACK()
}

func (sc *scaleMeasurement) checkNoNACK() error {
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

// answers asks service i until it answers, on a connection of its own.
func (sc *scaleMeasurement) waitForService(ctx context.Context, i int) error {
	t := sc.target(i)
	c, err := load.Dial(ctx, t)
	if err != nil {
		return err
	}
	defer c.Close()
	get := defaultRequest(t)
	for {
		err := doInNewTunnel(c, get)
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

// once opens a tunnel for one request.
func doInNewTunnel(c *load.Conn, r *load.Request) error {
	t, err := c.OpenTunnel()
	if err != nil {
		return err
	}
	return errors.Join(t.Do(r), t.Close())
}

// changeEndpoints moves the last service from one pod to the other, and back, again and again.
func (sc *scaleMeasurement) changeEndpoints(ctx context.Context) ([]time.Duration, error) {
	last := sc.serviceCount - 1
	t := sc.target(last)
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
	// The first two changes are not counted: connections to the second node are made then.
	for n := range endpointChangeCount + 2 {
		to := (n + 1) % 2
		e, err := sc.resources.Endpoints(last, sc.pods[to])
		if err != nil {
			return nil, err
		}
		before := sc.backends[to].Requests()
		began, err := sc.controlPlane.Push([]*discoveryv3.Resource{e})
		if err != nil {
			return nil, err
		}
		for sc.backends[to].Requests() == before {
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
		time.Sleep(20 * time.Millisecond) // pushes do not come one upon the other
	}
	return durations, nil
}

// addServices adds one service after the other.
func (sc *scaleMeasurement) addServices(ctx context.Context) ([]time.Duration, error) {
	var durations []time.Duration
	for i := sc.serviceCount; i < sc.serviceCount+addedServiceCount; i++ {
		push, err := sc.resources.PrepareAdd(sc.controlPlane, i)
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
