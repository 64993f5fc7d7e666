package waypoint

// Recheck applies the active configuration to all open traffic. After a push
// the server does this in the background, so tests call it to know that it is
// done.
func (s *Server) Recheck() { s.tunnelServer.Recheck() }

// ActiveRequests returns the number of requests in flight.
func (s *Server) ActiveRequests() int64 { return s.httpEnv.Stats.Active.Load() }
