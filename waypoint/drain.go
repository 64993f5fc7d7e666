package waypoint

import (
	"cmp"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
)

// defaultGrace is ProxyConfig.terminationDrainDuration's default.
const defaultGracePeriod = 5 * time.Second

func (s *Server) gracePeriod() time.Duration {
	return cmp.Or(s.cfg.Drain.GracePeriod, defaultGracePeriod)
}

// drain is what happens between SIGTERM and exit: not ready at once; GOAWAY at once on every HBONE connection, so
// that clients' pools move on; answers to HTTP/1.1 say Connection: close, and HTTP/2 inside a tunnel gets GOAWAY with its next request. New
// connections are served until the grace period ends, since clients that have not seen the endpoint go keep coming. Then, either the
// end whatever is in flight, or waiting until no stream is left. Streams are counted, not listeners.
func (s *Server) drain() {
	grace := s.gracePeriod()
	s.log.Info("Agent draining Proxy for termination", "streams", s.tunnels.ActiveStreams())
	if s.drained.Load() { // POST /drain came before: the later SIGTERM ends at once
		s.log.Info("Agent has successfully terminated")
		return
	}
	s.markDraining()
	if !s.cfg.Drain.ExitOnZeroStreams {
		s.log.Info("Graceful termination period is " + grace.String() + ", starting...")
		s.tunnels.Drain(hbone.DrainOptions{Grace: grace, NewConnGrace: grace})
		// Even with nothing left to wait for, stay the whole time, as pilot-agent does, because endpoints are withdrawn with a delay.
		time.Sleep(grace)
	} else {
		s.tunnels.Drain(hbone.DrainOptions{NewConnGrace: s.cfg.Drain.MinDuration})
		time.Sleep(s.cfg.Drain.MinDuration)
		for n := s.tunnels.ActiveStreams(); n > 0; n = s.tunnels.ActiveStreams() {
			s.log.Info("There are still active connections", "streams", n)
			time.Sleep(time.Second)
		}
	}
	s.log.Info("Agent has successfully terminated")
}

// stopWelcoming makes the server unready and answers say that the connection ends.
func (s *Server) markDraining() { s.httpEnv.Draining.Store(true) }

// StartDrain begins to drain while the process goes on (POST /drain_listeners, POST /drain). skipExit: a SIGTERM that comes
// later ends the process at once, because the drain has been had.
func (s *Server) StartDrain(skipExit bool) {
	s.markDraining()
	if skipExit {
		s.drained.Store(true)
	}
	s.tunnels.Drain(hbone.DrainOptions{NewConnGrace: s.gracePeriod()})
}
