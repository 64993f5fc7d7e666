package waypoint

import (
	"cmp"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// defaultDrainGracePeriod is the default of
// ProxyConfig.terminationDrainDuration.
const defaultDrainGracePeriod = 5 * time.Second

// minGoAwayDelay is the least time that a new connection has to open its tunnels
// in a drain without a fixed end. An earlier GOAWAY would fail them.
const minGoAwayDelay = time.Second

func (s *Server) drainGracePeriod() time.Duration {
	return cmp.Or(s.cfg.Drain.GracePeriod, defaultDrainGracePeriod)
}

// drain performs the graceful shutdown between SIGTERM and exit.
//
// The server immediately reports not ready and sends GOAWAY on every HBONE
// connection, so that client pools move to other replicas. HTTP/1.1 responses
// carry "Connection: close". An HTTP/2 connection inside a tunnel gets GOAWAY
// with its next request. New connections are still served until the grace
// period ends, because some clients have not yet seen the removal of the
// endpoint.
//
// By default, drain returns after the grace period even if requests are in
// flight. With [DrainOptions.ExitOnZeroStreams], it waits until no streams are
// open. It counts streams, not listeners.
func (s *Server) drain() {
	grace := s.drainGracePeriod()
	s.log.Info("Agent draining Proxy for termination", "streams", s.tunnelServer.ActiveStreams())
	// After POST /drain, SIGTERM ends the process immediately.
	if s.drainRequested.Load() {
		s.log.Info("Agent has successfully terminated")
		return
	}
	s.markDraining()
	if !s.cfg.Drain.ExitOnZeroStreams {
		s.log.Info("Graceful termination period is " + grace.String() + ", starting...")
		s.tunnelServer.Drain(hbone.DrainOptions{StreamGracePeriod: grace, NewConnGoAwayDelay: grace})
		// Wait for the whole period even if no streams are open, as pilot-agent
		// does, because endpoints are removed with a delay.
		time.Sleep(grace)
	} else {
		s.tunnelServer.Drain(hbone.DrainOptions{NewConnGoAwayDelay: max(s.cfg.Drain.MinDuration, minGoAwayDelay)})
		time.Sleep(s.cfg.Drain.MinDuration)
		for n := s.tunnelServer.ActiveStreams(); n > 0; n = s.tunnelServer.ActiveStreams() {
			s.log.Info("There are still active connections", "streams", n)
			time.Sleep(time.Second)
		}
	}
	s.log.Info("Agent has successfully terminated")
}

// markDraining makes the readiness check fail and makes responses announce that
// the connection will close.
func (s *Server) markDraining() { s.httpProxyDeps.Draining.Store(true) }

// StartDrain starts draining connections while the process keeps running. It
// implements POST /drain_listeners and POST /drain. If skipExit is true, a
// later SIGTERM ends the process immediately instead of draining a second time.
func (s *Server) StartDrain(skipExit bool) {
	s.markDraining()
	if skipExit {
		s.drainRequested.Store(true)
	}
	s.tunnelServer.Drain(hbone.DrainOptions{NewConnGoAwayDelay: max(s.drainGracePeriod(), minGoAwayDelay)})
}
