package cli

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// youngHeap is the size up to which the heap grows before garbage is collected. By Go's default a collection is due when the heap
// has doubled; a waypoint's holds some 8 MB, so that under load there would be a dozen collections a second, for a tenth of the
// time of a gRPC call. With 32 MiB there are a quarter as many, and the process takes up to 20 MB more while it is busy. Beyond that size the default is right.
const heapFloorBytes = 32 << 20

// heapFloor keeps the collector from starting below a size of the heap. The runtime knows only a percentage of what is alive, so
// that is set anew after each collection. A GOGC of the environment wins: then nothing is done.
//
// The memory limit is the runtime's own business, and still holds: near it, garbage is collected earlier than by percentage.
func enableHeapFloor() {
	if os.Getenv("GOGC") != "" {
		return
	}
	floor := uint64(heapFloorBytes)
	if limit := debug.SetMemoryLimit(-1); limit > 0 {
		floor = min(floor, uint64(limit)/4) // of a small container, most is for what is alive
	}
	f := &gcTuner{floor: floor, gcPercent: defaultGCPercent, samples: []metrics.Sample{
		{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}, {Name: "/gc/scan/globals:bytes"},
	}}
	f.adjustGCPercent()
	f.scheduleAdjust()
}

type gcTuner struct {
	floor     uint64
	gcPercent int
	samples   []metrics.Sample
}

const (
	defaultGCPercent = 100 // Go's
	// mostPercent bounds what a heap of nearly nothing would ask for.
	maxGCPercent = 800
)

// arm has adjust called after the next collection: that is when an object without a reference is finalised.
func (f *gcTuner) scheduleAdjust() {
	runtime.SetFinalizer(&struct{ _ [16]byte }{}, func(any) {
		f.adjustGCPercent()
		f.scheduleAdjust()
	})
}

// adjust is called by one goroutine at a time.
func (f *gcTuner) adjustGCPercent() {
	metrics.Read(f.samples)
	percent := gcPercentForFloor(f.floor, f.samples[0].Value.Uint64(),
		f.samples[1].Value.Uint64()+f.samples[2].Value.Uint64())
	// To set it stops the world for some microseconds: not for trifles.
	if d := percent - f.gcPercent; d*10 < -f.gcPercent || d*10 > f.gcPercent {
		f.gcPercent = percent
		debug.SetGCPercent(percent)
	}
}

// floorPercent is the percentage by which the runtime comes to the floor: it lets the heap grow to
// live + (live + roots) × percent / 100 (runtime.SetGCPercent's documentation, since Go 1.18).
func gcPercentForFloor(floor, live, roots uint64) int {
	if live >= floor {
		return defaultGCPercent
	}
	return int(min(max((floor-live)*100/max(live+roots, 1), defaultGCPercent), maxGCPercent)) //nolint:gosec // bounded
}
