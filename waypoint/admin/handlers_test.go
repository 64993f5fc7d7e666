package admin

import (
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	statsv1 "istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

// parseProtoJSON decodes a response body as istioctl does.
func parseProtoJSON[T proto.Message](t *testing.T, body string, into T) T {
	t.Helper()
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal([]byte(body), into); err != nil {
		t.Fatalf("decoding the response: %v\n%s", err, body)
	}
	return into
}

func TestClustersEndpoint(t *testing.T) {
	e := newTestEnv(t)
	for _, c := range e.clusters.All() { // make the counters nonzero
		for _, h := range c.Hosts() {
			h.BeginRequest()
			h.Stats.RequestsTotal.Add(1)
			h.Stats.ConnectTotal.Add(2)
			h.Stats.ConnectActive.Add(1)
			h.Stats.RequestsSuccess.Add(3)
		}
	}
	golden.Check(t, "testdata/clusters.txt", e.getAdminBody("/clusters"))

	all := parseProtoJSON(t, e.getAdminBody("/clusters?format=json"), &adminv3.Clusters{})
	if len(all.GetClusterStatuses()) != len(e.clusters.All()) {
		t.Errorf("GET /clusters lists %d clusters, want %v", len(all.GetClusterStatuses()), len(e.clusters.All()))
	}
	for _, c := range all.GetClusterStatuses() {
		if c.GetName() != "inbound-vip|5000|http|helloworld.default.svc.cluster.local" {
			continue
		}
		h := c.GetHostStatuses()[0]
		internal := h.GetAddress().GetEnvoyInternalAddress()
		if internal.GetServerListenerName() != "connect_originate" || internal.GetEndpointId() != "10.244.0.2:5000" {
			t.Errorf("host address = %v, want 10.244.0.2:5000 through connect_originate", h.GetAddress())
		}
		if got, want := h.GetHealthStatus().GetEdsHealthStatus(), corev3.HealthStatus_HEALTHY; got != want {
			t.Errorf("host health = %v, want %v", got, want)
		}
		if got := h.GetWeight(); got != 1 {
			t.Errorf("host weight = %d, want 1", got)
		}
		if !c.GetAddedViaApi() {
			t.Error("added_via_api = false, want true")
		}
		stats := map[string]uint64{}
		for _, st := range h.GetStats() {
			stats[st.GetName()] = st.GetValue()
		}
		for name, want := range map[string]uint64{"cx_total": 2, "rq_active": 1, "rq_success": 3} {
			if stats[name] != want {
				t.Errorf("host stat %s = %d, want %d", name, stats[name], want)
			}
		}
		return
	}
	t.Error("GET /clusters does not list the cluster")
}

func TestLoggingEndpoint(t *testing.T) {
	e := newTestEnv(t)
	level := e.adminServer.dataSources.LogLevel
	e.expectStatus(http.StatusMethodNotAllowed, http.MethodGet, "/logging")
	golden.Check(t, "testdata/logging.txt", e.expectStatus(http.StatusOK, http.MethodPost, "/logging"))

	golden.Check(t, "testdata/logging-changed.txt",
		e.expectStatus(http.StatusOK, http.MethodPost, "/logging?paths=rbac:debug,http:error"))
	if level.Level() != -4 {
		t.Errorf("level with one logger at debug = %v, want DEBUG", level.Level())
	}
	e.expectStatus(http.StatusOK, http.MethodPost, "/logging?level=critical")
	if level.Level() != 12 {
		t.Errorf("level with all loggers at critical = %v, want 12", level.Level())
	}
	got := e.expectStatus(http.StatusOK, http.MethodPost, "/logging?jwt=trace")
	if !strings.Contains(got, "\n  jwt: trace\n") || !strings.Contains(got, "\n  rbac: critical\n") {
		t.Errorf("POST /logging?jwt=trace = %q, want jwt at trace and rbac at critical", got)
	}
	for _, bad := range []string{
		"level=loud", "nobody=debug", "paths=rbac", "paths=rbac:debug,nobody:info", "level=info&rbac=debug",
	} {
		got := e.expectStatus(http.StatusBadRequest, http.MethodPost, "/logging?"+bad)
		if !strings.Contains(got, "usage: /logging?") {
			t.Errorf("POST /logging?%v = %q, want the usage text", bad, got)
		}
	}
	if got := e.adminServer.loggerLevels.levelName("rbac"); got != "critical" {
		t.Errorf("level of rbac after a rejected request = %s, want critical", got)
	}
}

func TestInfoEndpoints(t *testing.T) {
	e := newTestEnv(t)
	info := parseProtoJSON(t, e.getAdminBody("/server_info"), &adminv3.ServerInfo{})
	if got := info.GetNode().GetId(); got != nodeID {
		t.Errorf("node ID = %q, want %q", got, nodeID)
	}
	if got, want := info.GetVersion(), "0123456789abcdef/1.2.3/"; !strings.HasPrefix(got, want) {
		t.Errorf("version = %q, want prefix %q", got, want)
	}
	if got := info.GetVersion(); strings.Count(got, "/") != 4 {
		t.Errorf("version = %q, want five parts", got)
	}
	var script struct{ State string }
	if err := json.Unmarshal([]byte(e.getAdminBody("/server_info")), &script); err != nil || script.State != "LIVE" {
		t.Errorf("state in /server_info = %q, %v, want LIVE", script.State, err)
	}

	certs := parseProtoJSON(t, e.getAdminBody("/certs"), &adminv3.Certificates{})
	if len(certs.GetCertificates()) != 2 {
		t.Fatalf("GET /certs = %v, want two certificates", certs)
	}
	root, leaf := certs.GetCertificates()[0].GetCaCert(), certs.GetCertificates()[1].GetCertChain()
	if len(root) != 1 || len(leaf) != 1 {
		t.Fatalf("GET /certs = %v, want one root and one leaf", certs)
	}
	c := leaf[0]
	if got := c.GetPath(); got != "default" {
		t.Errorf(`leaf path = %q, want "default"`, got)
	}
	if got := c.GetSerialNumber(); got != "abc" {
		t.Errorf(`leaf serial number = %q, want "abc"`, got)
	}
	if got := c.GetDaysUntilExpiration(); got != 2 {
		t.Errorf("days until the leaf expires = %d, want 2", got)
	}
	if got, want := c.GetSubjectAltNames()[0].GetUri(), "spiffe://cluster.local/ns/ns/sa/w"; got != want {
		t.Errorf("leaf URI SAN = %q, want %q", got, want)
	}
	if c.GetExpirationTime() == nil {
		t.Error("leaf has no expiration time")
	}

	_, port, _ := strings.Cut(e.adminServer.PrometheusAddr().String(), "]:")
	listeners := e.getAdminBody("/listeners")
	for _, want := range []string{
		"connect_terminate::0.0.0.0:15008\n", "connect_terminate::[::]:15008\n", "prometheus::[::]:" + port + "\n",
	} {
		if !strings.Contains(listeners, want) {
			t.Errorf("output does not contain %q:\n%s", want, listeners)
		}
	}
	statuses := parseProtoJSON(t, e.getAdminBody("/listeners?format=json"), &adminv3.Listeners{}).GetListenerStatuses()
	last := statuses[len(statuses)-1]
	if got := last.GetName(); got != "connect_terminate" {
		t.Errorf(`last listener's name = %q, want "connect_terminate"`, got)
	}
	if got := last.GetLocalAddress().GetSocketAddress().GetPortValue(); got != 15008 {
		t.Errorf("last listener's port = %d, want 15008", got)
	}
	if got := last.GetAdditionalLocalAddresses(); len(got) != 1 {
		t.Errorf("last listener's additional addresses = %v, want one", got)
	}

	m := parseProtoJSON(t, e.getAdminBody("/memory"), &adminv3.Memory{})
	if m.GetAllocated() == 0 || m.GetHeapSize() < m.GetAllocated() || m.GetTotalPhysicalBytes() < m.GetHeapSize() {
		t.Errorf("GET /memory = %v, want 0 < allocated <= heap size <= physical bytes", m)
	}
	if got := e.getAdminBody("/init_dump"); !strings.Contains(got, "secret kubernetes://never") ||
		strings.Contains(got, "cluster ") {
		t.Errorf("GET /init_dump = %q, want the secret kubernetes://never and no cluster", got)
	}
	got := e.getAdminBody("/")
	if want := `<a href="/config_dump">`; !strings.Contains(got, want) {
		t.Errorf("GET / = %q, want it to contain %q", got, want)
	}
	for _, unwanted := range []string{`href="/quitquitquit"`, `method="post"`} {
		if strings.Contains(got, unwanted) {
			t.Errorf("GET / = %q, want it not to contain %q", got, unwanted)
		}
	}
	if got := e.getAdminBody("/help"); !strings.Contains(got, "\n  /logging: ") {
		t.Errorf("GET /help = %q, want it to list /logging", got)
	}
	if got := e.getAdminBody("/hot_restart_version"); got != "disabled\n" {
		t.Errorf("GET /hot_restart_version = %q, want disabled", got)
	}
	if got := e.getAdminBody("/contention"); !strings.Contains(got, "waited") {
		t.Errorf(`GET /contention = %q, want it to contain "waited"`, got)
	}
	if !json.Valid([]byte(e.getAdminBody("/runtime"))) {
		t.Error("/runtime is not JSON")
	}
}

// TestBugReportEndpoints verifies the eight endpoints that istioctl bug-report
// fetches, because one failure would lose all eight. It also covers the doubled
// slash that "istioctl x envoy-stats -o prom-merged" sends.
func TestBugReportEndpoints(t *testing.T) {
	e := newTestEnv(t)
	for _, path := range []string{
		"certs", "clusters", "config_dump?include_eds", "listeners", "memory", "server_info",
		"stats/prometheus", "runtime",
	} {
		if e.getAdminBody("/"+path) == "" {
			t.Errorf("GET /%s returned an empty body", path)
		}
	}
	if got := e.getAdminBody("//stats//prometheus"); !strings.Contains(got, "istio_build{") {
		t.Errorf("GET //stats//prometheus = %q, want it to contain istio_build", got)
	}
	e.expectStatus(http.StatusNotFound, http.MethodGet, "/nothing")
	e.expectStatus(http.StatusMethodNotAllowed, http.MethodDelete, "/clusters")
}

func TestReadyEndpointReportsServerState(t *testing.T) {
	e := newTestEnv(t)
	if got := e.getAdminBody("/ready"); got != "LIVE\n" {
		t.Errorf("GET /ready = %q, want LIVE", got)
	}
	e.expectStatus(http.StatusOK, http.MethodPost, "/healthcheck/fail")
	if got := e.expectStatus(http.StatusServiceUnavailable, http.MethodGet, "/ready"); got != "DRAINING\n" {
		t.Errorf("GET /ready = %q, want DRAINING", got)
	}
	if got := e.getAdminBody("/stats?filter=^server.(state|live)$"); got != "server.live: 0\nserver.state: 1\n" {
		t.Errorf("GET /stats = %q, want server.live 0 and server.state 1", got)
	}
	e.expectStatus(http.StatusOK, http.MethodPost, "/healthcheck/ok")
	e.expectStatus(http.StatusOK, http.MethodGet, "/ready")
	reason := errors.New("not yet")
	e.readyErr.Store(&reason)
	if got := e.expectStatus(http.StatusServiceUnavailable, http.MethodGet, "/ready"); got != "INITIALIZING\n" {
		t.Errorf("GET /ready = %q, want INITIALIZING", got)
	}
	e.draining.Store(true)
	if got := e.expectStatus(http.StatusServiceUnavailable, http.MethodGet, "/ready"); got != "DRAINING\n" {
		t.Errorf("GET /ready = %q, want DRAINING", got)
	}
}

func TestMutatingEndpoints(t *testing.T) {
	e := newTestEnv(t)
	for _, p := range e.adminServer.adminEndpoints() {
		if p.mutatesState {
			e.expectStatus(http.StatusMethodNotAllowed, http.MethodGet, p.path)
			cross := e.doWithHeader(http.MethodPost, e.adminServer.AdminAddr(), p.path,
				http.Header{"Sec-Fetch-Site": {"cross-site"}})
			if cross.status != http.StatusForbidden {
				t.Errorf("cross-site POST %s = %d, want 403", p.path, cross.status)
			}
		}
	}
	select {
	case <-e.drainCalls:
		t.Error("the request started a drain, want it rejected")
	case <-e.quitCalls:
		t.Error("the request stopped the server, want it rejected")
	default:
	}
	e.expectStatus(http.StatusOK, http.MethodPost, "/drain_listeners?graceful")
	if <-e.drainCalls {
		t.Error("drain ran with skip_exit, want it without")
	}
	e.expectStatus(http.StatusOK, http.MethodPost, "/drain_listeners?graceful&skip_exit")
	if !<-e.drainCalls {
		t.Error("drain ran without skip_exit, want it with")
	}
	// The response must be complete even though the process exits during the
	// request.
	a := e.do(http.MethodPost, e.adminServer.AdminAddr(), "/quitquitquit")
	if a.body != "OK\n" || a.header.Get("Content-Length") != "3" {
		t.Errorf("POST /quitquitquit = %+v, want OK with Content-Length: 3", a)
	}
	<-e.quitCalls
	e.expectStatus(http.StatusNotImplemented, http.MethodPost, "/reset_counters")
	e.reopenLogsResult <- nil
	e.expectStatus(http.StatusOK, http.MethodPost, "/reopen_logs")
	e.reopenLogsResult <- errors.New("no such directory")
	e.expectStatus(http.StatusInternalServerError, http.MethodPost, "/reopen_logs")
}

func TestStatsEndpoint(t *testing.T) {
	e := newTestEnv(t)
	got := e.getAdminBody(
		"/stats?usedonly&filter=^(cluster_manager|listener_manager|server.version|cluster.xds-grpc.upstream_cx_active|workload)")
	for _, want := range []string{
		"cluster_manager.active_clusters: 10\n", "cluster_manager.warming_clusters: 0\n",
		"cluster_manager.cds.update_success: 1\n", "cluster_manager.cds.update_rejected: 0\n",
		"listener_manager.lds.update_success: 1\n", "listener_manager.workers_started: 1\n",
		"listener_manager.total_listeners_active: 1\n",
		"cluster.xds-grpc.upstream_cx_active: 1\n", "workload_discovery.total: 7\n", "server.version: 74565\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("output does not contain %q:\n%s", want, got)
		}
	}
	var all struct {
		Stats []struct {
			Name  string
			Value uint64
		}
	}
	err := json.Unmarshal([]byte(e.getAdminBody("/stats?format=json&filter=server.memory_heap_size")), &all)
	if err != nil {
		t.Fatalf("decoding /stats?format=json: %v", err)
	}
	if len(all.Stats) != 1 {
		t.Fatalf("stats = %v, want only the heap size", all.Stats)
	}
	if all.Stats[0].Value == 0 {
		t.Error("heap size = 0, want nonzero")
	}
	for _, path := range []string{"/stats/prometheus?filter=xds-grpc", "/stats?format=prometheus&filter=xds-grpc"} {
		prom := e.getAdminBody(path)
		const want = "# TYPE envoy_cluster_upstream_cx_active gauge\n" +
			"envoy_cluster_upstream_cx_active{cluster_name=\"xds-grpc\"} 1\n"
		if !strings.Contains(prom, want) {
			t.Errorf("GET %s: body = %q, want it to contain %q", path, prom, want)
		}
		for _, unwanted := range []string{"istio_build", "server_uptime"} {
			if strings.Contains(prom, unwanted) {
				t.Errorf("GET %s: body = %q, want it not to contain %q", path, prom, unwanted)
			}
		}
	}
	e.expectStatus(http.StatusBadRequest, http.MethodGet, "/stats?filter=(")
	e.expectStatus(http.StatusBadRequest, http.MethodGet, "/stats/prometheus?filter=(")
	e.expectStatus(http.StatusBadRequest, http.MethodGet, "/stats?format=html")
}

// TestSeriesEndpointReportsCardinality verifies that /series reports the number
// of label sets and the high-cardinality labels.
func TestSeriesEndpointReportsCardinality(t *testing.T) {
	e := newTestEnv(t)
	chain, _ := e.adminServer.dataSources.MetricsRegistry().Mesh.Chain(&statsv1.PluginConfig{
		Reporter: statsv1.Reporter_SERVER_GATEWAY,
	})
	for i := range 7 {
		chain.ObserveHTTP(&telemetry.Record{Start: time.Now(), ResponseCode: 200 + i})
	}
	got := e.getAdminBody("/series")
	for _, want := range []string{
		"label sets: 7 of 10000; unused label sets expire after 25h0m0s, or after 10m0s when more than half of the " +
			"limit is in use\n", "over the limit since startup: 0;", "response_code                   7\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("output does not contain %q:\n%s", want, got)
		}
	}
	var c metrics.Cardinality
	err := json.Unmarshal([]byte(e.getAdminBody("/series?format=json")), &c)
	if err != nil {
		t.Fatalf("decoding /series?format=json: %v", err)
	}
	if c.LabelSets != 7 {
		t.Errorf("LabelSets = %d, want 7", c.LabelSets)
	}
	if c.Labels[0].Name != "response_code" {
		t.Errorf(`first label = %q, want "response_code"`, c.Labels[0].Name)
	}
	// A metrics filter keeps only the matching series and their TYPE line.
	got = e.getAdminBody("/stats/prometheus?filter=istio_requests_total.*response_code=.20[12].")
	if strings.Count(got, "\n") != 3 || !strings.HasPrefix(got, "# TYPE istio_requests_total counter\n") {
		t.Errorf("filtered metrics = %q, want the TYPE line and two series of istio_requests_total", got)
	}
}

func TestAdminEndpointListsUnsupportedConfig(t *testing.T) {
	// No filters are registered, so the chains fail closed and the report is
	// long.
	e := newTestEnv(t)
	got := e.getAdminBody("/census")
	for _, want := range []string{
		"fields set in the active configuration, by level of support (class):", "honoured", "parts that fail closed: ",
		"Listener main_internal, filter chain", "env FOO",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("output does not contain %q:\n%s", want, got)
		}
	}
	var c struct {
		Counts   map[string]int
		Refusals []struct{ Resource, Reason string }
		Fields   []struct{ Class, Path string }
		Settings []struct {
			Setting string
			Loud    bool
		}
	}
	testutil.NoError(t, json.Unmarshal([]byte(e.getAdminBody("/census?format=json")), &c))
	if c.Counts["honoured"] == 0 {
		t.Errorf("counts = %v, want some supported fields", c.Counts)
	}
	if len(c.Refusals) == 0 {
		t.Error("the report lists no rejected fields, want some")
	}
	if len(c.Fields) == 0 {
		t.Fatal("the report lists no fields, want some")
	}
	if c.Fields[0].Path == "" {
		t.Error("the first field has no path")
	}
	if c.Fields[0].Class != "inert" {
		t.Errorf(`first field's class = %q, want "inert"`, c.Fields[0].Class)
	}
	if c.Settings[0].Setting != "env FOO" {
		t.Errorf(`first setting = %q, want "env FOO"`, c.Settings[0].Setting)
	}
	if !c.Settings[0].Loud {
		t.Error("first setting's Loud = false, want true")
	}
}
