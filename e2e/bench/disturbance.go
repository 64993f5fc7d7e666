package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"golang.org/x/net/http2/hpack"
	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
)

// updateTimeout is how long after a measurement a proxy may take to acknowledge
// and apply its updates.
const updateTimeout = time.Minute

// A disturbance is the updates and scrapes during one measurement. The updates
// are built and serialized in advance, because doing so during the measurement
// would delay the load generator.
type disturbance struct {
	mesh   *meshRun
	events []disturbanceEvent
	// endpointChanges and policyChanges count the updates of each service.
	endpointChanges, policyChanges [meshServices]int
	running                        errgroup.Group
}

type disturbanceEvent struct {
	at time.Duration
	do func(context.Context) error
}

// eventTimes returns times at the given interval within a window. The first is
// at the fraction phase of the interval, or of the window if that is shorter.
func eventTimes(window, interval time.Duration, phase float64) []time.Duration {
	var times []time.Duration
	for at := time.Duration(phase * float64(min(window, interval))); at < window; at += interval {
		times = append(times, at)
	}
	return times
}

func (m *meshRun) planDisturbance(window time.Duration) (*disturbance, error) {
	d := &disturbance{mesh: m}
	push := func(at time.Duration, r *discoveryv3.Resource) {
		update := adstest.NewUpdate(r)
		d.events = append(d.events, disturbanceEvent{at, func(context.Context) error {
			_, err := m.control.PushUpdate(update)
			return err
		}})
	}
	for i, at := range eventTimes(window, endpointChangeInterval, 0.5) {
		service := i % meshServices
		d.endpointChanges[service]++
		endpoints, err := m.services.Endpoints(service, m.endpoints(service, d.endpointChanges[service]))
		if err != nil {
			return nil, err
		}
		push(at, endpoints)
	}
	for i, at := range eventTimes(window, policyChangeInterval, 0.2) {
		service := 5 * i % meshServices // never a gRPC service
		d.policyChanges[service]++
		if err := m.services.Set(service, meshService(service, d.policyChanges[service])); err != nil {
			return nil, err
		}
		listener, err := m.services.Listener()
		if err != nil {
			return nil, err
		}
		push(at, listener)
	}
	for _, at := range eventTimes(window, scrapeInterval, 0.7) {
		d.events = append(d.events, disturbanceEvent{at, func(ctx context.Context) error {
			return proxyproc.Scrape(ctx, m.proxy)
		}})
	}
	return d, nil
}

// start runs each event at its time, even if an earlier one has not finished.
func (d *disturbance) start(ctx context.Context) {
	for _, e := range d.events {
		d.running.Go(func() error {
			if err := sleep(ctx, e.at); err != nil {
				return err
			}
			return e.do(ctx)
		})
	}
}

// finish waits for the events, and verifies that the proxy has acknowledged
// and applied the updates.
func (d *disturbance) finish(ctx context.Context) error {
	if err := d.running.Wait(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	control := d.mesh.control
	err := retry(ctx, func() error {
		if !control.AllResponsesAcknowledged() {
			return errors.New("the proxy did not acknowledge every update")
		}
		return nil
	})
	select {
	case nack := <-control.NACKs:
		return fmt.Errorf("the proxy rejected an update: %s", nack)
	default:
	}
	for service := 0; service < meshServices && err == nil; service++ {
		err = errors.Join(d.checkEndpoints(ctx, service), d.checkPolicy(ctx, service))
	}
	return err
}

// checkEndpoints verifies that the newest endpoint of a service gets requests.
func (d *disturbance) checkEndpoints(ctx context.Context, service int) error {
	changes := d.endpointChanges[service]
	if changes == 0 {
		return nil
	}
	pod := d.mesh.pods[service][(changes+meshEndpoints-1)%meshPods]
	before := pod.RequestCount()
	c := d.mesh.newCaller(service)
	defer c.Close()
	return retry(ctx, func() error {
		if err := c.Do(c.Next()); err != nil {
			return err
		}
		if pod.RequestCount() == before {
			return fmt.Errorf("the new endpoint of %s received no requests", c.Host)
		}
		return nil
	})
}

// checkPolicy verifies that a service allows the path that only its newest
// policy allows.
func (d *disturbance) checkPolicy(ctx context.Context, service int) error {
	version := d.policyChanges[service]
	if version == 0 {
		return nil
	}
	return retry(ctx, func() error {
		c := d.mesh.newCaller(service)
		defer c.Close()
		return c.Do(&load.Call{
			Method:       "GET",
			Path:         meshStatusPath(version),
			WantBodySize: 200,
			Headers: []hpack.HeaderField{
				{Name: backend.SizeHeader, Value: "200"}, {Name: backend.IDHeader, Value: "1"},
			},
			WantEcho: backend.Echo(testmesh.ServiceName(service), "default", "1"),
		})
	})
}

// retry calls f until it succeeds. If ctx is done first, it returns the last
// error of f.
func retry(ctx context.Context, f func() error) error {
	for {
		if err := f(); err == nil || sleep(ctx, 5*time.Millisecond) != nil {
			return err
		}
	}
}
