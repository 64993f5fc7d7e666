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

// nextWarmingState returns the cluster's warming state after the configuration
// cfg is applied, or nil if the cluster is not waiting for its first endpoints.
// The argument last is the current warming state.
func (c *Cluster) warmingStateAfterConfigUpdate(last *warmingState, cfg *compiled.Cluster) *warmingState {
	switch {
	case cfg.Warm || c.manager.opts.ClusterWarmingTimeout == 0:
		return nil
	case last != nil:
		return last
	}
	return &warmingState{done: make(chan struct{}), deadline: time.Now().Add(c.manager.opts.ClusterWarmingTimeout)}
}

// wait blocks until the cluster is warm or the deadline has passed.
func (w *warmingState) wait() {
	select {
	case <-w.done:
	case <-time.After(time.Until(w.deadline)):
	}
}
