package cli

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// floorBytes is the size that the heap may grow to before garbage is collected.
//
// By default, Go collects when the heap has doubled. A waypoint's live heap is
// about 8 MB, so under load there would be about a dozen collections per
// second, which cost a tenth of the time of a gRPC call. A floor of 32 MiB cuts
// the number of collections to a quarter, and the process uses up to 20 MB more
// while it is busy. For larger heaps, Go's default is appropriate.
const floorBytes = 32 << 20

// setHeapFloor keeps the garbage collector from running while the heap is
// smaller than floorBytes. The Go runtime has no such setting, so the GC
// percentage (GOGC) is recomputed after each garbage collection instead. If
// GOGC is set in the environment, setHeapFloor does nothing.
//
// The runtime's memory limit still applies. Near that limit, the runtime
// collects garbage earlier than the percentage requires.
func setHeapFloor() {
	if os.Getenv("GOGC") != "" {
		return
	}
	floor := uint64(floorBytes)
	if limit := debug.SetMemoryLimit(-1); limit > 0 {
		// In a small container, leave most of the memory for live objects.
		floor = min(floor, uint64(limit)/4)
	}
	t := &gcTuner{floorBytes: floor, gcPercent: defaultGCPercent, runtimeMetrics: []metrics.Sample{
		{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}, {Name: "/gc/scan/globals:bytes"},
	}}
	t.adjustGCPercent()
	t.adjustAfterEachGC()
}

type gcTuner struct {
	floorBytes     uint64
	gcPercent      int
	runtimeMetrics []metrics.Sample
}

const (
	defaultGCPercent = 100 // Go's default GOGC
	// maxGCPercent caps the GC percentage, which would otherwise be huge for a
	// nearly empty heap.
	maxGCPercent = 800
)

// adjustAfterEachGC arranges for adjustGCPercent to be called after every
// future garbage collection. It detects a garbage collection through the
// finalizer of an unreferenced object.
func (t *gcTuner) adjustAfterEachGC() {
	runtime.SetFinalizer(&struct{ _ [16]byte }{}, func(any) {
		t.adjustGCPercent()
		t.adjustAfterEachGC()
	})
}

// adjustGCPercent recomputes the GC percentage from the current live heap size.
// It must not be called concurrently.
func (t *gcTuner) adjustGCPercent() {
	metrics.Read(t.runtimeMetrics)
	percent := gcPercentForMinHeap(t.floorBytes, t.runtimeMetrics[0].Value.Uint64(),
		t.runtimeMetrics[1].Value.Uint64()+t.runtimeMetrics[2].Value.Uint64())
	// SetGCPercent stops the world for some microseconds, so skip changes of
	// 10% or less.
	if d := percent - t.gcPercent; d*10 < -t.gcPercent || d*10 > t.gcPercent {
		t.gcPercent = percent
		debug.SetGCPercent(percent)
	}
}

// gcPercentForMinHeap returns the GOGC percentage that delays the next garbage
// collection until the heap has grown to floor bytes. The result is clamped
// between defaultGCPercent and maxGCPercent. liveBytes is the size of the live
// heap, and rootBytes is the size of the GC roots. Since Go 1.18, the heap may
// grow to liveBytes + (liveBytes + rootBytes) × percent / 100; see
// SetGCPercent.
func gcPercentForMinHeap(floor, liveBytes, rootBytes uint64) int {
	if liveBytes >= floor {
		return defaultGCPercent
	}
	// The clamped value fits in an int.
	return int(min(max((floor-liveBytes)*100/max(liveBytes+rootBytes, 1), defaultGCPercent), maxGCPercent))
}
