package push

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// An empty configuration takes force when it has lasted, or when istiod says the same on another stream. On the same one it says nothing new.
func TestWithdrawalIsConfirmed(t *testing.T) {
	full := &compiled.Program{Listeners: []*compiled.Listener{{}}, Clusters: map[string]*compiled.Cluster{"c": {}}}
	noListener, noCluster := &compiled.Program{Clusters: full.Clusters}, &compiled.Program{Listeners: full.Listeners}
	for name, c := range map[string]struct {
		next      *compiled.Program
		happens   func(w *withdrawal)
		takesPart bool // next is in force afterwards
	}{
		"nothing":                      {noListener, func(*withdrawal) {}, false},
		"the same stream says it":      {noListener, func(w *withdrawal) { w.confirm(xdsclient.TypeListener, full, noListener, 1) }, false},
		"another stream says it":       {noListener, func(w *withdrawal) { w.confirm(xdsclient.TypeListener, full, noListener, 2) }, true},
		"another stream, another type": {noListener, func(w *withdrawal) { w.confirm(xdsclient.TypeCluster, full, noListener, 2) }, false},
		"another stream has them":      {noListener, func(w *withdrawal) { w.confirm(xdsclient.TypeListener, full, full, 2) }, false},
		"no clusters on another":       {noCluster, func(w *withdrawal) { w.confirm(xdsclient.TypeCluster, full, noCluster, 2) }, true},
		"most of the time passes":      {noListener, func(*withdrawal) { time.Sleep(withdrawalWait - time.Second) }, false},
		"all of it passes":             {noListener, func(*withdrawal) { time.Sleep(withdrawalWait) }, true},
		"they come back in between":    {noListener, func(w *withdrawal) { time.Sleep(withdrawalWait); w.hold(full, full, 1) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &withdrawal{log: slog.New(slog.DiscardHandler), wait: withdrawalWait}
				if w.hold(full, full, 1) != 0 || len(w.behind()) != 0 {
					t.Fatal("a configuration that is whole is held back")
				}
				if wait := w.hold(full, c.next, 1); wait != withdrawalWait || len(w.behind()) != 1 {
					t.Fatalf("held back for %v", wait)
				}
				c.happens(w)
				if got := w.hold(full, c.next, 2) == 0; got != c.takesPart || (len(w.behind()) == 0) != c.takesPart {
					t.Errorf("in force: %v, behind: %v", got, w.behind())
				}
			})
		})
	}
}
