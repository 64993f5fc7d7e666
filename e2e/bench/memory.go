package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

// memoryPollInterval is how often peaks are sampled, because the kernel records
// no peak of the working set or of anonymous memory.
const memoryPollInterval = 100 * time.Millisecond

// podMemoryLimit is the default memory limit of a waypoint's pod, in bytes.
const podMemoryLimit = 1 << 30

// A memoryMeter measures the memory of one proxy.
type memoryMeter struct {
	cgroup      *proxyproc.Cgroup // nil if the working set is not measured
	pid         int
	hasChildren bool
	stop        func()

	mu   sync.Mutex
	last proxyproc.MemoryUsage
}

// startProxy starts a proxy, in a cgroup of its own if possible, and samples
// its memory. The caller must call the meter's stop function after it has
// stopped the proxy.
func (l *Lab) startProxy(
	ctx context.Context, kind proxyproc.ProxyKind, setup proxyproc.ProxySetup,
) (proxyproc.Proxy, *memoryMeter, error) {
	if l.BinaryDir != "" {
		var err error
		if setup.Cgroup, err = proxyproc.NewCgroup(l.BinaryDir); err != nil {
			slog.Warn("the working set is not measured", "error", err)
			l.BinaryDir = ""
		}
	}
	m := &memoryMeter{cgroup: setup.Cgroup, hasChildren: setup.PilotAgent != ""}
	if err := applyPodSettings(kind, &setup); err != nil {
		m.removeCgroup()
		return nil, nil, err
	}
	proxy, err := kind.Start(ctx, setup)
	if err != nil {
		m.removeCgroup()
		return nil, nil, err
	}
	m.pid = proxy.PID()
	ctx, cancel := context.WithCancel(ctx)
	var polling sync.WaitGroup
	polling.Go(func() {
		for sleep(ctx, memoryPollInterval) == nil {
			_, _ = m.read() // the final read reports a lasting error
		}
	})
	m.stop = func() {
		cancel()
		polling.Wait()
		m.removeCgroup()
	}
	return proxy, m, nil
}

// applyPodSettings gives a proxy the settings that affect its cost in a real pod.
// gowaypoint derives its budgets from the memory limit. Envoy gets no limit, because
// it would not adapt, and might be killed with 10,000 Services.
func applyPodSettings(kind proxyproc.ProxyKind, setup *proxyproc.ProxySetup) error {
	if kind.IsEnvoy {
		setup.IstioSettings = true
		return nil
	}
	setup.Env = append(setup.Env, fmt.Sprint("GOMEMLIMIT=", podMemoryLimit))
	if setup.Cgroup == nil {
		return nil
	}
	return setup.Cgroup.SetLimit(podMemoryLimit)
}

func (m *memoryMeter) removeCgroup() {
	if m.cgroup == nil {
		return
	}
	if err := m.cgroup.Remove(); err != nil {
		slog.Warn("failed to remove a cgroup", "error", err)
	}
}

// read returns the current usage and the peaks since the proxy became ready.
func (m *memoryMeter) read() (proxyproc.MemoryUsage, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	u, err := proxyproc.MemoryOf(m.pid)
	if m.cgroup != nil {
		var cgroupErr error
		u.WorkingSetBytes, cgroupErr = m.cgroup.WorkingSet()
		others, othersErr := m.anonymousBytesOfOthers()
		u.AnonymousBytes += others
		err = errors.Join(err, cgroupErr, othersErr)
	}
	u.PeakWorkingSetBytes = max(m.last.PeakWorkingSetBytes, u.WorkingSetBytes)
	u.PeakAnonymousBytes = max(m.last.PeakAnonymousBytes, u.AnonymousBytes)
	m.last = u
	return u, err
}

// anonymousBytesOfOthers returns the anonymous memory of the processes that the
// proxy has started, as pilot-agent starts Envoy.
func (m *memoryMeter) anonymousBytesOfOthers() (sum int64, err error) {
	if !m.hasChildren {
		return 0, nil
	}
	pids, err := m.cgroup.PIDs()
	if err != nil {
		return 0, err
	}
	for _, pid := range pids {
		if pid == m.pid {
			continue
		}
		u, err := proxyproc.MemoryOf(pid)
		if err != nil {
			return 0, err
		}
		sum += u.AnonymousBytes
	}
	return sum, nil
}
