package waypoint

import "github.com/gowaypoint/gowaypoint/waypoint/wire/h2"

// RecheckActiveStreams reevaluates all open tunnels and requests against the
// active configuration, and returns when it is done. The server normally does
// this in the background after an xDS push. Tests call this method so that they
// do not have to wait for the background check.
func (s *Server) RecheckActiveStreams() { s.tunnelServer.Recheck() }

// ActiveRequests returns the number of requests in flight.
func (s *Server) ActiveRequests() int64 { return s.httpProxyDeps.Stats.Active.Load() }

// RetryBytes returns the memory of the bodies that are kept for retries.
func (s *Server) RetryBytes() int64 { return s.httpProxyDeps.RetryBudget.UsedBytes() }

// BufferBudget returns the object that tracks and limits the memory that the
// server uses for buffered data. It is exported only for tests.
func (s *Server) BufferBudget() *h2.MemoryBudget { return s.h2Options.Budget }

// DisableForcedGC stops the server from collecting garbage after it has loaded a
// configuration or closed many tunnels.
func (s *Server) DisableForcedGC() { s.memoryReclaimer.Close() }
