package bench

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

const (
	policyUpdateCount = 3 // of each kind; odd, so the median is a real sample
	// policyUpdatePause keeps the work left over from one update out of the next.
	policyUpdatePause = time.Second
)

// policyUpdateScenarios returns the scenarios that measure how long a new DENY
// rule goes unenforced.
func policyUpdateScenarios() []Scenario {
	return []Scenario{{
		Name: "policy-updates",
		Description: "startup and changes to DENY policies, with 1,000 Services like those of the " +
			"[mesh workload](#the-mesh-workload)",
		customMeasureFunc: func(ctx context.Context, l *Lab, kind proxyproc.ProxyKind, s Scenario) (*Sample, error) {
			return l.measureMesh(ctx, kind, s, 1000, (*meshRun).timePolicyUpdates)
		},
	}, {
		Name:        "policy-updates-busy",
		Description: "like policy-updates, while the closed loop of `mesh` saturates the proxy",
		customMeasureFunc: func(ctx context.Context, l *Lab, kind proxyproc.ProxyKind, s Scenario) (*Sample, error) {
			return l.measureMesh(ctx, kind, s, 1000, (*meshRun).timePolicyUpdatesUnderLoad)
		},
	}}
}

func (m *meshRun) timePolicyUpdates(ctx context.Context) error {
	if err := m.timeStartup(); err != nil {
		return err
	}
	return m.timeDenials(ctx)
}

func (m *meshRun) timePolicyUpdatesUnderLoad(ctx context.Context) error {
	if err := m.timeStartup(); err != nil {
		return err
	}
	var isDone atomic.Bool
	var callers sync.WaitGroup
	errs := make([]error, len(m.callers))
	for i, c := range m.callers {
		callers.Go(func() {
			for errs[i] == nil && !isDone.Load() {
				errs[i] = c.Do(c.Next())
			}
		})
	}
	err := m.timeDenials(ctx)
	isDone.Store(true)
	callers.Wait()
	return cmp.Or(err, cmp.Or(errs...))
}

func (m *meshRun) timeStartup() error {
	used, err := proxyproc.CPUTime(m.proxy.PID())
	if err != nil {
		return err
	}
	m.sample.StartupCPUSeconds = used.Seconds()
	began := time.Now()
	if err := m.callers[0].Do(m.callers[0].Next()); err != nil {
		return err
	}
	m.sample.TimeToReadySeconds = (m.startup + time.Since(began)).Seconds()
	return nil
}

func (m *meshRun) timeDenials(ctx context.Context) (err error) {
	var times []time.Duration
	for i := range 2 * policyUpdateCount {
		took, err := m.timeDenial(ctx, fmt.Sprint("/api/retired/", i), i >= policyUpdateCount)
		if err != nil {
			return err
		}
		times = append(times, took)
	}
	m.sample.OnePolicyMillis = medianMillis(times[:policyUpdateCount])
	m.sample.AllPoliciesMillis = medianMillis(times[policyUpdateCount:])
	m.sample.Memory, err = m.memory.read()
	return err
}

// denyPath returns the listener in which the first service, or all, deny path.
func (m *meshRun) denyPath(path string, all bool) (_ *discoveryv3.Resource, err error) {
	var services []testmesh.Service
	for i := range meshServices {
		s := meshService(i, 0)
		s.Deny[0].Paths = append(s.Deny[0].Paths, path)
		services = append(services, s)
	}
	if all {
		m.services, err = testmesh.NewServiceSet(m.config, services)
	} else {
		err = m.services.Set(0, services[0])
	}
	if err != nil {
		return nil, err
	}
	return m.services.Listener()
}

// timeDenial pushes the result of denyPath, and returns the time until a request
// in a new tunnel is denied.
func (m *meshRun) timeDenial(ctx context.Context, path string, all bool) (time.Duration, error) {
	listener, err := m.denyPath(path, all)
	if err != nil {
		return 0, err
	}
	call := &load.Call{
		Method:       "GET",
		Path:         path,
		Headers:      []hpack.HeaderField{{Name: backend.SizeHeader, Value: "200"}, {Name: backend.IDHeader, Value: "1"}},
		WantBodySize: 200,
		WantEcho:     backend.Echo(testmesh.ServiceName(0), "default", "1"),
	}
	send := func() error {
		c := m.newCaller(0)
		defer c.Close()
		return c.Do(call)
	}
	if err := send(); err != nil {
		return 0, fmt.Errorf("before the update: %w", err)
	}
	runtime.GC()
	if err := sleep(ctx, policyUpdatePause); err != nil {
		return 0, err
	}
	began, err := m.control.Push([]*discoveryv3.Resource{listener})
	if err != nil {
		return 0, err
	}
	call.WantDenied = true
	err = retry(ctx, send)
	return time.Since(began), err
}
