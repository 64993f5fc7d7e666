package memory

import (
	"testing"
	"testing/synctest"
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
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t, 600*mib, 0)
		check := func(when string, heap, want int64) {
			t.Helper()
			p.config = heap * mib
			p.collect()
			p.measure()
			got := reserveAll(p.RetryBudget(), "new", mib)
			p.RetryBudget().Release("new", got)
			if got != want*mib {
				t.Errorf("%s, a client reserved %d MiB, want %d", when, got/mib, want)
			}
		}
		check("in an empty process", 0, 200)
		p.RetryBudget().TryReserve("other", 100*mib)
		check("with 100 MiB of other bodies", 100, 150)
		check("at two thirds of the limit", 400, 0)
	})
}
