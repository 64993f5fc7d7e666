package cluster

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// warming is the state of an EDS cluster whose first endpoints have not arrived.
// Requests for the cluster wait for them, so a push that adds a cluster and
// routes to it fails no request and delays no other Service.
type warming struct {
	done     chan struct{} // closed when the cluster is warm or removed
	deadline time.Time
}

// nextWarming returns the warming state for the configuration cfg, or nil if the
// cluster is not warming. last is the current state.
func (c *Cluster) nextWarming(last *warming, cfg *compiled.Cluster) *warming {
	switch {
	case cfg.Warm || c.m.opts.WarmTimeout == 0:
		return nil
	case last != nil:
		return last
	}
	return &warming{done: make(chan struct{}), deadline: time.Now().Add(c.m.opts.WarmTimeout)}
}

// wait blocks until the cluster is warm or the deadline has passed.
func (w *warming) wait() {
	select {
	case <-w.done:
	case <-time.After(time.Until(w.deadline)):
	}
}
