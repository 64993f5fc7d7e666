package exchange

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// TestSlowMirrorIsCanceled verifies that a mirrored request is canceled when
// more than maxMirrorBacklogBytes of its body are waiting to be sent. The
// buffered bytes must then be released.
func TestSlowMirrorIsCanceled(t *testing.T) {
	e := newExchange()
	e.fwd.proxy = &Proxy{MemoryBudget: h2.NewBudget(1 << 30)}
	e.downstream = &chunkedResponseStream{chunks: []string{"more", "to come"}}
	b := e.fwd.body.newMirrorBody(new(deadlines))
	b.enqueue(make([]byte, maxMirrorBacklogBytes-1))
	b.enqueue([]byte("x"))
	if b.isCanceled() || e.fwd.proxy.MemoryBudget.HeldBytes() != maxMirrorBacklogBytes {
		t.Errorf("at the backlog limit: canceled = %t with %d bytes held, want false and %v",
			b.isCanceled(), e.fwd.proxy.MemoryBudget.HeldBytes(), maxMirrorBacklogBytes)
	}
	b.enqueue([]byte("x"))
	if !b.isCanceled() {
		t.Error("the mirror is still running over the backlog limit, want it canceled")
	}
	b.release()
	b.enqueue([]byte("x"))
	if e.fwd.proxy.MemoryBudget.HeldBytes() != 0 {
		t.Errorf("the canceled mirror holds %d bytes, want 0", e.fwd.proxy.MemoryBudget.HeldBytes())
	}
}

func TestShadowSuffixPrecedesPort(t *testing.T) {
	for authority, want := range map[string]string{
		"shop":      "shop-shadow",
		"shop:8000": "shop-shadow:8000",
		"[::1]":     "[::1]-shadow",
		"[::1]:80":  "[::1]-shadow:80",
	} {
		if got := shadowAuthority(authority); got != want {
			t.Errorf("shadowAuthority(%q) = %q, want %q", authority, got, want)
		}
	}
}
