package memory

import "time"

// stallTime is how long a tunnel's data must wait before the tunnel counts as
// stalled. It is longer than any usual round trip.
const stallTime = time.Second

// socketBufferLimit returns the most that a new socket's receive buffer may hold.
// The kernel can fill thousands of them during one garbage collection, faster than
// they can be evicted, so their size follows the spare memory. It is the kernel's
// default down to 512 MiB. Below that, a lightly loaded proxy still offers 64 KiB.
func socketBufferLimit(spare, work int64) int64 {
	return max(spare/4096, min(spare/8/max(work, 1), 64<<10))
}

// limitBuffersLocked keeps unread data from taking the memory beyond gcFraction.
// The budget does that for streams as their data arrives, but only a measurement
// shows what sockets have received.
func (m *Monitor) limitBuffersLocked(u usage) {
	b := m.opts.Budget
	limit := m.queuedBytesAtGC + m.share(gcFraction) - u.used()
	// The second bound holds even if data arrived while the collector was running.
	b.SetQueueLimit(min(limit, 2*b.Limit()))
	excess := max(b.QueuedBytes()-limit, min(u.total()-m.share(criticalFraction), u.kernel))
	if excess > 0 {
		b.Evict(excess)
	}
}

// shedLocked starts to reset tunnels if too much memory is in use, but keeps the
// given amount of work.
func (m *Monitor) shedLocked(u usage, keep int) {
	if u.used() > m.share(shedFraction) && !m.findingStalled && m.opts.InFlight() > int64(keep) {
		m.findingStalled = true
		go m.shedStalled(keep)
	}
	// Memory can fill faster than a collection tells garbage from live data. No
	// collection slows down or frees socket buffers, so they bring that point closer.
	total := max(u.total(), u.used()+min(u.kernel, m.share(criticalFraction-shedFraction)))
	m.shedAtBytes = min(m.shedAtBytes, total)
	excess := total - max(m.share(criticalFraction), m.shedAtBytes)
	if excess <= 0 {
		return
	}
	m.shedAtBytes = total
	m.sheds++
	// Memory is still rising, so free twice the excess.
	go m.shedNow(m.sheds, shareToShed(2*excess, total), keep, u.total() > m.share(lastFraction))
}

// shareToShed returns the fraction of the work to shed. The work is not all that
// uses memory, so it is twice the fraction of memory that must be freed.
func shareToShed(excess, used int64) float64 { return min(2*float64(excess)/float64(used), 0.5) }

// shedStalled resets stalled tunnels, unless collecting garbage frees enough.
func (m *Monitor) shedStalled(keep int) {
	e := m.opts.Evictor
	// The count also starts the period in which a tunnel must make progress.
	found := e.countStalled() > 0
	time.Sleep(stallTime)
	if found {
		m.collectAll()
		m.mu.Lock()
		used := m.read().used()
		excess := used - m.share(shedFraction)
		m.mu.Unlock()
		if excess > 0 && e.shed(shareToShed(excess, used), keep, false) {
			m.collectAll()
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.findingStalled = false
}

// shedNow resets tunnels that are waiting for a peer at this moment. If healthy
// is true, it goes on to other tunnels, and then to idle connections, which free
// the least because their clients reconnect.
func (m *Monitor) shedNow(occasion int64, fraction float64, keep int, healthy bool) {
	e := m.opts.Evictor
	e.countStalled()
	shed := e.shed(fraction, keep, healthy) || (healthy && e.closeIdle(fraction, keep))
	if shed {
		m.collectAll()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.sheds == occasion {
		m.shedAtBytes = 0
	}
	if shed {
		m.measureLocked()
	}
}

// collectAll collects garbage twice, because pooled buffers survive one
// collection, and each only halves a stack that has grown.
func (m *Monitor) collectAll() {
	m.collect()
	m.collect()
}
