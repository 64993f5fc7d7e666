package stats

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	statsv1 "istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

func pluginConfig() *statsv1.PluginConfig {
	return &statsv1.PluginConfig{
		DisableHostHeaderFallback: true,
		Reporter:                  statsv1.Reporter_SERVER_GATEWAY,
		TcpReportingDuration:      durationpb.New(10 * time.Second),
	}
}

// expectSeries verifies that m has a series for each "name value" pair in want,
// ignoring labels.
func expectSeries(t *testing.T, m *metrics.Mesh, want ...string) {
	t.Helper()
	var b strings.Builder
	testutil.NoError(t, m.WritePrometheus(&b))
	for _, w := range want {
		name, value, _ := strings.Cut(w, " ")
		found := ""
		for line := range strings.Lines(b.String()) {
			if strings.HasPrefix(line, name+"{") {
				found = strings.TrimSpace(line)
			}
		}
		if !strings.HasSuffix(found, "} "+value) {
			t.Errorf("series %s = %q, want the value %s", name, found, value)
		}
	}
}

func TestRequestMetrics(t *testing.T) {
	m := metrics.NewMesh(metrics.MeshOptions{})
	f := MustCompile(t, NewHTTPCompiler(m), "istio.stats", pluginConfig())
	x := New("GET", "/")
	f.Request(x)
	x.Record.ResponseCode = 200
	x.Record.Duration = telemetry.MillisOf(time.Millisecond)
	f.(filter.RequestEndObserver).Finish(x)
	expectSeries(t, m, "istio_requests_total 1", "istio_request_duration_milliseconds_count 1")
	var b strings.Builder
	if err := m.WritePrometheus(&b); err != nil || !strings.Contains(b.String(), `source_principal="`+Principal+`"`) {
		t.Errorf("the client's principal is missing in (%v)\n%s", err, b.String())
	}
	if strings.Contains(b.String(), "istio_request_messages_total{") {
		t.Error("a non-gRPC request has message counts, want none")
	}
}

func TestTCPSessionMetrics(t *testing.T) {
	m := metrics.NewMesh(metrics.MeshOptions{})
	f := MustCompile(t, NewNetworkFilterCompiler(m), "istio.stats", pluginConfig()).(*networkFilter)
	start := time.Now()
	// A new Record each time.
	at := func(id uint64, d time.Duration, received, sent uint64) *telemetry.Record {
		return &telemetry.Record{
			Start:             start,
			ConnectionID:      id,
			Duration:          telemetry.MillisOf(d),
			WireBytesReceived: received,
			WireBytesSent:     sent,
		}
	}
	f.ReportTCPSession(at(1, 0, 0, 0), filter.SessionOpened)
	f.ReportTCPSession(at(2, 0, 0, 0), filter.SessionOpened)
	expectSeries(t, m, "istio_tcp_connections_opened_total 2")
	f.ReportTCPSession(at(1, 5*time.Second, 5, 7), filter.SessionOngoing) // the interval is 10 s
	expectSeries(t, m, "istio_tcp_received_bytes_total 0")
	f.ReportTCPSession(at(1, 9990*time.Millisecond, 10, 20), filter.SessionOngoing)
	f.ReportTCPSession(at(2, 10*time.Second, 100, 200), filter.SessionOngoing)
	expectSeries(t, m, "istio_tcp_received_bytes_total 110", "istio_tcp_sent_bytes_total 220",
		"istio_tcp_connections_closed_total 0")
	f.ReportTCPSession(at(1, 11*time.Second, 11, 21), filter.SessionClosed)
	f.ReportTCPSession(at(2, 11*time.Second, 100, 200), filter.SessionClosed)
	expectSeries(t, m, "istio_tcp_received_bytes_total 111", "istio_tcp_sent_bytes_total 221",
		"istio_tcp_connections_closed_total 2")
	if len(f.sessions) != 0 {
		t.Errorf("%d sessions remain, want 0", len(f.sessions))
	}
	// First report of this session.
	f.ReportTCPSession(at(3, time.Second, 1, 1), filter.SessionClosed)
	expectSeries(t, m, "istio_tcp_connections_opened_total 3", "istio_tcp_connections_closed_total 3",
		"istio_tcp_received_bytes_total 112")
	if f.Connect(&filter.Conn{}) != nil || len(f.sessions) != 0 {
		t.Error("Connect() denied or tracked the connection, want neither")
	}
}

// TestZeroIntervalReportsTCPBytesOnlyOnClose verifies that with an interval of
// zero, bytes are reported only when the session closes.
func TestZeroIntervalReportsTCPBytesOnlyOnClose(t *testing.T) {
	m := metrics.NewMesh(metrics.MeshOptions{})
	c := pluginConfig()
	c.TcpReportingDuration = durationpb.New(0)
	f := MustCompile(t, NewNetworkFilterCompiler(m), "istio.stats", c).(*networkFilter)
	r := telemetry.Record{
		Start:             time.Now(),
		ConnectionID:      1,
		Duration:          telemetry.MillisOf(time.Hour),
		WireBytesReceived: 5,
	}
	f.ReportTCPSession(&r, filter.SessionOpened)
	f.ReportTCPSession(&r, filter.SessionOngoing)
	expectSeries(t, m, "istio_tcp_received_bytes_total 0")
	f.ReportTCPSession(&r, filter.SessionClosed)
	expectSeries(t, m, "istio_tcp_received_bytes_total 5")
	if f.ReportInterval() != 0 {
		t.Errorf("ReportInterval() = %v, want 0", f.ReportInterval())
	}
}

func TestUnsupportedFieldsAreReported(t *testing.T) {
	f := MustCompile(t, NewHTTPCompiler(metrics.NewMesh(metrics.MeshOptions{})), "istio.stats", &statsv1.PluginConfig{})
	if n := Warnings(f); len(n) != 1 || !strings.HasPrefix(n[0], "reporter") {
		t.Errorf("warnings = %q, want one about the reporter", n)
	}
}
