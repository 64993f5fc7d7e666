package memory

import (
	"math"
	"net/netip"
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"testing"
	"time"
)

// tunnels are those of a connection, in each of which something goes on.
type tunnels int

func (t *tunnels) AtWork() (all, stalled int) { return int(*t), 0 }
func (t *tunnels) GiveUpOne() bool {
	*t--
	return *t >= 0
}

var caller = netip.MustParseAddrPort("10.0.0.1:1234")

// As much work begins as there is memory for, and a little in any case. Beyond that, a client gets in for whom another's work is ended.
func TestLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	const limit = 512 << 20
	others := tunnels(0)
	r := NewMonitor(Options{Limit: limit, Share: NewFairShare(func() []Connection {
		return []Connection{{Client: "another", Remote: netip.MustParseAddrPort("10.0.0.2:1234"), Tunnels: &others}}
	})})
	r.busy = true // with looking for garbage, of which there is none
	var under atomic.Int64
	k := r.Kind(32<<10, &under)
	begin := func() (n int64) {
		for ; k.Enter(under.Add(1), caller); n++ {
			if n > limit/(32<<10) {
				t.Fatal("there is always room")
			}
		}
		under.Add(-1)
		return n
	}
	bytes := float64(limit)
	most := int64(alivePart*bytes) / (32 << 10)
	if n := begin(); n < most*8/10 || n > most {
		t.Errorf("%d of 32 KiB each may begin in an empty process; wanted some %d", n, most)
	}
	held := make([]byte, limit) // configuration, for instance
	under.Store(0)
	runtime.GC()
	r.mu.Lock()
	r.measure()
	r.mu.Unlock()
	if n := begin(); n != limit/always {
		t.Errorf("%d may begin when there is no memory; wanted %d", n, limit/always)
	}
	r.SetLimit(2 * limit) // the pod has been resized
	under.Store(0)
	if n := begin(); n < 2*limit/always {
		t.Errorf("%d may begin after there has come memory", n)
	}
	r.SetLimit(limit)
	under.Store(limit / always)
	runtime.KeepAlive(held)
	others = 10
	time.Sleep(countAgain)
	if !k.Enter(under.Add(1), caller) {
		t.Error("one that others had to make room for is refused")
	}
}

// Without a limit, the number only matters to those who divide something by it.
func TestWithoutLimit(t *testing.T) {
	var told []int64
	r := NewMonitor(Options{Divide: func(work int64) (int64, bool) {
		told = append(told, work)
		if work <= 10 {
			return 10, true
		}
		return math.MaxInt64, false
	}})
	var requests, sessions atomic.Int64
	a, b := r.Kind(1, &requests), r.Kind(1, &sessions)
	sessions.Store(5)
	if !b.Enter(5, caller) {
		t.Error("refused")
	}
	for range 20 {
		if !a.Enter(requests.Add(1), caller) {
			t.Fatal("refused")
		}
	}
	r.mu.Lock() // The monitor's timer calls Divide again, with this lock held.
	if len(told) != 3 || told[2] != 16 {
		t.Errorf("told of %v", told)
	}
	r.mu.Unlock()
	var none *Kind
	if !none.Enter(1<<40, caller) {
		t.Error("refused by nobody")
	}
}
