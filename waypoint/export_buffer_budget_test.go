package waypoint

import "github.com/gowaypoint/gowaypoint/waypoint/h2"

// BufferBudget returns the budget for buffered data.
func (s *Server) BufferBudget() *h2.Budget { return s.h2Options.Budget }
