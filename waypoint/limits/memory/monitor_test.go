package memory

import (
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

const mib = 1 << 20

// A process simulates the memory of a proxy with one heavy client, each of whose
// requests has a tunnel.
type process struct {
	*Monitor
	heavy   *atomic.Int64
	stalled atomic.Bool // all tunnels
	evicted atomic.Uint64

	mu       sync.Mutex
	config   int64 // heap that is always live
	heap     int64 // of one request
	sockets  int64 // of one request
	live     int64 // at the last collection
	cycles   int64
	measured int
}

// newProcess returns a process whose limit, without the reserve, is the given
// one. It must be called in a synctest bubble.
func newProcess(t *testing.T, limit, config int64) *process {
	p := &process{config: config, live: config, heap: 28 << 10}
	e := NewEvictor(func() []Conn { return []Conn{{ClientIdentity: "heavy", TunnelShedder: p}} })
	e.OnEvict = func(string) { p.evicted.Add(1) }
	p.heavy = e.InFlight("heavy")
	if limit > 0 {
		limit += reserveBytes
	}
	p.Monitor = NewMonitor(Options{
		LimitBytes: limit,
		InFlight:   p.heavy.Load,
		Budget:     h2.NewBudget(limit / 4),
		Evictor:    e,
	})
	p.setMemoryLimit = func(int64) int64 { return 0 }
	p.read = func() usage {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.measured++
		n := p.heavy.Load()
		return usage{
			live:      p.live,
			allocated: max(p.config+n*p.heap-p.live, 0),
			kernel:    n * p.sockets,
			gcCycle:   p.cycles,
		}
	}
	p.collect = func() {
		time.Sleep(20 * time.Millisecond)
		p.set(func() {
			p.live = p.config + p.heavy.Load()*p.heap
			p.cycles++
		})
	}
	p.measure()
	t.Cleanup(func() {
		p.Monitor.Close()
		time.Sleep(2 * stallTime) // collections end
	})
	return p
}

func (p *process) set(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
}

func (p *process) CountStreamsForLoadShedding() (all, stalled int) {
	all = int(p.heavy.Load())
	if p.stalled.Load() {
		return all, all
	}
	return all, 0
}

func (p *process) ShedStream(bool) bool { return p.heavy.Add(-1) >= 0 }
func (p *process) Close(error)          {}

// request starts n requests, one every 100 µs, and returns how many were admitted.
func (p *process) request(n int) (admitted int) {
	for range n {
		time.Sleep(100 * time.Microsecond)
		if p.Admit(p.heavy.Add(1)) {
			admitted++
		} else {
			p.heavy.Add(-1)
		}
	}
	return admitted
}

func (p *process) percentUsed() (percent int64) {
	p.set(func() { percent = 100 * (p.config + p.heavy.Load()*(p.heap+p.sockets)) / p.share(1) })
	return percent
}

func (p *process) resets() uint64 { return p.evicted.Load() }

func TestBurstIsAdmittedUntilMemoryIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t, 256*mib, 16*mib)
		if n := p.request(5800); n != 5800 {
			t.Errorf("admitted %d of 5,800 requests that need 68%% of the memory, want all", n)
		}
		p.request(5800)
		if got := p.percentUsed(); got < 70 || got > 72 {
			t.Errorf("admitted requests up to %d%% of the memory, want 72%%", got)
		}
		if !p.Admit(1) {
			t.Error("a light client was rejected")
		}
		if p.resets() != 0 {
			t.Errorf("%d tunnels were reset, want none", p.resets())
		}

		p.heavy.Store(0)
		time.Sleep(time.Second)
		if n := p.request(5800); n != 5800 {
			t.Errorf("admitted %d of 5,800 requests after the burst had ended, want all", n)
		}
	})
}

// TestBorrowingStopsBeforeRejection verifies that buffers that are not necessary
// cannot take the memory up to the point at which requests are rejected.
func TestBorrowingStopsBeforeRejection(t *testing.T) {
	for requests := 0; requests <= 1900; requests += 100 {
		synctest.Test(t, func(t *testing.T) {
			p := newProcess(t, 100*mib, 16*mib)
			if n := p.request(requests); n != requests {
				t.Fatalf("admitted %d of %d requests, want all", n, requests)
			}
			p.measure()
			borrowed := int64(0)
			for p.opts.Budget.ReserveWindowGrowth(64 << 10) {
				borrowed += 64 << 10
			}
			if requests < 1000 && borrowed == 0 {
				t.Errorf("with %d requests, no window may grow", requests)
			}
			// A borrowed buffer can take twice its size.
			if got := p.percentUsed() + 2*borrowed/mib; borrowed > 0 && got > 67 {
				t.Errorf("with %d requests, buffers may grow to %d%% of the memory, want at most two thirds", requests, got)
			}
		})
	}
}

func TestBorrowingResumesAfterBurst(t *testing.T) {
	for requests := 1500; requests <= 2500; requests += 100 {
		synctest.Test(t, func(t *testing.T) {
			p := newProcess(t, 100*mib, 16*mib)
			p.request(requests)
			p.collect()
			p.measure()
			p.heavy.Store(1)
			time.Sleep(time.Second)
			if !p.opts.Budget.ReserveWindowGrowth(64<<10) || !p.RetryBudget().TryReserve("light", 64<<10) {
				t.Errorf("no memory can be borrowed a second after %d requests have ended", requests)
			}
		})
	}
}

func TestRequestsThatHaveNotGrownYetLeaveRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t, 58*mib, 12*mib)
		p.heap = 8 << 10
		if n := p.request(3000); n < 1100 || n > 1200 {
			t.Errorf("admitted %d waiting requests, want the 1,170 that fit at their usual size", n)
		}
	})
}

// TestMemoryStaysBelowLimit lets the sockets of admitted requests fill at random
// speeds, without any further request or collection to prompt a measurement.
func TestMemoryStaysBelowLimit(t *testing.T) {
	for seed := range uint64(testutil.Scaled(200)) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			limit := int64(57*mib) << r.IntN(3)
			p := newProcess(t, limit, limit*r.Int64N(60)/100)
			admitted := int64(p.request(1 + r.IntN(3000)))
			p.stalled.Store(true)
			fits := p.config+admitted*(p.heap+200<<10) < p.share(shedFraction)
			perMillisecond := max(r.Int64N(mib/2)/admitted, 100) // up to 500 MB/s in total
			for p.sockets < 200<<10 {
				p.set(func() { p.sockets = min(p.sockets+perMillisecond, 200<<10) })
				time.Sleep(time.Millisecond)
				if p.percentUsed() >= 84 { // the runtime's limit
					go func() {
						p.collect()
						p.measure()
					}()
				}
				if got := p.percentUsed(); got > 100 {
					t.Fatalf("seed %d: %d%% of the memory is in use", seed, got)
				}
			}
			time.Sleep(5 * stallTime)
			if got := p.percentUsed(); got > 76 || (!fits && got < 55) {
				t.Errorf("seed %d: %d%% of the memory stays in use, want 55%% to 76%%", seed, got)
			}
			if fits && p.resets() > 0 {
				t.Errorf("seed %d: %d tunnels were reset although all fit", seed, p.resets())
			}
		})
	}
}

// TestHealthyTunnelsGoLast lets an update take more and more memory beside 600
// quiet WebSockets.
func TestHealthyTunnelsGoLast(t *testing.T) {
	for config, wantResets := range map[int64]bool{60: false, 70: false, 80: false, 83: true} {
		synctest.Test(t, func(t *testing.T) {
			p := newProcess(t, 100*mib, 40*mib)
			p.request(600)
			p.set(func() { p.config = config * mib })
			p.collect()
			time.Sleep(time.Minute)
			if (p.resets() > 0) != wantResets {
				t.Errorf("%d tunnels were reset with %d MiB of configuration, want some: %t", p.resets(), config, wantResets)
			}
			if n := p.request(100); n < 10 || n > 30 {
				t.Errorf("admitted %d of 100 more requests with %d MiB of configuration, want a few", n, config)
			}
		})
	}
}

func TestMemoryThatWillBeFreeCostsNoTunnel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t, 100*mib, 20*mib)
		p.request(600)
		p.stalled.Store(true)
		p.set(func() { p.live = 85 * mib }) // with the stacks of a burst
		time.Sleep(time.Minute)
		if p.resets() > 0 {
			t.Errorf("%d tunnels were reset, want none", p.resets())
		}
	})
}

// A keptBody holds 1 MiB of a budget.
type keptBody struct{ budget *RetryBudget }

func (b *keptBody) Abandon() {
	b.budget.Release("heavy", mib)
	b.budget.Untrack(b)
}

func TestKeptBodiesGoBeforeRequestsAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t, 100*mib, 16*mib)
		b := p.RetryBudget()
		for b.TryReserve("heavy", mib) {
			b.Track(&keptBody{b})
		}
		kept := b.UsedBytes()
		p.request(500)
		if got := b.UsedBytes(); got != kept {
			t.Errorf("%d bytes are kept while memory is spare, want %d", got, kept)
		}
		p.request(3000)
		if got := b.UsedBytes(); got > kept/2 {
			t.Errorf("%d of %d bytes are still kept while requests are rejected", got, kept)
		}
	})
}

func TestProxyWithHugeConfigurationStillServes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t, 1000*mib, 800*mib)
		if n := p.request(2000); n != 503 {
			t.Errorf("admitted %d requests, want 503", n)
		}
		time.Sleep(time.Minute)
		if p.resets() != 0 {
			t.Errorf("%d tunnels were reset, want none", p.resets())
		}
		if p.opts.Budget.ReserveWindowGrowth(1) {
			t.Error("a window may grow, want no growth")
		}

		p.SetLimit(2000 * mib)
		if n := p.request(2000); n != 2000 {
			t.Errorf("admitted %d requests after the pod was resized, want 2,000", n)
		}
		if !p.opts.Budget.ReserveWindowGrowth(1) {
			t.Error("no window may grow after the pod was resized")
		}
		if got, _ := p.Pressure(); got < 0.55 || got > 0.6 {
			t.Errorf("Pressure() = %.2f, want about 800 MiB of 1,440", got)
		}
	})
}

func TestLightLoadIsNotPolled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t, 921*mib, 20*mib)
		for _, tc := range []struct {
			work   int
			polled bool
		}{{0, false}, {2000, false}, {5000, true}, {0, false}} {
			p.heavy.Store(0)
			p.request(tc.work)
			time.Sleep(time.Second)
			p.set(func() { p.measured = 0 })
			time.Sleep(time.Minute)
			p.set(func() {
				if (p.measured > 0) != tc.polled {
					t.Errorf("with %d requests in flight, memory was measured %d times in a minute", tc.work, p.measured)
				}
			})
		}
	})
}

func TestNoLimitAdmitsAllWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t, 0, 1<<40)
		if n := p.request(100); n != 100 {
			t.Errorf("admitted %d of 100 requests", n)
		}
		if _, ok := p.Pressure(); ok {
			t.Error("Pressure() reports a value, want none")
		}
	})
}

func TestGCLimit(t *testing.T) {
	m := NewMonitor(Options{LimitBytes: 100*mib + reserveBytes, Budget: h2.NewBudget(mib)})
	defer m.Close()
	for _, tc := range []struct {
		live, kernel int64
		canShed      bool
		want         int64
	}{
		{10, 0, false, 84},
		{72, 0, false, 84},
		{75, 0, false, 87},
		{95, 0, false, 106},
		{80, 0, true, 84},
		{40, 30, true, 54},
		{10, 80, true, 26},
	} {
		got := m.gcLimit(usage{live: tc.live * mib, kernel: tc.kernel * mib}, tc.canShed) / mib
		if got < tc.want-1 || got > tc.want {
			t.Errorf("gcLimit(%+v) = %d MiB, want %d", tc, got, tc.want)
		}
	}
}

func TestMonitorMeasuresAfterEachCollection(t *testing.T) {
	m := NewMonitor(Options{LimitBytes: 1 << 40, InFlight: func() int64 { return 0 }, Budget: h2.NewBudget(mib)})
	defer m.Close()
	m.setMemoryLimit = func(int64) int64 { return 0 }
	var measured atomic.Int64
	m.read = func() usage {
		measured.Add(1)
		return usage{}
	}
	m.Start()
	testutil.WaitFor(t, "three measurements", func() bool {
		runtime.GC()
		return measured.Load() >= 3
	})
}

func TestSocketMemoryLowersGCLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t, 100*mib, 10*mib)
		synctest.Wait()
		var applied atomic.Int64
		p.setMemoryLimit = applied.Swap
		p.sockets = mib
		p.heavy.Store(20)
		p.measure()
		synctest.Wait()
		if got := applied.Load() / mib; got < 63 || got > 64 {
			t.Errorf("the collector's limit is %d MiB, want 84 MiB less 20 MiB of sockets", got)
		}
	})
}

func TestMeasurementsSpeedUpNearLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t, 100*mib, 10*mib)
		p.request(2000)
		time.Sleep(time.Second)
		p.set(func() { p.measured = 0 })
		time.Sleep(time.Second)
		p.set(func() {
			if p.measured < 50 || p.measured > 200 {
				t.Errorf("memory was measured %d times in a second, want about every 10 ms", p.measured)
			}
		})
	})
}

func TestSocketBuffersFollowSpareMemory(t *testing.T) {
	for _, tc := range []struct{ spareMiB, work, wantKiB int64 }{
		{590, 0, 147}, {300, 10_000, 75}, {58, 0, 64}, {55, 100, 64}, {32, 1000, 8},
	} {
		if got := socketBufferLimit(tc.spareMiB*mib, tc.work) >> 10; got != tc.wantKiB {
			t.Errorf("%+v: got %d KiB", tc, got)
		}
	}
}
