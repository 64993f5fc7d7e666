package tcpproxy

import (
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// reporters are the filters of a chain that are told of the session. As with Envoy, they hear of one that was denied or reached
// nobody too: a client that is refused again and again shows in istio_tcp_connections_opened_total.
type reporters []filter.NetworkFinisher

func reportersOf(chain *compiled.Chain) (list reporters) {
	for _, f := range chain.Network {
		if r, ok := f.(filter.NetworkFinisher); ok {
			list = append(list, r)
		}
	}
	return list
}

// interval is the shortest that one of them wants; 0: there are none.
func (list reporters) interval() time.Duration {
	var shortest time.Duration
	for _, f := range list {
		if d := f.Interval(); d > 0 && (shortest == 0 || d < shortest) {
			shortest = d
		}
	}
	return shortest
}

// report tells them of the session as it stands.
func (s *Session) report(list reporters, p filter.Phase) {
	if len(list) == 0 {
		return
	}
	r := s.rec // a copy: the session's goroutine owns the record
	s.fill(&r)
	for _, f := range list {
		f.Report(&r, p)
	}
}

// watch runs the session's timers: reports, idle timeout, longest life. It returns what ends them.
func (s *Session) watch(tcp *compiled.TCP, list reporters) (stop func()) {
	done, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		var tick, life, idle <-chan time.Time
		if every := list.interval(); every > 0 {
			tick = time.Tick(every)
		}
		if tcp.MaxDuration > 0 {
			life = time.After(tcp.MaxDuration)
		}
		if tcp.IdleTimeout > 0 {
			idle = time.After(tcp.IdleTimeout)
		}
		for {
			select {
			case <-done:
				return
			case <-tick:
				s.report(list, filter.Ongoing)
			case <-life:
				s.end(&lastedTooLong)
			case <-idle:
				left := tcp.IdleTimeout - time.Since(time.Unix(0, s.lastMoved.Load()))
				if left <= 0 {
					s.end(&idleTooLong)
					left = tcp.IdleTimeout
				}
				idle = time.After(left)
			}
		}
	}()
	return func() {
		close(done)
		<-ended
	}
}

func (s *Session) fill(r *telemetry.Record) {
	r.BytesReceived, r.BytesSent = s.received.Load(), s.sent.Load()
	r.WireBytesReceived, r.WireBytesSent = r.BytesReceived, r.BytesSent
	if r.Link != nil {
		r.UpstreamWireBytesReceived, r.UpstreamWireBytesSent = r.BytesSent, r.BytesReceived
	}
	r.Duration = telemetry.Took(time.Since(r.Start))
	if name := s.serverName.Load(); name != nil {
		r.RequestedServerName = *name
	}
}

// finish tells of the session's end: to the filters that report, and to the access log.
func (s *Session) finish(chain *compiled.Chain) {
	r := &s.rec
	s.fill(r)
	if took, ok := r.Duration.Get(); ok {
		r.Timing.SessionEnd = telemetry.At(took)
	}
	s.mu.Lock()
	s.over = true
	why := s.ended
	s.mu.Unlock()
	if why != nil {
		r.ConnectionTerminationDetails, r.ResponseCodeDetails = why.Details, why.CodeDetails
		r.Flags.Set(why.Flag)
		if why == &unreachable { // as many attempts as there may be have failed
			r.Flags.Set(telemetry.FlagUpstreamRetryLimitExceeded)
		}
		if why.Authz.Verdict != nil {
			r.Authz = why.Authz
		}
		if why.Cause != failures.Unknown {
			s.diagnose(chain.TCP, why)
		}
	}
	s.report(reportersOf(chain), filter.Closed)
	if chain.TCP == nil {
		return
	}
	s.env.History.Observe(&chain.History, r)
	if s.env.Routes.On() {
		s.env.Routes.Observe(r)
	}
	s.env.Tap.Observe(r)
	for _, l := range chain.TCP.Logs {
		l.Log(r)
	}
}
