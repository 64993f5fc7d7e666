package waypoint

import (
	"iter"
	"maps"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/history"
)

// TrafficHistory returns the recorder that holds the recent traffic of each
// Service, for the admin UI.
func (s *Server) TrafficHistory() *history.Recorder { return &s.trafficHistory }

// recordConfigChanges records in the traffic history which filter chains and
// clusters differ between oldConfig and newConfig. Only the clusters named in
// the argument clusters can differ. The compiler reuses unchanged chains and
// clusters, so comparing pointers is enough.
func (s *Server) recordConfigChanges(oldConfig, newConfig *compiled.Config, clusters iter.Seq[string]) {
	if oldConfig == nil || s.trafficHistory.IsEmpty() {
		return
	}
	for name := range clusters {
		if oldConfig.Clusters[name] != newConfig.Clusters[name] {
			s.trafficHistory.RecordConfigChange(name)
		}
	}
	if maps.Equal(oldConfig.InternalListeners, newConfig.InternalListeners) {
		return
	}
	unchanged := map[*compiled.Chain]bool{}
	oldConfig.EachChain(func(c *compiled.Chain) { unchanged[c] = true })
	newConfig.EachChain(func(c *compiled.Chain) {
		if !unchanged[c] {
			s.trafficHistory.RecordConfigChange(c.Name)
		}
	})
}
