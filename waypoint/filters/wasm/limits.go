package wasm

import (
	"errors"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// A limitError reports that a plugin has exceeded a limit that Envoy does not
// have. The request fails even with FAIL_OPEN, or a client could turn a guard off
// by making it work harder.
type limitError string

func (e limitError) Error() string { return string(e) }

const errTooManyHostCalls limitError = "plugin made too many host calls, possibly in an infinite loop"

// isLimit reports whether err was caused by one of the proxy's limits.
func isLimitError(err error) bool {
	_, limit := errors.AsType[limitError](err)
	return limit || isOutOfMemory(err)
}

func isOutOfMemory(err error) bool {
	_, ok := errors.AsType[*memoryError](err)
	return ok
}

// The CPU time of a callback is counted in slices of [meter.Rounds], about half
// a millisecond each.
const (
	// maxSlices allows about a second, which covers a garbage collection in a
	// plugin with a large heap.
	maxSlices = 2000
	// bytesPerSlice extends the allowance by the size of the bodies that the plugin
	// has seen, because a web application firewall matches hundreds of regular
	// expressions against them.
	bytesPerSlice = 2
	// maxBodySlices caps that extension at about a minute.
	maxBodySlices = 120_000
)

// maxWork limits the bytes that host functions copy for one callback, apart from
// bodies. The meter sees only the plugin's own code, so a loop of host calls
// would otherwise run for minutes.
const maxHostWork = 64 << 20

// startupWork replaces maxWork while a plugin starts.
const startupHostWork = 16 * maxHostWork

// callCost is the work that every host call counts as, so a callback can make
// about 65,000 of them.
const hostCallCost = 1 << 10

// allow sets the limits for the next call into the plugin.
func (in *instance) setCallLimits(slices, work int) {
	in.slicesGlobal.Set(uint64(slices)) //nolint:gosec // It is positive.
	in.stackGlobal.Set(0)
	in.workLeft = work
}

// spend counts work that the host does for the plugin. Beyond the limit it
// panics, which wazero turns into a trap.
func (in *instance) chargeWork(bytes int) {
	if in.workLeft -= bytes; in.workLeft < 0 {
		panic(errTooManyHostCalls)
	}
}

// exceeded fails the current request, if there is one, because a host function
// has hit a limit. The instance stays usable. It returns the function's status.
func (in *instance) failOnLimit(resource string) abiStatus {
	in.currentStream.failOnLimit(resource)
	return statusInternalFailure
}

// exceeded responds with 503, unless s is nil or has ended. The caller must be
// inside the instance.
func (s *streamContext) failOnLimit(resource string) {
	if s != nil && !s.finished && s.reply == nil {
		s.reply = new(callout.NoMemoryReply("Wasm plugin " + s.f.plugin.name + " exceeded the limit for " + resource))
		s.wakeUp()
	}
}

// keep accounts for n bytes that the plugin adds to the current request's
// headers or local response. If it returns false, the request has failed.
func (in *instance) reserveAddedBytes(n int) bool {
	s := in.currentStream
	if s == nil || s.finished {
		return true
	}
	// Most plugins add a few headers, which is not worth a reservation.
	const small = 8 << 10
	if s.addedBytes += n + entryOverhead; s.addedBytes <= small {
		return true
	}
	if s.memory == nil && s.ownsExchange {
		s.memory = s.x.Reserve()
	}
	if s.memory == nil || !s.memory.Resize(s.addedBytes) {
		s.failOnLimit("buffered data")
		return false
	}
	return true
}
