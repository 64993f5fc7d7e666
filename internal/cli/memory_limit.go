package cli

import (
	"context"
	"log/slog"
	"math"
	"runtime/debug"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// memoryPollInterval is how often the container's memory limit is read again,
// because Kubernetes can resize a pod in place.
const memoryPollInterval = 10 * time.Second

// containerMemoryLimitTracker tracks the container's memory limit and derives
// the garbage collector's limit from it.
type containerMemoryLimitTracker struct {
	readLimit func() (bytes uint64, err error)
	log       *slog.Logger

	// lastLimitBytes is the container's most recent memory limit in bytes, or 0
	// if it has had no limit.
	lastLimitBytes uint64
	// envGoMemLimit is the GOMEMLIMIT from the environment if that was below
	// the container's limit, and 0 otherwise. It caps the garbage collector's
	// limit.
	envGoMemLimit int64
}

// setInitialGCLimit sets the garbage collector's memory limit at startup. It
// keeps a GOMEMLIMIT that is below the container's limit. It overrides a
// GOMEMLIMIT equal to the container's limit, which Istio's default pod template
// sets, because that would leave no memory for the kernel.
func (m *containerMemoryLimitTracker) setInitialGCLimit() {
	setGCLimit := debug.SetMemoryLimit(-1)
	containerBytes, err := m.readLimit()
	if err != nil {
		m.log.Debug("the container has no memory limit", "error", err)
		return
	}
	m.adoptLimit(containerBytes)
	if setGCLimit > 0 && uint64(setGCLimit) < containerBytes {
		m.envGoMemLimit = setGCLimit
		return
	}
	debug.SetMemoryLimit(m.computeGoMemoryLimit(containerBytes))
}

// adoptLimit records that the container has a memory limit.
func (m *containerMemoryLimitTracker) adoptLimit(containerBytes uint64) {
	m.lastLimitBytes = containerBytes
	if err := disableHugePages("/sys/kernel/mm/transparent_hugepage/enabled"); err != nil {
		m.log.Warn("cannot turn off huge pages, which may stall the proxy near its memory limit", "error", err)
	}
}

// openCgroup returns the source of the kernel's memory use, or nil. It warns if
// socket buffers can exceed the container's limit unnoticed. Call
// setInitialGCLimit first.
func (m *containerMemoryLimitTracker) openCgroup() *memory.Cgroup {
	cgroup, err := memory.OpenCgroup()
	if cgroup != nil {
		err = hbone.CheckSmallBuffers()
	}
	if err != nil && m.lastLimitBytes > 0 {
		m.log.Warn("socket buffers may exceed the container's memory limit if clients are slow", "error", err)
	}
	return cgroup
}

// computeGoMemoryLimit returns the garbage collector's memory limit for a
// container whose memory limit is containerBytes.
func (m *containerMemoryLimitTracker) computeGoMemoryLimit(containerBytes uint64) int64 {
	limit := int64(float64(min(containerBytes, math.MaxInt64)) * memory.ContainerFraction)
	if m.envGoMemLimit > 0 {
		return min(limit, m.envGoMemLimit)
	}
	return limit
}

// watchLimit polls the container's memory limit until ctx is canceled. Whenever
// the limit changes, it calls setGCLimit with the new limit for the garbage
// collector.
func (m *containerMemoryLimitTracker) watchLimit(ctx context.Context, setGCLimit func(limit int64)) {
	t := time.NewTicker(memoryPollInterval)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		containerBytes, err := m.readLimit()
		if err != nil || containerBytes == m.lastLimitBytes || containerBytes == 0 {
			// If the limit was removed, keep the last one, which has been
			// sufficient so far.
			continue
		}
		m.log.Info("the container's memory limit has changed", "bytes", containerBytes, "before", m.lastLimitBytes)
		m.adoptLimit(containerBytes)
		setGCLimit(m.computeGoMemoryLimit(containerBytes))
	}
}
