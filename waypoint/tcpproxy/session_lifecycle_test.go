package tcpproxy

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"golang.org/x/net/http2"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestCloseAndResetPropagate verifies that a proxied TCP connection passes
// data, half-closes and resets from each side to the other. It also verifies
// that the connection is closed after a configuration push that no longer
// allows it.
func TestCloseAndResetPropagate(t *testing.T) {
	long := strings.Repeat("0123456789", 30000)
	for name, do := range map[string]func(m *testMesh){
		"the server ends first, and still hears": func(m *testMesh) {
			m.server.send("hello")
			_ = m.server.CloseWrite()
			m.checkTranscriptsAndAccessLog("hello<end>", "", "")
			m.client.send("bye")
			_ = m.client.CloseWrite()
			m.checkTranscriptsAndAccessLog("hello<end>", "bye<end>", "after 0s -")
		},
		"the client ends first, and still hears": func(m *testMesh) {
			m.client.send(long)
			_ = m.client.CloseWrite()
			m.checkTranscriptsAndAccessLog("", long+"<end>", "")
			m.server.send(long + "!")
			_ = m.server.CloseWrite()
			m.checkTranscriptsAndAccessLog(long+"!<end>", long+"<end>", "after 0s -")
			if r := m.accessLogRecords[0]; r.BytesReceived != 300000 || r.BytesSent != 300001 {
				m.t.Errorf("logged bytes: received %d, sent %d, want 300000 and 300001", r.BytesReceived, r.BytesSent)
			}
		},
		"the client resets": func(m *testMesh) {
			m.client.Reset(http2.ErrCodeCancel)
			m.checkTranscriptsAndAccessLog("", resetTranscriptText, "after 0s -")
		},
		"it resets after its end": func(m *testMesh) {
			_ = m.client.CloseWrite()
			m.checkTranscriptsAndAccessLog("", "<end>", "")
			m.client.Reset(http2.ErrCodeCancel)
			m.checkTranscriptsAndAccessLog("", resetTranscriptText, "after 0s -")
		},
		"the server resets": func(m *testMesh) {
			m.server.Reset(http2.ErrCodeCancel)
			m.checkTranscriptsAndAccessLog(resetTranscriptText, "", "after 0s UR, endpoint_reset")
		},
		"it resets after its end, while the client has more to say": func(m *testMesh) {
			_ = m.server.CloseWrite()
			m.checkTranscriptsAndAccessLog("<end>", "", "")
			m.server.Reset(http2.ErrCodeCancel)
			m.checkTranscriptsAndAccessLog(resetTranscriptText, "", "after 0s UR, endpoint_reset")
		},
		"it resets after the client's end, which is no failure": func(m *testMesh) {
			_ = m.client.CloseWrite()
			m.checkTranscriptsAndAccessLog("", "<end>", "")
			m.server.Reset(http2.ErrCodeCancel)
			m.checkTranscriptsAndAccessLog(resetTranscriptText, "<end>", "after 0s UR")
		},
		"the chain goes": func(m *testMesh) {
			m.chain.Store(nil)
			m.session.Recheck()
			time.Sleep(time.Minute)
			m.checkTranscriptsAndAccessLog(resetTranscriptText, resetTranscriptText,
				"after 45s NR filter_chain_not_found, no_service 10.96.0.10:80")
		},
		"it becomes one for HTTP": func(m *testMesh) {
			m.chain.Store(&compiled.Chain{HTTP: &compiled.HTTPManager{}})
			m.session.Recheck()
			time.Sleep(time.Minute)
			m.checkTranscriptsAndAccessLog(resetTranscriptText, resetTranscriptText,
				"after 45s NR filter_chain_changed_protocol, no_service 10.96.0.10:80")
		},
		"it cannot be honoured any more": func(m *testMesh) {
			m.setFilters().ConfigErr = errors.New("a filter that is not known")
			m.session.Recheck()
			time.Sleep(time.Minute)
			m.checkTranscriptsAndAccessLog(resetTranscriptText, resetTranscriptText,
				"after 45s NFCF config_refused, refused_config a filter that is not known")
		},
		"the server is to have TLS": func(m *testMesh) {
			m.requireUpstreamTLS()
			m.session.Recheck()
			m.checkTranscriptsAndAccessLog(resetTranscriptText, resetTranscriptText, "after 0s - upstream_tls_changed")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTestMesh(t, func(m *testMesh) {
				m.startSession()
				do(m)
			})
		})
	}
}

// requireUpstreamTLS pushes a configuration that requires TLS to the first pod.
func (m *testMesh) requireUpstreamTLS() {
	e := newPodEndpoint(1, 0)
	e.Hops = append(e.Hops, compiled.Hop{TLS: &compiled.ClientTLS{Key: "tls"}})
	m.cluster.Endpoints = []*compiled.Endpoint{e}
	m.pushCluster()
}

// TestIdleTimeoutAndMaxDuration verifies that data from either side extends the
// idle timeout, and that nothing extends the maximum duration.
func TestIdleTimeoutAndMaxDuration(t *testing.T) {
	long := strings.Repeat("x", 60000)
	for _, c := range []struct {
		idle, longest, limit time.Duration
		log                  string
	}{
		{
			time.Minute, time.Hour, time.Minute,
			"after 3m30s - tcp_session_idle_timeout, idle_timeout connectionPool.tcp.idleTimeout",
		},
		{
			time.Minute, 3 * time.Minute, 3 * time.Minute,
			"after 3m0s DT max_connection_duration, duration_limit connectionPool.tcp.maxConnectionDuration",
		},
	} {
		withTestMesh(t, func(m *testMesh) {
			m.tcpProxyConfig.IdleTimeout = c.idle
			m.tcpProxyConfig.MaxDuration = c.longest
			m.startSession()
			for i, p := range []*testPeer{m.client, m.server, m.client} {
				time.Sleep(50 * time.Second)
				p.send([]string{"a", "b", long}[i])
			}
			time.Sleep(5 * time.Minute)
			m.checkTranscriptsAndAccessLog("b"+resetTranscriptText, "a"+long+resetTranscriptText,
				c.log)
			if m.accessLogRecords[0].Failure.Limit != c.limit {
				m.t.Errorf("logged limit = %v, want %v", m.accessLogRecords[0].Failure.Limit, c.limit)
			}
		})
	}
}

// enableOutlierDetection makes the cluster eject an endpoint after the given
// number of consecutive failures.
func (m *testMesh) enableOutlierDetection(after uint32) {
	m.cluster.Outlier = &compiled.OutlierDetection{
		Consecutive5xx:        after,
		EnforceConsecutive5xx: 100,
		Interval:              time.Hour,
		BaseEjectionTime:      time.Hour,
		MaxEjectionPercent:    100,
	}
}

// TestUpstreamConnectOutcomes verifies endpoint selection, connect retries and
// the logged result of each kind of connect failure.
func TestUpstreamConnectOutcomes(t *testing.T) {
	const one, two, three = "10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"
	ejected := func(m *testMesh, want uint64) {
		m.t.Helper()
		if n := m.env.Clusters.Get("c").Stats.Ejections.Load(); n != want {
			m.t.Errorf("%d are ejected, want %d", n, want)
		}
	}
	for name, do := range map[string]func(m *testMesh){
		"as many attempts as there may be": func(m *testMesh) {
			m.enableOutlierDetection(1)
			m.cluster.Endpoints = []*compiled.Endpoint{
				newPodEndpoint(1, 0), newPodEndpoint(2, 1), newPodEndpoint(3, 2),
			}
			m.tcpProxyConfig.ConnectAttempts = 2
			m.tunnelDelays[one] = -1
			m.tunnelDelays[two] = -1
			m.startSession()
			m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText,
				"after 0s UF,URX, port_closed CONNECT failed with status 503")
			r := m.accessLogRecords[0]
			if r.Attempts != 2 {
				m.t.Errorf("Attempts = %d, want 2", r.Attempts)
			}
			if r.EarlierHosts != "pod1," {
				m.t.Errorf(`EarlierHosts = %q, want "pod1,"`, r.EarlierHosts)
			}
			if r.UpstreamHost != "pod2" {
				m.t.Errorf(`UpstreamHost = %q, want "pod2"`, r.UpstreamHost)
			}
			if r.Destination.Name != "pod2" {
				m.t.Errorf(`Destination.Name = %q, want "pod2"`, r.Destination.Name)
			}
			if r.UpstreamWireBytesSent != 0 {
				m.t.Errorf("UpstreamWireBytesSent = %d, want 0", r.UpstreamWireBytesSent)
			}
			const wantReason = "CONNECT 10.0.0.2:80: CONNECT failed with status 503"
			if got := r.UpstreamTransportFailureReason; got != wantReason {
				m.t.Errorf("UpstreamTransportFailureReason = %q, want %q", got, wantReason)
			}
			if got := m.session.failedHost.EndpointKey; got != two {
				m.t.Errorf("failed host = %v, want %v", got, two)
			}
			ejected(m, 2)
		},
		"one, unless more are configured": func(m *testMesh) {
			m.tunnelDelays[one] = -1
			m.startSession()
			if len(m.dialedPods) != 1 {
				m.t.Errorf("dialed pods = %v, want one", m.dialedPods)
			}
		},
		"the third one serves": func(m *testMesh) {
			m.enableOutlierDetection(1)
			m.cluster.Endpoints = []*compiled.Endpoint{
				newPodEndpoint(1, 0), newPodEndpoint(2, 1), newPodEndpoint(3, 2),
			}
			m.tcpProxyConfig.ConnectAttempts = 9
			m.tunnelDelays[one] = -1
			m.tunnelDelays[two] = -1
			m.startSession()
			m.checkTranscriptsAndAccessLog("", "", "")
			if !slices.Equal(m.dialedPods, []string{one, two, three}) {
				m.t.Errorf("dialed pods = %v, want %v, %v and %v", m.dialedPods, one, two, three)
			}
		},
		"a connection ends a row of failures": func(m *testMesh) {
			m.enableOutlierDetection(2)
			m.pushCluster()
			h := m.env.Clusters.Get("c").Hosts()[0]
			h.ReportOutcome(cluster.OutcomeConnectFailed)
			m.startSession()
			h.ReportOutcome(cluster.OutcomeConnectFailed)
			ejected(m, 0)
		},
		"a silent endpoint takes no attempt": func(m *testMesh) {
			m.enableOutlierDetection(1)
			m.cluster.Endpoints = []*compiled.Endpoint{newPodEndpoint(1, 0), newPodEndpoint(2, 1)}
			m.tunnelDelays[one] = time.Minute
			// The probe of the unresponsive endpoint also uses a connection.
			m.cluster.CircuitBreakers.MaxConnections = 2
			m.startSession()
			time.Sleep(2 * time.Second)
			m.client.send("hello")
			m.checkTranscriptsAndAccessLog("", "hello", "")
			ejected(m, 0)
		},
		"a client that leaves says nothing of the endpoint": func(m *testMesh) {
			m.enableOutlierDetection(1)
			m.tunnelDelays[one] = time.Second
			m.startSession()
			m.client.Reset(http2.ErrCodeCancel)
			synctest.Wait()
			if len(m.accessLogRecords) != 1 {
				m.t.Errorf("got %v access log records, want 1 for the ended session", len(m.accessLogRecords))
			}
			ejected(m, 0)
		},
		"policy changes meanwhile": func(m *testMesh) {
			m.tunnelDelays[one] = time.Second / 2
			m.startSession()
			m.setFilters(newFixedDecisionPolicy("new", false))
			m.session.Recheck()
			time.Sleep(time.Second)
			synctest.Wait()
			if m.client.transcript() != resetTranscriptText ||
				(m.server != nil && m.server.transcript() != "<CANCEL>") {
				m.t.Errorf("client received %q and server %q, want both reset by the denial",
					m.client.transcript(), m.server.transcript())
			} else if m.accessLogRecords[0].ConnectionTerminationDetails != "denied" {
				m.t.Errorf("termination details = %q, want denied", m.accessLogRecords[0].ConnectionTerminationDetails)
			}
		},
		"TLS comes meanwhile": func(m *testMesh) {
			m.tunnelDelays[one] = time.Second / 2
			m.startSession()
			m.client.send("secret")
			m.requireUpstreamTLS()
			m.session.Recheck()
			time.Sleep(time.Second)
			m.checkTranscriptsAndAccessLog(resetTranscriptText, "<CANCEL>", "after 500ms - upstream_tls_changed")
		},
		"the cluster cannot be honoured": func(m *testMesh) {
			m.cluster.ConfigErr = errors.New("a socket that is not known")
			m.startSession()
			m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText,
				"after 0s NFCF config_refused, refused_config a socket that is not known")
		},
		"it has as many connections as it may": func(m *testMesh) {
			m.cluster.CircuitBreakers.MaxConnections = 0
			m.startSession()
			m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText,
				"after 0s UO, circuit_breaker connectionPool.tcp.maxConnections")
		},
		"all of its endpoints are down": func(m *testMesh) {
			m.cluster.Endpoints[0].Health = compiled.Unhealthy
			m.startSession()
			m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText, "after 0s UH, endpoints_ejected")
		},
		"the name leads nowhere": func(m *testMesh) {
			m.cluster.DynamicDNS = &compiled.DynamicDNS{HostWildcard: "*.example"}
			m.connInfo.ServerName = "other"
			m.startSession()
			m.checkTranscriptsAndAccessLog(resetTranscriptText, noConnTranscriptText,
				`after 0s DF, name_not_found name "other": does not match *.example`)
			got := m.accessLogRecords[0].UpstreamTransportFailureReason
			if got != `name "other": does not match *.example` {
				m.t.Errorf(`transport failure reason = %q, want that "other" does not match *.example`, got)
			}
		},
		"the client's address decides": func(m *testMesh) {
			m.cluster.LB = compiled.LBConfig{
				Policy:          compiled.Maglev,
				MaglevTableSize: 251,
			}
			m.cluster.Endpoints = nil
			m.tcpProxyConfig.HashSourceIP = true
			for n := range 200 {
				m.cluster.Endpoints = append(m.cluster.Endpoints, newPodEndpoint(n+1, 0))
			}
			m.startSession()
			h, _ := m.env.Clusters.Get("c").PickHost(&cluster.PickContext{
				Hash:    route.HashAddress(m.connInfo.RemoteAddr.Addr()),
				HasHash: true,
			})
			if !slices.Equal(m.dialedPods, []string{h.EndpointKey}) {
				m.t.Errorf("dialed pods = %v, want %s", m.dialedPods, h.EndpointKey)
			}
		},
	} {
		t.Run(name, func(t *testing.T) { withTestMesh(t, do) })
	}
}

// A recordingReporter is a [filter.TCPSessionObserver] that records its
// reports.
type recordingReporter struct {
	networkFilterFunc
	period  time.Duration
	reports []string
}

func (r *recordingReporter) ReportInterval() time.Duration { return r.period }
func (r *recordingReporter) ReportTCPSession(rec *telemetry.Record, p filter.TCPSessionPhase) {
	lasted, _ := rec.Duration.Get()
	r.reports = append(r.reports,
		fmt.Sprint([]string{"opened", "ongoing", "closed"}[p], " ", lasted, " ", rec.BytesReceived, "/", rec.BytesSent))
}

func newTestMetadata(value string) *corev3.Metadata {
	return &corev3.Metadata{
		FilterMetadata: map[string]*structpb.Struct{
			"mine": {Fields: map[string]*structpb.Value{"from": structpb.NewStringValue(value)}},
		},
	}
}

// TestTCPSessionTelemetryIsCompleteAndReported verifies every field of the
// telemetry record of a TCP session. It also verifies that the record reaches
// the network filters that report metrics, the route metrics and the live
// traffic tap.
func TestTCPSessionTelemetryIsCompleteAndReported(t *testing.T) {
	withTestMesh(t, func(m *testMesh) {
		client, verdict := &telemetry.Peer{Name: "client"},
			telemetry.Authz{Verdict: &telemetry.Verdict{Policy: "shop/all", Allowed: true}}
		finds := networkFilterFunc(func(c *filter.Conn) *filter.Denial {
			c.ClientWorkload = client
			c.Authz = verdict
			c.FilterState.Set(filter.PeerPrincipalKey, "spiffe://client", filter.NotShared)
			c.FilterState.Set(filter.LocalPrincipalKey, "spiffe://waypoint", filter.NotShared)
			return nil
		})
		often := &recordingReporter{networkFilterFunc: finds, period: 2 * time.Second}
		m.setFilters(&recordingReporter{networkFilterFunc: finds, period: time.Hour}, often,
			&recordingReporter{networkFilterFunc: finds, period: 3 * time.Second},
			&recordingReporter{networkFilterFunc: finds})
		m.cluster.AltStatName = "short"
		m.cluster.Service.Host = "db"
		m.cluster.Metadata = newTestMetadata("cluster")
		m.cluster.Endpoints[0].Metadata = newTestMetadata("endpoint")
		m.tunnelDelays["10.0.0.1:80"] = time.Second / 2
		m.connInfo.StartUnixNanos = time.Now().Add(-time.Second).UnixNano()
		m.env.RouteMetrics = &metrics.Routes{}
		m.env.LiveTrafficTap = &tap.Tap{}
		m.env.RouteMetrics.Snapshot()
		watcher, err := m.env.LiveTrafficTap.Watch(tap.Filter{})
		testutil.NoError(m.t, err)
		m.startSession()
		time.Sleep(time.Second)
		synctest.Wait()
		m.client.send("hello")
		time.Sleep(2 * time.Second)
		m.server.send("bye")
		_, _ = m.client.CloseWrite(), m.server.CloseWrite()
		m.checkTranscriptsAndAccessLog("bye<end>", "hello<end>", "after 3s -")
		got, half := m.accessLogRecords[0], telemetry.At(time.Second/2)
		want := telemetry.Record{
			Start:            got.Start,
			Duration:         telemetry.MillisOf(3 * time.Second),
			FilterChain:      "chain",
			ConnectionID:     7,
			DownstreamRemote: m.connInfo.RemoteAddr,
			DownstreamLocal:  m.connInfo.LocalAddr,
			Timing: telemetry.Timing{
				TunnelStart:  telemetry.Before(time.Second),
				PoolWait:     telemetry.At(0),
				PoolReady:    half,
				ConnectStart: telemetry.At(0),
				ConnectEnd:   half,
				SessionEnd:   telemetry.At(3 * time.Second),
			},
			Source:                    client,
			PeerPrincipal:             "spiffe://client",
			LocalPrincipal:            "spiffe://waypoint",
			Authz:                     verdict,
			Metadata:                  got.Metadata,
			FilterState:               got.FilterState,
			UpstreamCluster:           "c",
			UpstreamClusterAlt:        "short",
			Service:                   &telemetry.Service{Host: "db"},
			Attempts:                  1,
			UpstreamHost:              "pod1",
			UpstreamAddress:           netip.MustParseAddrPort("10.0.0.1:80"),
			Destination:               &telemetry.Peer{Name: "told"},
			Link:                      &telemetry.UpstreamConn{ID: 1, LocalText: "envoy://internal_client_address/"},
			BytesReceived:             5,
			WireBytesReceived:         5,
			UpstreamWireBytesSent:     5,
			BytesSent:                 3,
			WireBytesSent:             3,
			UpstreamWireBytesReceived: 3,
		}
		if !reflect.DeepEqual(got, want) || !got.Start.Equal(m.startTime) {
			m.t.Errorf("record = %+v, want\n%+v", got, want)
		}
		for source, from := range map[telemetry.MetadataSource]string{
			telemetry.MetadataCluster: "cluster", telemetry.MetadataUpstreamHost: "endpoint",
			telemetry.MetadataRoute: "",
		} {
			v := got.Metadata.Lookup(source, "mine", []string{"from"})
			if v.GetStringValue() != from || got.Metadata.Lookup(source, "other", nil) != nil {
				m.t.Errorf(`metadata "from" = %v, want %q and no other namespace`, v, from)
			}
		}
		reports := strings.Join(often.reports, ", ")
		if reports != "opened 500ms 0/0, ongoing 2.5s 5/0, closed 3s 5/3" {
			m.t.Errorf(`reports = %q, want "opened 500ms 0/0, ongoing 2.5s 5/0, closed 3s 5/3"`, reports)
		}
		if counts, _ := m.env.RouteMetrics.Snapshot(); len(counts) != 1 || len(watcher.Requests) != 1 {
			m.t.Errorf("got %d counted routes and %d tapped sessions, want 1 and 1", len(counts), len(watcher.Requests))
		}
	})
}

func TestFailuresAreLogged(t *testing.T) {
	withTestMesh(t, func(m *testMesh) {
		m.env.FailureLog = diagnosis.NewLog(eventlog.New(slog.New(slog.DiscardHandler)))
		m.cluster.Endpoints = nil
		m.startSession()
		if m.env.FailureLog.CountsByCause()[failures.NoEndpoints] != 1 ||
			m.accessLogRecords[0].Service != nil {
			m.t.Errorf("failures = %v with record %+v, want one NoEndpoints failure without a Service",
				m.env.FailureLog.CountsByCause(), m.accessLogRecords[0])
		}
	})
}

// An unwritableConn is a connection on which all writes fail. It counts its
// resets.
type unwritableConn struct {
	message.TransportConn
	resets int
}

func (*unwritableConn) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }
func (*unwritableConn) CloseWrite() error         { return io.ErrClosedPipe }
func (c *unwritableConn) Reset(message.ResetCode) { c.resets++ }

// A fixedContentConn is a connection that returns a fixed string and then EOF.
type fixedContentConn struct {
	message.TransportConn
	reader *strings.Reader
}

func (c fixedContentConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

// TestWriteErrorResetsBothSides verifies that a failed write or half-close
// resets both sides of the session exactly once.
func TestWriteErrorResetsBothSides(t *testing.T) {
	for _, c := range []struct {
		prefix, text string
		left         int
	}{{"first", "second", 6}, {"", strings.Repeat("x", message.MediumChunkSize+1), 1}, {"", "", 0}} {
		down, up, from := &unwritableConn{}, &unwritableConn{}, fixedContentConn{reader: strings.NewReader(c.text)}
		s := &Session{downstream: down, upstream: up}
		s.copyDirection(from, up, []byte(c.prefix), &s.bytesReceived, func(err error) {
			t.Errorf("unexpected error attributed to the other side: %v", err)
		})
		if down.resets != 1 {
			t.Errorf("prefix %q: downstream resets = %d, want 1", c.prefix, down.resets)
		}
		if up.resets != 1 {
			t.Errorf("prefix %q: upstream resets = %d, want 1", c.prefix, up.resets)
		}
		if got := from.reader.Len(); got != c.left {
			t.Errorf("prefix %q: unread bytes = %d, want %d", c.prefix, got, c.left)
		}
		s.abort(&reasonIdleTimeout)
		if down.resets != 1 || s.reasonClosedByProxy != nil {
			t.Error("a second abort() reset the session or changed its reason, want no effect")
		}
	}
}

// A closeRecorder is a connection that records whether it has been closed.
type closeRecorder struct {
	message.TransportConn
	closed bool
}

func (c *closeRecorder) Close() error {
	c.closed = true
	return c.TransportConn.Close()
}

// TestBothConnectionsAreClosed verifies that both sockets are closed after both
// sides have finished normally.
func TestBothConnectionsAreClosed(t *testing.T) {
	local, client := newPipePair()
	remote, server := newPipePair()
	down, up := &closeRecorder{TransportConn: hbone.FromNetConn(local)},
		&closeRecorder{TransportConn: hbone.FromNetConn(remote)}
	_, _ = client.CloseWrite(), server.CloseWrite()
	s := &Session{downstream: down}
	s.copyBidirectional(&compiled.TCPProxy{}, up, nil, nil)
	if !down.closed || !up.closed {
		t.Errorf("downstream closed = %v, upstream closed = %v, want both", down.closed, up.closed)
	}
}

// TestSmallestWeightsAreSelected verifies that clusters with weight 1 each get
// their proportion, and that a cluster with weight 0 gets none.
func TestSmallestWeightsAreSelected(t *testing.T) {
	tcp := &compiled.TCPProxy{
		TotalWeight: 3,
		Clusters: []compiled.WeightedCluster{
			{Name: "a", Weight: 1}, {Name: "b", Weight: 1}, {Name: "c", Weight: 1}, {Name: "none"},
		},
	}
	got := map[string]int{}
	for range 3000 {
		got[pickWeightedCluster(tcp)]++
	}
	if len(got) != 3 || min(got["a"], got["b"], got["c"]) < 750 {
		t.Errorf("picks = %v, want at least 750 for each of a, b and c", got)
	}
}
