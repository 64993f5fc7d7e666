package cluster

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// warmingState is the state of an EDS cluster whose first endpoints have not
// arrived. Requests for the cluster wait for them, so a push that adds a
// cluster and routes to it fails no request and delays no other Service.
type warmingState struct {
	done     chan struct{} // closed when the cluster is warm or removed
	deadline time.Time
}

// computeNextWarmingState returns the state of the cluster's wait for its first
// endpoints (warming) under the new configuration cfg. It returns nil if the
// cluster need not wait. last is the wait in progress, or nil. A wait in
// progress keeps its deadline.
func (c *Cluster) computeNextWarmingState(last *warmingState, cfg *compiled.Cluster) *warmingState {
	switch {
	case cfg.Warm || c.manager.opts.ClusterWarmingTimeout == 0:
		return nil
	case last != nil:
		return last
	}
	return &warmingState{done: make(chan struct{}), deadline: time.Now().Add(c.manager.opts.ClusterWarmingTimeout)}
}

// waitUntilWarmOrDeadline blocks until the cluster is warm or the deadline has
// passed.
func (w *warmingState) waitUntilWarmOrDeadline() {
	select {
	case <-w.done:
	case <-time.After(time.Until(w.deadline)):
	}
}
