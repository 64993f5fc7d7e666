package waypoint

import (
	"cmp"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
)

// defaultGrace is ProxyConfig.terminationDrainDuration's default.
const defaultGrace = 5 * time.Second

func (s *Server) drainGrace() time.Duration { return cmp.Or(s.cfg.Drain.Grace, defaultGrace) }

// drain is what happens between SIGTERM and exit: not ready at once; GOAWAY at once on every HBONE connection, so
// that clients' pools move on; answers to HTTP/1.1 say Connection: close, and HTTP/2 inside a tunnel gets GOAWAY with its next request. New
// connections are served until the grace period ends, since clients that have not seen the endpoint go keep coming. Then, either the
// end whatever is in flight, or waiting until no stream is left. Streams are counted, not listeners.
func (s *Server) drain() {
	grace := s.drainGrace()
	s.log.Info("Agent draining Proxy for termination", "streams", s.tunnels.Streams())
	if s.drained.Load() { // POST /drain came before: the later SIGTERM ends at once
		s.log.Info("Agent has successfully terminated")
		return
	}
	s.stopWelcoming()
	if !s.cfg.Drain.ExitOnZero {
		s.log.Info("Graceful termination period is " + grace.String() + ", starting...")
		s.tunnels.Drain(hbone.Drain{Grace: grace, Latecomers: grace})
		// Even with nothing left to wait for, stay the whole time, as pilot-agent does, because endpoints are withdrawn with a delay.
		time.Sleep(grace)
	} else {
		s.tunnels.Drain(hbone.Drain{Latecomers: s.cfg.Drain.Minimum})
		time.Sleep(s.cfg.Drain.Minimum)
		for n := s.tunnels.Streams(); n > 0; n = s.tunnels.Streams() {
			s.log.Info("There are still active connections", "streams", n)
			time.Sleep(time.Second)
		}
	}
	s.log.Info("Agent has successfully terminated")
}

// stopWelcoming makes the server unready and answers say that the connection ends.
func (s *Server) stopWelcoming() { s.exchange.Draining.Store(true) }

// StartDrain begins to drain while the process goes on (POST /drain_listeners, POST /drain). skipExit: a SIGTERM that comes
// later ends the process at once, because the drain has been had.
func (s *Server) StartDrain(skipExit bool) {
	s.stopWelcoming()
	if skipExit {
		s.drained.Store(true)
	}
	s.tunnels.Drain(hbone.Drain{Latecomers: s.drainGrace()})
}
