package exchange

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestRelayCountsAbandonedRetries(t *testing.T) {
	for _, tc := range []struct {
		name                    string
		budget                  int64
		limit                   int
		complete                bool
		tooLarge, withoutMemory uint64
	}{
		{name: "unfinished body with free memory", budget: 1 << 20, limit: 4},
		{name: "unfinished body without memory", limit: 4, withoutMemory: 1},
		{name: "complete body without memory", limit: 4, complete: true},
		{name: "body above the limit", budget: 1 << 20, limit: 3, tooLarge: 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			proxy := &Proxy{RetryBudget: memory.NewRetryBudget(tc.budget)}
			to := &cluster.Cluster{}
			r := newRelay(&bodyFilterChain{}, clientBudget{proxy: proxy}, tc.limit, to)
			r.send(message.Chunk{Bytes: []byte("body")}, &bodyFilterChain{complete: tc.complete}, nil)
			abandoned := tc.tooLarge + tc.withoutMemory
			if got, want := r.pause(), abandoned == 0; got != want {
				t.Errorf("pause() = %t, want %t", got, want)
			}
			r.discard()
			if got := proxy.Stats.BodiesTooLarge.Load(); got != tc.tooLarge {
				t.Errorf("BodiesTooLarge = %d, want %d", got, tc.tooLarge)
			}
			if got := proxy.Stats.BodiesWithoutMemory.Load(); got != tc.withoutMemory {
				t.Errorf("BodiesWithoutMemory = %d, want %d", got, tc.withoutMemory)
			}
			if got := to.Stats.RetriesAbandoned.Load(); got != abandoned {
				t.Errorf("the cluster's RetriesAbandoned = %d, want %d", got, abandoned)
			}
			if got := proxy.RetryBudget.UsedBytes(); got != 0 {
				t.Errorf("%d bytes are still reserved, want 0", got)
			}
		})
	}
}
