package memory

import (
	"runtime"
	"runtime/debug"
	"testing"
)

// reserveAll reserves blocks of size bytes until b has no more for client, and
// returns their total.
func reserveAll(b *RetryBudget, client string, size int64) (total int64) {
	for b.TryReserve(client, size) {
		total += size
	}
	return total
}

func TestRetryBudgetLeavesRoomForOtherClients(t *testing.T) {
	b := NewRetryBudget(1000)
	for _, tc := range []struct {
		client string
		want   int64
	}{{"a", 500}, {"b", 250}, {"c", 125}} {
		if got := reserveAll(b, tc.client, 5); got != tc.want {
			t.Errorf("client %s reserved %d bytes, want %d", tc.client, got, tc.want)
		}
	}
	b.Release("a", 500)
	b.Release("b", 250)
	b.Release("c", 125)
	if b.UsedBytes() != 0 || len(b.byClient) != 0 {
		t.Errorf("after all releases, %d bytes of %d clients are reserved, want none", b.UsedBytes(), len(b.byClient))
	}
}

func TestRetryBudgetFollowsFreeMemory(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	const mib, limit = 1 << 20, 600 << 20
	m := NewMonitor(Options{LimitBytes: limit})
	check := func(when string, least, most int64) {
		t.Helper()
		runtime.GC()
		m.SetLimit(limit)
		got := reserveAll(m.RetryBudget(), "new", mib)
		m.RetryBudget().Release("new", got)
		if got < least*mib || got > most*mib {
			t.Errorf("%s, a client reserved %d MiB, want %d to %d", when, got/mib, least, most)
		}
	}
	check("in an empty process", 170, 200)
	bodies := make([]byte, 100*mib)
	m.RetryBudget().TryReserve("other", 100*mib)
	check("with 100 MiB of other bodies", 120, 150)
	config := make([]byte, 300*mib)
	check("at two thirds of the limit", 0, 0)
	runtime.KeepAlive(bodies)
	runtime.KeepAlive(config)
}
