package cli

import "testing"

func TestGCPercentForMinHeap(t *testing.T) {
	const mb = 1 << 20
	for _, c := range []struct {
		live, roots uint64
		want        int
	}{
		{live: 0, want: maxGCPercent},
		{live: 6 * mb, roots: 2 * mb, want: 225}, // 6 + 8 × 2.25 = 24
		{live: 10 * mb, roots: 2 * mb, want: 116},
		{live: 13 * mb, roots: 2 * mb, want: defaultGCPercent},
		{live: 500 * mb, want: defaultGCPercent},
	} {
		if got := gcPercentForMinHeap(24*mb, c.live, c.roots); got != c.want {
			t.Errorf("%d MiB alive: %d %%, want %d", c.live/mb, got, c.want)
		}
	}
}
