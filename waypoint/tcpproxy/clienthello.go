package tcpproxy

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
)

// WatchHello makes the session look at the client's TLS hello on its way to the server. The hello may take as long as within from its first byte;
// a longer one counts as unreadable. Call it before Serve, which then needs an Opening.
func (s *Session) WatchHello(timeout time.Duration) {
	if timeout <= 0 {
		timeout = unlimitedHelloTimeout
	}
	s.helloTimeout = timeout
}

// noLimit stands for listener_filters_timeout 0.
const unlimitedHelloTimeout = 24 * time.Hour

// passHello waits for the hello before its server hears of it; the server may speak meanwhile. Most often only logs want to know the name. If a policy
// does, because it is newer than the session or because the client was silent while the connection was inspected, it is asked now.
func (s *Session) inspectHello(o *sniff.Inspector) {
	if s.helloTimeout == 0 {
		return
	}
	o.SetTimeout(0)
	if o.WaitForData() != nil {
		return // the next read says the same
	}
	o.SetTimeout(s.helloTimeout)
	h, err := o.Hello()
	if err != nil || h.Kind == sniff.NotTLS {
		return
	}
	s.serverName.Store(&h.ServerName)
	s.checkMu.Lock()
	s.info.RequestedServerName, s.info.UnreadableHello = h.ServerName, h.Kind == sniff.Unreadable
	s.checkMu.Unlock()
	chain, _ := s.chains.Current()
	if checkChain(chain) != nil || !chain.ReadsServerName {
		chain = s.admittedChain // It still applies while the session drains.
	}
	if !chain.ReadsServerName {
		return
	}
	if d := s.runFilters(chain); d != nil {
		ended := *d
		s.checkMu.Lock()
		ended.Authz = s.info.Authz
		s.checkMu.Unlock()
		s.abort(&ended)
	}
}

// nameDenied finds the name that a client asked for whom policy denied without knowing it: logs are to have it. A TLS client says its hello at once.
func (s *Session) recordDeniedServerName(o *sniff.Inspector, chain *compiled.Chain) {
	if s.helloTimeout == 0 || chain.TCP == nil || len(chain.TCP.AccessLogs) == 0 {
		return
	}
	o.SetTimeout(time.Second)
	if h, err := o.Hello(); err == nil {
		s.rec.RequestedServerName = h.ServerName
	}
}
