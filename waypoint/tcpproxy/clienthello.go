package tcpproxy

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
)

// InspectTLS makes the session inspect the client's TLS ClientHello while
// forwarding it. The timeout starts at the first byte of the ClientHello, and 0
// means no limit. A ClientHello that is incomplete when the timeout expires
// counts as unreadable.
//
// InspectTLS must be called before Serve, which then requires a non-nil
// [sniff.Inspector].
func (s *Session) InspectTLS(timeout time.Duration) {
	if timeout <= 0 {
		timeout = clientHelloTimeoutIfDisabled
	}
	s.clientHelloTimeout = timeout
}

// clientHelloTimeoutIfDisabled is the timeout for reading a TLS ClientHello if
// listener_filters_timeout is 0, which means no limit.
const clientHelloTimeoutIfDisabled = 24 * time.Hour

// inspectClientHello waits for the client's TLS ClientHello on a session that
// is already established, and reads the SNI from it before it is forwarded. The
// upstream server may send data during the wait.
//
// Usually the SNI is needed only for logs. A policy needs it if the policy was
// added after the session started, or if the client sent nothing during
// protocol detection. In those cases the network filters run again, and may end
// the session.
func (s *Session) inspectClientHello(in *sniff.Inspector) {
	if s.clientHelloTimeout == 0 {
		return
	}
	in.SetTimeout(0)
	if in.WaitForData() != nil {
		return // the next read returns the same error
	}
	in.SetTimeout(s.clientHelloTimeout)
	h, err := in.ReadClientHello()
	if err != nil || h.DetectionResult == sniff.NotTLS {
		return
	}
	s.serverName.Store(&h.ServerName)
	s.recheckMu.Lock()
	s.connInfo.ServerName = h.ServerName
	s.connInfo.UnreadableHello = h.DetectionResult == sniff.UnreadableHello
	s.recheckMu.Unlock()
	chain, _ := s.chainResolver.RecheckChain()
	if validateTCPChain(chain) != nil || !chain.ReadsServerName {
		// It still applies while the session drains.
		chain = s.admittedChain
	}
	if !chain.ReadsServerName {
		return
	}
	if d := s.runFilters(chain); d != nil {
		ended := *d
		s.recheckMu.Lock()
		ended.AuthzDecision = s.connInfo.Authz
		s.recheckMu.Unlock()
		s.abort(&ended)
	}
}

// recordDeniedServerName reads the SNI from the client of a denied TCP session,
// so that the access log can show it. It is used if the denial came before the
// TLS ClientHello was read. It waits at most one second, because a TLS client
// sends its ClientHello immediately.
func (s *Session) recordDeniedServerName(in *sniff.Inspector, chain *compiled.Chain) {
	if s.clientHelloTimeout == 0 || chain.TCP == nil || len(chain.TCP.AccessLogs) == 0 {
		return
	}
	in.SetTimeout(time.Second)
	if h, err := in.ReadClientHello(); err == nil {
		s.telemetryRecord.RequestedServerName = h.ServerName
	}
}
