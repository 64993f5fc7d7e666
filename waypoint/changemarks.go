package waypoint

import (
	"iter"
	"maps"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/history"
)

// History returns the recent traffic of each Service, for the admin UI.
func (s *Server) History() *history.Recorder { return &s.history }

// markChanges records in the history which filter chains and clusters differ
// between old and next. Only the named clusters can differ. The compiler reuses
// unchanged chains and clusters, so comparing pointers is enough.
func (s *Server) markChanges(old, next *compiled.Config, clusters iter.Seq[string]) {
	if old == nil || s.history.IsEmpty() {
		return
	}
	for name := range clusters {
		if old.Clusters[name] != next.Clusters[name] {
			s.history.MarkChange(name)
		}
	}
	if maps.Equal(old.InternalListeners, next.InternalListeners) {
		return
	}
	unchanged := map[*compiled.Chain]bool{}
	old.EachChain(func(c *compiled.Chain) { unchanged[c] = true })
	next.EachChain(func(c *compiled.Chain) {
		if !unchanged[c] {
			s.history.MarkChange(c.Name)
		}
	})
}
