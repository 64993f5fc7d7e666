package wasm

import (
	"errors"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// A limitError reports that a plugin has exceeded a limit that Envoy does not
// have. The request fails even with FAIL_OPEN, because a client could otherwise
// disable a security plugin by making it work harder.
type limitError string

func (e limitError) Error() string { return string(e) }

const errTooManyHostCalls limitError = "plugin made too many host calls, possibly in an infinite loop"

// isLimitError reports whether err was caused by one of the proxy's limits.
func isLimitError(err error) bool {
	_, limit := errors.AsType[limitError](err)
	return limit || isOutOfMemory(err)
}

func isOutOfMemory(err error) bool {
	_, ok := errors.AsType[*memoryError](err)
	return ok
}

// These constants limit the CPU time of a plugin callback. CPU time is measured
// in slices of [meter.OperationsPerCPUTimeSlice] loop iterations and function
// calls. One slice takes about half a millisecond.
const (
	// maxCallbackSlices limits a callback to about one second of CPU time,
	// which covers a garbage collection in a plugin with a large heap.
	maxCallbackSlices = 2000
	// bodyBytesPerSlice is the number of body bytes for which a callback gets
	// one extra slice. The allowance grows with the bodies that the plugin has
	// seen, because a web application firewall matches hundreds of regular
	// expressions against them.
	bodyBytesPerSlice = 2
	// maxBodySlices limits the extra slices for bodies to about a minute.
	maxBodySlices = 120_000
)

// maxCallbackCopyBytes limits the bytes that host functions copy during one
// plugin callback, not counting bodies. The CPU limit covers only the plugin's
// own code, so without this limit a loop of host calls could run for minutes.
const maxCallbackCopyBytes = 64 << 20

// maxStartupCopyBytes replaces maxCallbackCopyBytes while a plugin starts.
const maxStartupCopyBytes = 16 * maxCallbackCopyBytes

// hostCallCopyBytes is the minimum cost of one call from a Wasm plugin to a
// host function. Each plugin callback may copy up to maxCallbackCopyBytes
// bytes, and every host call counts as copying this many bytes in addition to
// its data. This limits a callback to about 65,000 host calls.
const hostCallCopyBytes = 1 << 10

// setCallLimits sets the limits for the next call into the plugin: the number
// of CPU time slices that it may use, and the number of bytes that host
// functions may copy for it.
func (in *moduleInstance) setCallLimits(slices, work int) {
	in.cpuBudgetGlobal.Set(uint64(slices)) // slices is positive
	in.stackSizeGlobal.Set(0)
	in.copyQuota = work
}

// chargeHostCopyBytes counts bytes that a host function copies or generates for
// the plugin. If the total exceeds the current callback's limit, it panics,
// which wazero turns into a trap.
func (in *moduleInstance) chargeHostCopyBytes(bytes int) {
	in.copyQuota -= bytes
	if in.copyQuota < 0 {
		panic(errTooManyHostCalls)
	}
}

// failOverLimit fails the current request, if any, because the Wasm plugin has
// exceeded a limit in a host function. resource names the limit, for example
// "concurrent calls". The plugin instance keeps running. The host function
// should return the resulting status to the plugin.
func (in *moduleInstance) failOverLimit(resource string) abiStatus {
	in.currentStream.replyOverLimit(resource)
	return statusInternalFailure
}

// replyOverLimit ends the request with a 503 because the plugin exceeded the
// limit for resource. It does nothing if s is nil, has ended or already has a
// reply. The caller must hold the instance's lock.
func (s *streamContext) replyOverLimit(resource string) {
	if s != nil && !s.finished && s.pendingLocalReply == nil {
		s.pendingLocalReply = new(callout.NoMemoryReply("Wasm plugin " + s.filter.plugin.name +
			" exceeded the limit for " + resource))
		s.failedCall.Store(s.pendingLocalReply)
		s.wakeUp()
	}
}

// reserveHeaders reserves memory for n bytes of headers or local reply that the
// Wasm plugin is adding to the current request. If the proxy has no memory
// available, it fails the request and returns false.
func (in *moduleInstance) reserveHeaders(n int) bool {
	s := in.currentStream
	if s == nil || s.finished {
		return true
	}
	// Most plugins add a few headers, which is not worth a reservation.
	const small = 8 << 10
	s.bytesAddedByPlugin += n + entryOverheadBytes
	if s.bytesAddedByPlugin <= small {
		return true
	}
	if s.headerReservation == nil && s.synchronous {
		s.headerReservation = s.exchange.NewReservation()
	}
	if s.headerReservation == nil || !s.headerReservation.Resize(s.bytesAddedByPlugin) {
		s.replyOverLimit("buffered data")
		return false
	}
	return true
}
