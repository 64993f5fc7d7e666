// Package memory decides what happens when a waypoint runs short of memory.
//
// A [Monitor] says whether there is memory for one more request or TCP session:
//
//	live memory + work that has begun since it was measured × what it may take  ≤  three quarters of the memory limit
//
// Go knows what is alive after each garbage collection, whoever holds it: configuration, idle tunnels, requests. What is free then is divided
// among the kinds of work that may begin until the next collection, or until half of that has begun. So nearly all work begins with one comparison.
//
// When there is no memory left, the monitor first collects garbage. If that does not help, [FairShare] ends a tunnel of the client that has most, or the new
// request is refused. [GC] gives memory back to the system after the start and when many tunnels have gone idle.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package memory

import (
	"math"
	"net/netip"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

// Options of a Monitor.
type Options struct {
	// Limit is the memory limit in bytes; 0: there is none. With one, the monitor sets the garbage collector's (debug.SetMemoryLimit), too.
	Limit int64
	// Divide is told how much work of all kinds is under way. It returns up to which number it need not be told again; usual means that it need not
	// be told of less either. nil: nobody is.
	OnWorkChange func(work int64) (upTo int64, usual bool)
	// Share ends the work of some clients for that of others; nil: nobody's is ended.
	FairShare *FairShare
}

// Limit is the memory limit of the process in bytes, 0 if it has none.
func Limit() int64 {
	const more = 1 << 50 // than any machine has: Go's way to say that there is no limit
	if limit := debug.SetMemoryLimit(-1); limit < more {
		return limit
	}
	return 0
}

// Monitor watches the memory of the process. It is safe for concurrent use.
type Monitor struct {
	opts         Options
	maxLiveBytes int64 // bytes that may be alive

	mu              sync.Mutex
	kinds           []*WorkKind
	samples         []metrics.Sample
	lastGCAt        time.Time
	lastGCDuration  time.Duration // the last collection that was asked for here
	collecting      bool          // with a collection
	shedding        bool
	notifyScheduled bool // Divide will be told in a moment whether the work has become less

	gcLimit   atomic.Int64 // the limit of the garbage collector
	gcLimitMu sync.Mutex   // held while it is told
	closed    atomic.Bool
}

const (
	// collectorPart is the part of the limit that the garbage collector keeps to. The rest is for what the runtime does not count, or learns of late.
	gcLimitFraction = 0.84
	// alivePart is the part that may be alive. With less room for garbage, the collector would never rest. When more is alive all the same, the
	// collector gets all of the limit.
	liveFraction = 0.72
	// always is the memory for each piece of work up to whose number nobody is refused or ended, whatever else takes memory.
	guaranteedWorkBytes = 96 << 10
)

// Kind is one of several kinds of work. A nil *Kind has room for any amount.
type WorkKind struct {
	monitor      *Monitor
	inFlight     *atomic.Int64
	bytesPerUnit int64
	// before and recently are how much was under way, one grownUp apart; turned is when recently was.
	olderSample, newerSample int64
	sampledAt                time.Time
	maxInFlight              atomic.Int64 // how much may be under way as far as memory goes
	remeasureAt              int64        // to free: there memory is measured again. The monitor's lock guards it
	fastPathLimit            atomic.Int64 // up to this number there is nothing to decide, nor to tell Options.Divide
}

// NewMonitor makes a Monitor.
func NewMonitor(o Options) *Monitor {
	m := &Monitor{opts: o, maxLiveBytes: int64(float64(o.Limit) * liveFraction), samples: []metrics.Sample{
		{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"},
		{Name: "/memory/classes/os-stacks:bytes"},
		{Name: "/memory/classes/metadata/mcache/inuse:bytes"}, {Name: "/memory/classes/metadata/mspan/inuse:bytes"},
		{Name: "/memory/classes/metadata/other:bytes"}, {Name: "/memory/classes/other:bytes"},
	}}
	if m.opts.OnWorkChange == nil {
		m.opts.OnWorkChange = func(int64) (int64, bool) { return math.MaxInt64, true }
	}
	return m
}

// SetLimit changes Options.Limit, as when a container is resized. The garbage collector keeps to the new one from now on, and what is under way goes on as
// far as there is room.
func (m *Monitor) SetLimit(limit int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.opts.Limit, m.maxLiveBytes = limit, int64(float64(limit)*liveFraction)
	m.measureLocked()
}

// Kind adds a kind of work, of which one takes at most cost bytes. under is how much is under way; its owner counts.
func (m *Monitor) AddWorkKind(cost int64, inFlight *atomic.Int64) *WorkKind {
	k := &WorkKind{monitor: m, inFlight: inFlight, bytesPerUnit: cost, remeasureAt: math.MaxInt64}
	k.maxInFlight.Store(math.MaxInt64)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.kinds = append(m.kinds, k)
	m.measureLocked()
	return k
}

// Watch measures after each garbage collection until Close.
func (m *Monitor) Watch() {
	if m.closed.Load() {
		return
	}
	runtime.AddCleanup(new([16]byte), func(m *Monitor) {
		if m.mu.TryLock() { // else somebody measures just now
			m.measureLocked()
			m.mu.Unlock()
		}
		m.Watch()
	}, m)
}

// Close ends Watch with the next collection.
func (m *Monitor) Close() { m.closed.Store(true) }

// measure is called with the lock held.
func (m *Monitor) measureLocked() {
	if m.opts.Limit > 0 {
		metrics.Read(m.samples)
		live, rampingUp, work := int64(0), int64(0), int64(0)
		for _, s := range m.samples {
			live += int64(s.Value.Uint64()) //nolint:gosec // memory
		}
		for _, k := range m.kinds {
			inFlight := k.inFlight.Load()
			work += inFlight
			rampingUp += k.recentlyStarted(inFlight) * k.bytesPerUnit
		}
		for _, k := range m.kinds {
			inFlight, more := k.inFlight.Load(), max(m.maxLiveBytes-live-rampingUp, 0)/k.bytesPerUnit
			k.maxInFlight.Store(max(inFlight+more, m.opts.Limit/guaranteedWorkBytes))
			if k.remeasureAt = math.MaxInt64; more >= minRemeasureHeadroom {
				k.remeasureAt = inFlight + more/2
			}
		}
		m.updateGCLimit(live)
		if over := live - m.maxLiveBytes; over > 0 {
			m.shedLocked(over, work)
		}
	}
	m.notifyWorkLocked()
}

// worthALook is for how much more work there has to be room, for memory to be measured again when half of it has begun. Stacks grow without a collection: those of
// 2,000 new tunnels take a third of what a small pod has.
const minRemeasureHeadroom = 64

// grownUp is how long work may take to reach its size: until then it counts in full beside what is alive of it.
const rampUpTime = time.Second

// young is how much of the work under way has begun a moment ago. It is called with the lock held.
func (k *WorkKind) recentlyStarted(inFlight int64) int64 {
	if now := time.Now(); now.Sub(k.sampledAt) >= rampUpTime {
		k.olderSample, k.newerSample, k.sampledAt = k.newerSample, inFlight, now
	}
	return max(inFlight-k.olderSample, 0)
}

// limitHeap tells the collector what it has to keep to.
func (m *Monitor) updateGCLimit(live int64) {
	limit := int64(gcLimitFraction * float64(m.opts.Limit))
	if live > m.maxLiveBytes {
		limit = m.opts.Limit
	}
	if m.gcLimit.Swap(limit) != limit {
		go func() { // it waits for the end of a collection
			m.gcLimitMu.Lock()
			defer m.gcLimitMu.Unlock()
			debug.SetMemoryLimit(m.gcLimit.Load())
		}()
	}
}

// shed ends work when what has begun has taken more than was expected. It is called with the lock held.
func (m *Monitor) shedLocked(over, work int64) {
	n := min(over/m.kinds[0].bytesPerUnit+1, work/20, work-m.opts.Limit/guaranteedWorkBytes) // no more than a part at a time: memory that is free shows later
	if n <= 0 || m.shedding || m.opts.FairShare == nil {
		return
	}
	m.shedding = true
	go func() {
		m.opts.FairShare.shed(n)
		m.mu.Lock()
		m.shedding = false
		m.mu.Unlock()
	}()
}

// divideAgain is how soon Divide is told that there is less work.
const workRecheckInterval = time.Second

// divide is called with the lock held.
func (m *Monitor) notifyWorkLocked() {
	work := int64(0)
	for _, k := range m.kinds {
		work += k.inFlight.Load()
	}
	upTo, usual := m.opts.OnWorkChange(work)
	for _, k := range m.kinds {
		k.fastPathLimit.Store(min(k.maxInFlight.Load(), k.remeasureAt, k.inFlight.Load()+upTo-work))
	}
	if !usual && !m.notifyScheduled {
		m.notifyScheduled = true
		time.AfterFunc(workRecheckInterval, func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.notifyScheduled = false
			m.notifyWorkLocked()
		})
	}
}

// Enter tells whether work may go on that has just begun for a client; n is how much of its kind is under way with it.
func (k *WorkKind) Admit(n int64, client netip.AddrPort) bool {
	return k == nil || n <= k.fastPathLimit.Load() || k.admitSlow(client)
}

// pauseShare times as long as a collection has taken passes before the next one that is asked for here.
const forcedGCDelayFactor = 20

// enter has one caller collect garbage. The others do not wait for it: meanwhile they would take more memory than it finds.
func (k *WorkKind) admitSlow(client netip.AddrPort) bool {
	m := k.monitor
	if k.fitsInMemory() {
		if m.mu.TryLock() { // else somebody does it just now
			if k.inFlight.Load() > k.remeasureAt {
				m.measureLocked()
			} else {
				m.notifyWorkLocked()
			}
			m.mu.Unlock()
		}
		return true
	}
	return m.tryForceGC() && k.fitsInMemory() || m.opts.FairShare != nil && m.opts.FairShare.EvictFor(client)
}

// fits tells whether there is memory for what is under way.
func (k *WorkKind) fitsInMemory() bool { return k.inFlight.Load() <= k.maxInFlight.Load() }

// collect looks for garbage, unless somebody does, or has just done so.
func (m *Monitor) tryForceGC() bool {
	began := time.Now()
	if !m.mu.TryLock() {
		return false
	}
	if m.collecting || began.Sub(m.lastGCAt) <= forcedGCDelayFactor*m.lastGCDuration {
		m.mu.Unlock()
		return false
	}
	m.collecting = true
	m.mu.Unlock()
	runtime.GC()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.collecting, m.lastGCAt = false, time.Now()
	m.lastGCDuration = m.lastGCAt.Sub(began)
	m.measureLocked()
	return true
}
