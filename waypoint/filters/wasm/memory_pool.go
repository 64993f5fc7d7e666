package wasm

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"sync"

	"github.com/tetratelabs/wazero/experimental"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/wasm/meter"
)

// defaultMemoryLimit is the limit that is assumed for a process without a
// memory limit. It is the limit that Istio gives to a waypoint.
const defaultMemoryLimit = 1 << 30

// instanceOverheadBytes estimates the memory that an instance needs in addition
// to its linear memory and its tables. Most of it is a call stack for each
// callback.
const instanceOverheadBytes = 256 << 10

// estimateCompileMemory estimates the peak memory for compiling a module of the
// given length, and the memory that the compiled module keeps. The factors were
// measured with plugins written in Rust and Go.
func estimateCompileMemory(length int, size meter.ModuleSize) (peak, retained int64) {
	return 16*size.CodeBytes + 4*int64(length), 8*size.CodeBytes + int64(length)
}

// estimateInstanceMemory estimates the memory of a new instance of a module.
func estimateInstanceMemory(size meter.ModuleSize) int64 {
	return size.InitialMemoryBytes + size.MaxTableBytes + instanceOverheadBytes
}

// A memoryBudget limits the long-lived memory of all Wasm plugins: compiled
// modules, instances and shared data. The limit is half of the process's memory
// limit.
//
// Short peaks may reach three quarters. They occur while a module is compiled,
// and while an instance's growing linear memory is copied to a larger
// allocation.
//
// Per-request memory is not counted here, but in the proxy's budget for
// buffers.
type memoryBudget struct {
	processMemoryLimitFunc func() int64 // Options.MemoryLimit

	mu                 sync.Mutex
	memoryReleasedCond sync.Cond // signals that scratchBytes has decreased
	usedBytes          int64
	scratchBytes       int64
}

func newMemoryPool(limit func() int64) *memoryBudget {
	b := &memoryBudget{processMemoryLimitFunc: limit}
	b.memoryReleasedCond.L = &b.mu
	return b
}

// processMemoryLimit returns the memory limit of the process.
func (b *memoryBudget) processMemoryLimit() int64 {
	if b.processMemoryLimitFunc != nil {
		if limit := b.processMemoryLimitFunc(); limit > 0 {
			return limit
		}
	}
	return defaultMemoryLimit
}

// A memoryError reports that the plugins' memory pool is exhausted.
type memoryError struct {
	allocationPurpose                       string
	neededBytes, availableBytes, limitBytes int64
}

func (e *memoryError) Error() string {
	return fmt.Sprintf("not enough memory: %s needs about %d MiB, "+
		"but only %d MiB of the %d MiB memory limit are available to Wasm plugins; raise the waypoint's memory limit",
		e.allocationPurpose, (e.neededBytes+1<<20-1)>>20, max(e.availableBytes, 0)>>20, e.limitBytes>>20)
}

// markIfFitsAlone wraps err in a [*filter.MemoryInUseError] if it reports a lack of
// memory, although an unused budget has room to compile a module of the given length
// and size and to start an instance. It returns other errors unchanged.
func (b *memoryBudget) markIfFitsAlone(err error, length int, size meter.ModuleSize) error {
	peak, retained := estimateCompileMemory(length, size)
	limit := b.processMemoryLimit()
	fitsAlone := peak <= limit/4*3 && retained+estimateInstanceMemory(size) <= limit/2
	if isOutOfMemory(err) && fitsAlone {
		return &filter.MemoryInUseError{Err: err}
	}
	return err
}

// reserve counts n more bytes against the memory limit for Wasm plugins. extra
// is additional memory that the caller needs only briefly, such as for a copy.
// It must be available now, but is not reserved. If there is not enough memory,
// reserve returns a *memoryError that mentions purpose.
func (b *memoryBudget) reserve(purpose string, n, extra int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	limit := b.processMemoryLimit()
	if free := min(limit/2-b.usedBytes, limit/4*3-b.usedBytes-extra); n > free {
		return &memoryError{purpose, n, free, limit}
	}
	b.usedBytes += n
	return nil
}

func (b *memoryBudget) release(n int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.usedBytes -= n
}

// hasMemoryForAnotherInstance reports whether there is enough memory to start
// another instance, of n bytes, for a Wasm plugin that is already running.
// Extra instances only add throughput. They may therefore bring the pool's
// usage to at most a third of the process's memory limit, which leaves memory
// for other plugins to start.
func (b *memoryBudget) hasMemoryForAnotherInstance(n int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.usedBytes+n <= b.processMemoryLimit()/3
}

// runWithReservedMemory reserves n bytes, calls f, and then releases the bytes.
// If other calls of runWithReservedMemory are using the needed memory, this
// call waits for them to finish. If the pool's long-lived reservations leave
// less than n bytes, f is not called, and the result is a *memoryError.
func (b *memoryBudget) runWithReservedMemory(purpose string, n int64, f func()) error {
	b.mu.Lock()
	for {
		limit := b.processMemoryLimit()
		free := limit/4*3 - b.usedBytes
		if n > free {
			b.mu.Unlock()
			return &memoryError{purpose, n, free, limit}
		}
		if n <= free-b.scratchBytes {
			break
		}
		b.memoryReleasedCond.Wait()
	}
	b.scratchBytes += n
	b.mu.Unlock()
	defer func() {
		if n > b.processMemoryLimit()/8 {
			// Machine code is outside of the heap, so the garbage collector
			// sees no pressure.
			debug.FreeOSMemory()
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		b.scratchBytes -= n
		b.memoryReleasedCond.Broadcast()
	}()
	f()
	return nil
}

// garbageCollectUnusedPlugins runs the garbage collector, which releases the
// plugins and modules that are no longer configured.
func garbageCollectUnusedPlugins() { runtime.GC() }

// linearMemory is the Wasm linear memory of an instance. It implements wazero's
// allocator interfaces in order to account for growth.
type linearMemory struct {
	pool          *memoryBudget
	initialBytes  int64
	buffer        []byte
	reservedBytes int64 // in the pool, including the instance's overhead
}

// newLinearMemory reserves the memory that a new instance of a module of the
// given size needs, and returns its linear memory.
func newLinearMemory(pool *memoryBudget, size meter.ModuleSize) (*linearMemory, error) {
	m := &linearMemory{
		pool:          pool,
		initialBytes:  size.InitialMemoryBytes,
		reservedBytes: estimateInstanceMemory(size),
	}
	if err := pool.reserve("an instance of the plugin", m.reservedBytes, 0); err != nil {
		return nil, err
	}
	return m, nil
}

// Allocate implements [experimental.MemoryAllocator].
func (m *linearMemory) Allocate(_, _ uint64) experimental.LinearMemory {
	m.buffer = make([]byte, 0, m.initialBytes)
	return m
}

// Reallocate implements [experimental.LinearMemory]. If the memory cannot grow,
// it panics, which wazero turns into a trap. Reporting the failure to the
// plugin would be unsafe, because the plugin might then skip a check that it
// performs when it runs in Envoy.
func (m *linearMemory) Reallocate(size uint64) []byte {
	needed, current := int64(size), int64(cap(m.buffer)) // at most 4 GiB
	if needed > current {
		// A plugin that leaks must leave some of the pool to the others.
		ceiling := max(m.pool.processMemoryLimit()/4, m.initialBytes+m.pool.processMemoryLimit()/8)
		if needed > ceiling {
			panic(limitError(fmt.Sprintf("plugin exceeded its memory limit of %d MiB, which depends on the waypoint's memory limit", ceiling>>20)))
		}
		capacity := min(max(needed, current+current/4), ceiling)
		if err := m.pool.reserve("the plugin's growing memory", capacity-current, current); err != nil {
			panic(err)
		}
		m.reservedBytes += capacity - current
		m.buffer = append(make([]byte, 0, capacity), m.buffer...)
	}
	m.buffer = m.buffer[:size]
	return m.buffer
}

// Free implements [experimental.LinearMemory] and does nothing. The Wasm
// instance frees its memory with [linearMemory.release] instead, which also
// works if instantiation has failed.
func (*linearMemory) Free() {}

func (m *linearMemory) release() {
	m.pool.release(m.reservedBytes)
	m.buffer = nil
	m.reservedBytes = 0
}
