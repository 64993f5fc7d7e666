package waypoint

import (
	"iter"
	"maps"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/status/history"
)

// TrafficHistory returns the recorder that holds the recent traffic of each
// Service, for the admin UI.
func (s *Server) TrafficHistory() *history.Recorder { return &s.trafficHistory }

// recordConfigChanges notes in the admin UI's traffic history which filter
// chains and clusters changed from oldConfig to newConfig. clusters names the
// clusters to compare; the others are known to be unchanged. Comparing pointers
// is enough, because the compiler reuses unchanged chains and clusters.
func (s *Server) recordConfigChanges(oldConfig, newConfig *compiled.Config, clusters iter.Seq[string]) {
	isFirst := oldConfig == nil || len(oldConfig.InternalListeners) == 0
	if isFirst {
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
