package push

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// TestEmptyConfigAppliesAfterDelayOrRepeatOnNewStream verifies that an empty
// configuration becomes active after the delay, or when istiod repeats it on
// another stream. A repetition on the same stream has no effect.
func TestEmptyConfigAppliesAfterDelayOrRepeatOnNewStream(t *testing.T) {
	full := &compiled.Config{Listeners: []*compiled.Listener{{}}, Clusters: map[string]*compiled.Cluster{"c": {}}}
	noListener, noCluster := &compiled.Config{Clusters: full.Clusters}, &compiled.Config{Listeners: full.Listeners}
	for name, c := range map[string]struct {
		next       *compiled.Config
		event      func(d *emptyConfigDelayer)
		wantActive bool // whether next is active afterward
	}{
		"nothing": {noListener, func(*emptyConfigDelayer) {}, false},
		"the same stream says it": {
			noListener, func(w *emptyConfigDelayer) {
				w.confirmEmptyConfig(xdsclient.TypeListener, full, noListener, 1)
			},
			false,
		},
		"another stream says it": {
			noListener, func(w *emptyConfigDelayer) {
				w.confirmEmptyConfig(xdsclient.TypeListener, full, noListener, 2)
			},
			true,
		},
		"another stream, another type": {
			noListener, func(w *emptyConfigDelayer) {
				w.confirmEmptyConfig(xdsclient.TypeCluster, full, noListener, 2)
			},
			false,
		},
		"another stream has them": {
			noListener, func(w *emptyConfigDelayer) { w.confirmEmptyConfig(xdsclient.TypeListener, full, full, 2) },
			false,
		},
		"no clusters on another": {
			noCluster, func(w *emptyConfigDelayer) { w.confirmEmptyConfig(xdsclient.TypeCluster, full, noCluster, 2) },
			true,
		},
		"most of the time passes": {
			noListener, func(*emptyConfigDelayer) { time.Sleep(emptyConfigDelay - time.Second) }, false,
		},
		"all of it passes": {
			noListener, func(*emptyConfigDelayer) { time.Sleep(emptyConfigDelay) }, true,
		},
		"they come back in between": {
			noListener, func(w *emptyConfigDelayer) {
				time.Sleep(emptyConfigDelay)
				w.computeRemainingDelay(full, full, 1)
			},
			false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &emptyConfigDelayer{log: slog.New(slog.DiscardHandler), delay: emptyConfigDelay}
				if w.computeRemainingDelay(full, full, 1) != 0 || len(w.describeDelayedConfig()) != 0 {
					t.Fatal("a complete config was delayed, want it applied at once")
				}
				wait := w.computeRemainingDelay(full, c.next, 1)
				if wait != emptyConfigDelay || len(w.describeDelayedConfig()) != 1 {
					t.Fatalf("delay = %v, want %v and one delayed config", wait, emptyConfigDelay)
				}
				c.event(w)
				got := w.computeRemainingDelay(full, c.next, 2) == 0
				if got != c.wantActive || (len(w.describeDelayedConfig()) == 0) != c.wantActive {
					t.Errorf("applied = %v with delayed configs %v, want applied = %v",
						got, w.describeDelayedConfig(), c.wantActive)
				}
			})
		})
	}
}
