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
			Name: "services-" + strconv.Itoa(n), What: fmt.Sprintf("configuration of %d services: time to ready, memory, one change", n),
			Extra: n != 10_000,
			measure: func(ctx context.Context, l *Lab, s proxyproc.Subject, row Row) (*Sample, error) {
				return l.measureServices(ctx, s, row, n)
			},
		})
	}
	return rows
}

const (
	endpointChanges = 21 // odd: the median is one of them
	addedServices   = 5
	betweenServices = time.Second // istiod waits 100 ms at least; what a change leaves to be done is not the next one's
)

// scale is one measurement of many services.
type scale struct {
	lab     *Lab
	many    *testmesh.Many
	control *testmesh.ControlPlane
	pods    [2]netip.Addr // of services that are asked; the others' are nowhere
	nodes   [2]*backend.Server
	count   int
	client  load.Target
}

func (l *Lab) measureServices(ctx context.Context, s proxyproc.Subject, row Row, n int) (sample *Sample, err error) {
	if !s.Discovers {
		return nil, &LeftOut{Row: row.Name, Subject: s.Name, Reason: "it has no control plane"}
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	sc := &scale{lab: l, count: n, pods: [2]netip.Addr{l.network(2), l.network(4)}}
	for i, pod := range sc.pods {
		sc.nodes[i], err = backend.Start(netip.AddrPortFrom(pod, testmesh.HBONEPort).String(), netip.AddrPortFrom(pod, testmesh.ServicePort).String(),
			l.pod.TLS(l.waypoint.SPIFFE))
		if err != nil {
			return nil, err
		}
		defer sc.nodes[i].Close()
	}
	config := testmesh.Config{Listen: l.network(3), Pod: sc.pods[0], VIP: testmesh.ServiceVIP(0), Policy: row.Policy}
	sc.many, err = testmesh.Services{Config: config, Count: n, Pod: sc.pod, Vanilla: s.Vanilla}.Resources()
	if err != nil {
		return nil, err
	}
	sc.control, err = sc.many.ControlPlane(testmesh.Workload{Name: "client-1", Address: l.network(1), Account: "client", Canonical: "client"})
	if err != nil {
		return nil, err
	}
	defer sc.control.Close()
	sc.client = load.Target{Addr: config.Address(), TLS: l.client.TLS(l.waypoint.SPIFFE), Local: &net.TCPAddr{IP: l.network(1).AsSlice()}}

	runtime.GC() // the set-up's garbage is not the proxy's
	began := time.Now()
	proxy, err := s.Start(ctx, proxyproc.Setup{
		Config: config, Identity: l.waypoint, RootPEM: l.ca.RootPEM, Client: l.network(1), CPUs: l.ProxyCPUs, Control: sc.control,
	})
	if err != nil {
		return nil, err
	}
	defer func() {
		if stopped := proxy.Stop(); stopped != nil {
			err = errors.Join(err, stopped)
		}
	}()
	sample = &Sample{Row: row.Name, Subject: s.Name, At: time.Now().UTC()}
	if err := sc.run(ctx, proxy, sample, began); err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", s.Name, err, tail(proxy.Log()))
	}
	return sample, errors.Join(sc.nodes[0].Err(), sc.nodes[1].Err())
}

func tail(s string) string { return s[max(0, len(s)-4096):] }

// pod is where a service's pod is: those that are asked, the last one and those that are added, have a real one.
func (sc *scale) pod(i int) netip.Addr {
	if i >= sc.count-1 {
		return sc.pods[0]
	}
	return netip.AddrFrom4([4]byte{10, 128 | byte(i>>16&127), byte(i >> 8), byte(i)}) //nolint:gosec // its bytes
}

func (sc *scale) target(i int) load.Target {
	t := sc.client
	t.Authority = netip.AddrPortFrom(testmesh.ServiceVIP(i), testmesh.ServicePort).String()
	t.Service = testmesh.ServiceName(i) + ":8080"
	return t
}

func (sc *scale) run(ctx context.Context, proxy proxyproc.Proxy, sample *Sample, began time.Time) error {
	if err := sc.answers(ctx, sc.count-1); err != nil {
		return err
	}
	sample.ReadySeconds = time.Since(began).Seconds()
	used, err := proxyproc.CPU(proxy.PID())
	if err != nil {
		return err
	}
	sample.ReadyCPU = used.Seconds()
	if err := sc.rejected(); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(settle):
	}
	if sample.Memory, err = proxyproc.MemoryOf(proxy.PID()); err != nil {
		return err
	}
	sc.lab.profile(proxy, sample, "heap", 0)
	endpoint, err := sc.changeEndpoints(ctx)
	if err != nil {
		return fmt.Errorf("an endpoint that changes: %w", err)
	}
	var profiling sync.WaitGroup // only if profiles are wanted
	profiling.Go(func() { sc.lab.profile(proxy, sample, "profile", addedServices*betweenServices) })
	service, err := sc.addServices(ctx)
	profiling.Wait()
	if err != nil {
		return fmt.Errorf("a service that is added: %w", err)
	}
	sample.EndpointMillis, sample.ServiceMillis = middle(endpoint), middle(service)
	slog.Debug("configuration", "row", sample.Row, "subject", sample.Subject, "endpoint", endpoint, "service", service)
	return sc.rejected()
}

func (sc *scale) rejected() error {
	select {
	case nack := <-sc.control.Rejected:
		return fmt.Errorf("it rejects the configuration: %s", nack)
	default:
		return nil
	}
}

func middle(ds []time.Duration) float64 {
	slices.Sort(ds)
	return ds[len(ds)/2].Seconds() * 1000
}

// answers asks service i until it answers, on a connection of its own.
func (sc *scale) answers(ctx context.Context, i int) error {
	t := sc.target(i)
	c, err := load.Dial(ctx, t)
	if err != nil {
		return err
	}
	defer c.Close()
	get := usual(t)
	for {
		err := once(c, get)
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
func once(c *load.Conn, r *load.Request) error {
	t, err := c.Tunnel()
	if err != nil {
		return err
	}
	return errors.Join(t.Do(r), t.Close())
}

// changeEndpoints moves the last service from one pod to the other, and back, again and again.
func (sc *scale) changeEndpoints(ctx context.Context) ([]time.Duration, error) {
	last := sc.count - 1
	t := sc.target(last)
	c, err := load.Dial(ctx, t)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	tunnel, err := c.Tunnel()
	if err != nil {
		return nil, err
	}
	get := usual(t)
	var took []time.Duration
	// The first two changes are not counted: connections to the second node are made then.
	for n := range endpointChanges + 2 {
		to := (n + 1) % 2
		e, err := sc.many.Endpoints(last, sc.pods[to])
		if err != nil {
			return nil, err
		}
		before := sc.nodes[to].Requests()
		began, err := sc.control.Push([]*discoveryv3.Resource{e})
		if err != nil {
			return nil, err
		}
		for sc.nodes[to].Requests() == before {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			if err := tunnel.Do(get); err != nil {
				return nil, err
			}
		}
		if n > 1 {
			took = append(took, time.Since(began))
		}
		time.Sleep(20 * time.Millisecond) // pushes do not come one upon the other
	}
	return took, nil
}

// addServices adds one service after the other.
func (sc *scale) addServices(ctx context.Context) ([]time.Duration, error) {
	var took []time.Duration
	for i := sc.count; i < sc.count+addedServices; i++ {
		push, err := sc.many.Add(sc.control, i)
		if err != nil {
			return nil, err
		}
		runtime.GC()
		began, err := sc.control.Push(push)
		if err != nil {
			return nil, err
		}
		if err := sc.answers(ctx, i); err != nil {
			return nil, err
		}
		took = append(took, time.Since(began))
		time.Sleep(betweenServices)
	}
	return took, nil
}
