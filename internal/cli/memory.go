package cli

import (
	"context"
	"log/slog"
	"math"
	"runtime/debug"
	"time"
)

// memoryShare of the container's limit is the garbage collector's, as in pilot-agent; the rest is the kernel's, whose socket
// buffers count against the same limit.
const gcLimitFraction = 0.9

// resizeInterval is how often the container's limit is read again: Kubernetes can resize a pod in place.
const memoryPollInterval = 10 * time.Second

// containerMemory is the memory limit of the container.
type containerMemory struct {
	readLimit func() (bytes uint64, err error)
	log       *slog.Logger

	lastLimit uint64 // what the container had; 0: it had no limit
	envLimit  int64  // a smaller GOMEMLIMIT of the environment, which wins; 0: there is none
}

// limit gives the collector its limit at the start. A GOMEMLIMIT that equals the container's is what the stock template sets, and would leave nothing for
// the kernel.
func (m *containerMemory) setInitialLimit() {
	set := debug.SetMemoryLimit(-1)
	container, err := m.readLimit()
	if err != nil {
		m.log.Debug("the container has no memory limit", "error", err)
		return
	}
	m.lastLimit = container
	if set > 0 && uint64(set) < container {
		m.envLimit = set
		return
	}
	debug.SetMemoryLimit(m.gcLimit(container))
}

// of is the collector's limit in such a container.
func (m *containerMemory) gcLimit(container uint64) int64 {
	limit := int64(float64(min(container, math.MaxInt64)) * gcLimitFraction)
	if m.envLimit > 0 {
		return min(limit, m.envLimit)
	}
	return limit
}

// watch calls set with the collector's limit whenever the container's has changed.
func (m *containerMemory) watch(ctx context.Context, set func(limit int64)) {
	t := time.NewTicker(memoryPollInterval)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		container, err := m.readLimit()
		if err != nil || container == m.lastLimit || container == 0 {
			continue // a limit that has been taken away leaves the last one: it was enough so far
		}
		m.log.Info("the container's memory limit has changed", "bytes", container, "before", m.lastLimit)
		m.lastLimit = container
		set(m.gcLimit(container))
	}
}
