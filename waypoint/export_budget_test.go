package waypoint

import "github.com/gowaypoint/gowaypoint/waypoint/wire/h2"

// BufferBudget returns the object that tracks and limits the memory that the
// server uses for buffered data. It is exported only for tests.
func (s *Server) BufferBudget() *h2.MemoryBudget { return s.h2Options.Budget }
