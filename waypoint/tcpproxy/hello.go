package tcpproxy

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
)

// WatchHello makes the session look at the client's TLS hello on its way to the server. The hello may take as long as within from its first byte;
// a longer one counts as unreadable. Call it before Serve, which then needs an Opening.
func (s *Session) WatchHello(within time.Duration) {
	if within <= 0 {
		within = noLimit
	}
	s.helloWithin = within
}

// noLimit stands for listener_filters_timeout 0.
const noLimit = 24 * time.Hour

// passHello waits for the hello before its server hears of it; the server may speak meanwhile. Most often only logs want to know the name. If a policy
// does, because it is newer than the session or because the client was silent while the connection was inspected, it is asked now.
func (s *Session) passHello(o *sniff.Opening) {
	if s.helloWithin == 0 {
		return
	}
	o.Extend(0)
	if o.Begin() != nil {
		return // the next read says the same
	}
	o.Extend(s.helloWithin)
	h, err := o.Hello()
	if err != nil || h.Kind == sniff.NotTLS {
		return
	}
	s.serverName.Store(&h.ServerName)
	s.checking.Lock()
	s.info.RequestedServerName, s.info.UnreadableHello = h.ServerName, h.Kind == sniff.Unreadable
	s.checking.Unlock()
	chain, _ := s.chains.Current()
	if unusable(chain) != nil || !chain.ReadsServerName {
		chain = s.admitted // It still applies while the session drains.
	}
	if !chain.ReadsServerName {
		return
	}
	if d := s.denied(chain); d != nil {
		ended := *d
		s.checking.Lock()
		ended.Authz = s.info.Authz
		s.checking.Unlock()
		s.end(&ended)
	}
}

// nameDenied finds the name that a client asked for whom policy denied without knowing it: logs are to have it. A TLS client says its hello at once.
func (s *Session) nameDenied(o *sniff.Opening, chain *compiled.Chain) {
	if s.helloWithin == 0 || chain.TCP == nil || len(chain.TCP.Logs) == 0 {
		return
	}
	o.Extend(time.Second)
	if h, err := o.Hello(); err == nil {
		s.rec.RequestedServerName = h.ServerName
	}
}
