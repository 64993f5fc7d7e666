package tcpproxy

import (
	"context"
	"crypto/tls"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	"golang.org/x/net/http2"
)

// newFixedDecisionPolicy returns a policy that makes the same decision for
// every connection.
func newFixedDecisionPolicy(name string, allowed bool) *fixedDecisionPolicy {
	return &fixedDecisionPolicy{telemetry.Verdict{Policy: name, Allowed: allowed}}
}

// TestDenialRecordNamesPolicyAndCluster verifies that the record of a denied
// session names the denying policy and the intended cluster.
func TestDenialRecordNamesPolicyAndCluster(t *testing.T) {
	for _, later := range []bool{false, true} {
		withTestMesh(t, func(m *testMesh) {
			m.setFilters(newFixedDecisionPolicy("old", later))
			m.startSession()
			m.setFilters(newFixedDecisionPolicy("new", false))
			m.session.Recheck()
			m.checkTranscriptsAndAccessLog(resetTranscriptText,
				map[bool]string{false: noConnTranscriptText, true: resetTranscriptText}[later],
				"after 0s - denied")
			want := map[bool]string{false: "old", true: "new"}[later]
			r := m.accessLogRecords[0]
			if r.Authz.Policy != want {
				m.t.Errorf("logged policy = %q, want %q", r.Authz.Policy, want)
			}
			if r.ResponseCodeDetails != want {
				m.t.Errorf("logged details = %q, want %q", r.ResponseCodeDetails, want)
			}
			if r.UpstreamCluster != "c" {
				m.t.Errorf(`logged cluster = %q, want "c"`, r.UpstreamCluster)
			}
		})
	}
}

// TestFiltersRunOncePerSession verifies that a filter sees a session only once,
// regardless of later pushes.
func TestFiltersRunOncePerSession(t *testing.T) {
	withTestMesh(t, func(m *testMesh) {
		calls := 0
		m.tcpProxyConfig.LogDetails = telemetry.WantReasons
		counter := new(networkFilterFunc(func(c *filter.Conn) *filter.Denial {
			if calls++; c.Admitted || c.LogFieldsToCollect != telemetry.WantReasons {
				m.t.Errorf("connection in the filter = %+v, want a first check that collects reasons", c)
			}
			return nil
		}))
		m.setFilters(counter, newFixedDecisionPolicy("old", true))
		m.startSession()
		m.setFilters(counter, newFixedDecisionPolicy("new", true))
		m.session.Recheck()
		time.Sleep(time.Minute)
		_, _ = m.client.CloseWrite(), m.server.CloseWrite()
		m.checkTranscriptsAndAccessLog("<end>", "<end>", "after 1m0s -")
		m.session.Recheck()
		if calls != 1 {
			m.t.Errorf("the filter ran %d times, want 1", calls)
		}
	})
}

// TestDenialDelaysReset verifies that a denial with a delay keeps the client
// waiting, so that it does not reconnect immediately.
func TestDenialDelaysReset(t *testing.T) {
	withTestMesh(t, func(m *testMesh) {
		m.setFilters(networkFilterFunc(func(*filter.Conn) *filter.Denial {
			return &filter.Denial{TerminationDetails: "limited", CloseDelay: time.Second}
		}))
		m.startSession()
		m.checkTranscriptsAndAccessLog("", noConnTranscriptText, "")
		time.Sleep(time.Second)
		m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText, "after 1s - limited")
	})
}

// TestConfigUpdateDuringDeferredAuthzCheck verifies that a TCP session does not
// start if a newly pushed policy denies it while the proxy is waiting for an
// external service, such as ext_authz.
func TestConfigUpdateDuringDeferredAuthzCheck(t *testing.T) {
	withTestMesh(t, func(m *testMesh) {
		m.setFilters(networkFilterFunc(func(c *filter.Conn) *filter.Denial {
			c.PendingChecks = append(c.PendingChecks, filter.PendingCheck{
				DeduplicationKey: "service",
				CallService: func(context.Context) *filter.Denial {
					time.Sleep(time.Second)
					return nil
				},
			})
			return nil
		}))
		m.startSession()
		m.session.Recheck()
		m.checkTranscriptsAndAccessLog("", noConnTranscriptText, "")
		m.setFilters(newFixedDecisionPolicy("new", false))
		time.Sleep(time.Second)
		m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText, "after 1s - denied")
	})
}

// clientHelloFor returns a TLS ClientHello with the given server name.
func clientHelloFor(name string) string {
	local, remote := net.Pipe()
	defer func() { _ = remote.Close() }()
	go func() { _ = tls.Client(local, &tls.Config{ServerName: name}).Handshake() }()
	b := make([]byte, 16<<10)
	n, _ := remote.Read(b)
	return string(b[:n])
}

// TestDelayedClientHelloIsCheckedAgainstNewSNIPolicy tests a client that sends
// its TLS ClientHello only after the TCP session is established. The proxy must
// still read the SNI. If an SNI policy has been added since the session
// started, it must be evaluated before the ClientHello reaches the server.
func TestDelayedClientHelloIsCheckedAgainstNewSNIPolicy(t *testing.T) {
	good, bad := clientHelloFor("good.example"), clientHelloFor("bad.example")
	for name, c := range map[string]struct {
		within     time.Duration
		reads      bool
		input      string
		pause      time.Duration // after the first bytes of the input
		log, named string        // log is empty if the input is forwarded
	}{
		"logs want the name": {input: bad, named: "bad.example"},
		"policy allows it":   {reads: true, input: good, named: "good.example"},
		"policy denies it":   {reads: true, input: bad, named: "bad.example", log: "after 1m0s - denied"},
		"it is no TLS":       {reads: true, input: "GET / HTTP/1.1\r\n\r\n"},
		"it takes its time": {
			reads:  true,
			within: 5 * time.Second,
			input:  good,
			pause:  4 * time.Second,
			named:  "good.example",
		},
		"… as long as it likes": {reads: true, input: good, pause: time.Hour, named: "good.example"},
		"… or too long": {
			reads:  true,
			within: 5 * time.Second,
			input:  good,
			pause:  6 * time.Second,
			log:    "after 1m5s - tls_hello_unreadable, bad_request " + reasonUnreadableHello.Reason,
		},
		"… which logs put up with": {within: 5 * time.Second, input: good, pause: 6 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withTestMesh(t, func(m *testMesh) {
				m.clientHelloTimeout = &c.within
				m.startSession()
				m.server.send("first")
				m.setFilters(networkFilterFunc(func(c *filter.Conn) *filter.Denial {
					if c.ServerName != "good.example" {
						return &filter.Denial{TerminationDetails: "denied"}
					}
					return nil
				})).ReadsServerName = c.reads
				time.Sleep(time.Minute)
				m.client.send(c.input[:10])
				time.Sleep(c.pause)
				m.client.send(c.input[10:])
				if c.log != "" {
					m.checkTranscriptsAndAccessLog("first"+resetTranscriptText, resetTranscriptText, c.log)
				} else {
					m.checkTranscriptsAndAccessLog("first", c.input, "")
					m.client.Reset(http2.ErrCodeCancel)
				}
				synctest.Wait()
				if m.accessLogRecords[0].RequestedServerName != c.named ||
					(c.log == "" && m.accessLogRecords[0].BytesReceived != uint64(len(c.input))) {
					m.t.Errorf("record has server name %q and %d bytes, want %q and the whole input",
						m.accessLogRecords[0].RequestedServerName, m.accessLogRecords[0].BytesReceived, c.named)
				}
			})
		})
	}
}

// TestDeniedSessionLogsServerName verifies that a denied client has one second
// to send its ClientHello, but only if there is an access log.
func TestDeniedSessionLogsServerName(t *testing.T) {
	hello := clientHelloFor("db.example")
	denied := func(logs bool, do func(m *testMesh)) {
		withTestMesh(t, func(m *testMesh) {
			if m.clientHelloTimeout = new(time.Duration); !logs {
				m.tcpProxyConfig.AccessLogs = nil
			}
			m.setFilters(newFixedDecisionPolicy("none", false))
			m.startSession()
			do(m)
		})
	}
	denied(true, func(m *testMesh) {
		time.Sleep(time.Second / 2)
		m.client.send(hello)
		m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText,
			"after 500ms - denied")
		if m.accessLogRecords[0].RequestedServerName != "db.example" {
			m.t.Errorf("logged server name = %q, want db.example", m.accessLogRecords[0].RequestedServerName)
		}
	})
	denied(true, func(m *testMesh) {
		time.Sleep(time.Minute)
		m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText, "after 1s - denied")
	})
	denied(false, func(m *testMesh) { m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText, "") })
}

// TestSessionRejectedWithoutMemory verifies that a session is rejected if
// memory is exhausted, and that a denial by policy takes precedence.
func TestSessionRejectedWithoutMemory(t *testing.T) {
	for allowed, log := range map[bool]string{true: "after 0s OM overload, overload", false: "after 0s - denied"} {
		withTestMesh(t, func(m *testMesh) {
			m.env.Admit = func(int64) bool { return false }
			m.setFilters(newFixedDecisionPolicy("all", allowed))
			m.startSession()
			m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText, log)
		})
	}
}
