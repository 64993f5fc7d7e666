package push

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// withdrawalWait is how long an empty configuration is held back. An istiod that has lost its view of the cluster mostly finds it again
// within a minute or two; a Gateway that was really deleted takes its pods with it.
const withdrawalWait = 3 * time.Minute

// withdrawal holds back a configuration that would leave a waypoint without any listener or any cluster. Nobody configures that for a pod
// that serves: it comes of an istiod that has lost its own view. Envoy closes its port at once.
//
// The empty configuration is taken after a while, or as soon as istiod says the same on another stream.
type withdrawal struct {
	log  *slog.Logger
	wait time.Duration

	mu        sync.Mutex
	held      config.Behind // what is held back; the zero value: nothing
	until     time.Time
	stream    uint64 // on which it came
	confirmed bool   // on another one
}

// withdrawn tells what istiod has taken away altogether.
func withdrawn(inForce, next *compiled.Program) (config.Behind, bool) {
	all := func(what, url string) (config.Behind, bool) {
		return config.Behind{Resource: "every " + what, Reason: "istiod removed every " + what, LastGood: true, TypeURL: url}, true
	}
	switch {
	case len(inForce.Listeners) > 0 && len(next.Listeners) == 0:
		return all("listener", xdsclient.TypeListener)
	case len(inForce.Clusters) > 0 && len(next.Clusters) == 0:
		return all("cluster", xdsclient.TypeCluster)
	}
	return config.Behind{}, false
}

// hold returns for how long next has to wait, 0 if it may take force now. stream is the number of the present stream to istiod.
func (w *withdrawal) hold(inForce, next *compiled.Program, stream uint64) time.Duration {
	what, empty := withdrawn(inForce, next)
	w.mu.Lock()
	defer w.mu.Unlock()
	began := w.held.Resource != ""
	switch {
	case !empty:
		w.held = config.Behind{}
		return 0
	case !began:
		w.until, w.stream, w.confirmed = time.Now().Add(w.wait), stream, false
	case w.confirmed || !time.Now().Before(w.until):
		w.log.Error("applied an empty configuration; no traffic is being served", "why", what.Reason, "confirmed", w.confirmed)
		w.held = config.Behind{}
		return 0
	}
	w.held = what
	return max(time.Until(w.until), time.Millisecond)
}

// confirm notes an answer of istiod about a type, after which next is still what it wants. It tells whether that changes anything.
func (w *withdrawal) confirm(typeURL string, inForce, next *compiled.Program, stream uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.held.TypeURL != typeURL || w.held.Resource == "" || w.confirmed || stream == w.stream {
		return false
	}
	what, empty := withdrawn(inForce, next)
	w.confirmed = empty && what.TypeURL == typeURL
	return w.confirmed
}

// behind returns what is held back.
func (w *withdrawal) behind() []config.Behind {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.held.Resource == "" {
		return nil
	}
	held := w.held
	held.Reason = fmt.Sprintf("%s; the proxy will apply this change at %s, or earlier if istiod sends it again after a reconnect", held.Reason, w.until.Format(time.RFC3339))
	return []config.Behind{held}
}
