package accesslog

import (
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	datav3 "github.com/envoyproxy/go-control-plane/envoy/data/accesslog/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/open_telemetry/v3"
	alsv3 "github.com/envoyproxy/go-control-plane/envoy/service/accesslog/v3"
	logspb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// fakeCollector implements the gRPC access log service and the OTLP logs
// service, and records the requests that it receives.
type fakeCollector struct {
	alsv3.UnimplementedAccessLogServiceServer
	logspb.UnimplementedLogsServiceServer

	mu                       sync.Mutex
	streamIDs                []*alsv3.StreamAccessLogsMessage_Identifier
	httpEntries              []*datav3.HTTPAccessLogEntry
	tcpEntries               []*datav3.TCPAccessLogEntry
	batchCount               int
	exportRequests           []*logspb.ExportLogsServiceRequest
	headers                  metadata.MD
	unblockReads             chan struct{} // if set, blocks reads until closed
	busyResponsesLeft        atomic.Int32  // exports to fail before accepting one
	rejectedRecordsPerExport int64         // records to reject in each export
}

func (c *fakeCollector) StreamAccessLogs(s alsv3.AccessLogService_StreamAccessLogsServer) error {
	for {
		if c.unblockReads != nil {
			<-c.unblockReads
		}
		m, err := s.Recv()
		if err != nil {
			return nil //nolint:nilerr // the client closed the stream
		}
		c.mu.Lock()
		c.batchCount++
		if id := m.GetIdentifier(); id != nil {
			c.streamIDs = append(c.streamIDs, id)
		}
		c.httpEntries = append(c.httpEntries, m.GetHttpLogs().GetLogEntry()...)
		c.tcpEntries = append(c.tcpEntries, m.GetTcpLogs().GetLogEntry()...)
		c.mu.Unlock()
	}
}

func (c *fakeCollector) Export(
	ctx context.Context, r *logspb.ExportLogsServiceRequest,
) (*logspb.ExportLogsServiceResponse, error) {
	if c.busyResponsesLeft.Add(-1) >= 0 {
		return nil, status.Error(codes.Unavailable, "busy")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.exportRequests = append(c.exportRequests, r)
	c.headers, _ = metadata.FromIncomingContext(ctx)
	if c.rejectedRecordsPerExport == 0 {
		return &logspb.ExportLogsServiceResponse{}, nil
	}
	return &logspb.ExportLogsServiceResponse{
		PartialSuccess: &logspb.ExportLogsPartialSuccess{
			RejectedLogRecords: c.rejectedRecordsPerExport, ErrorMessage: "too old",
		},
	}, nil
}

// ServeHTTP implements OTLP over HTTP.
func (c *fakeCollector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m := &logspb.ExportLogsServiceRequest{}
	body, err := io.ReadAll(r.Body)
	if err != nil || proto.Unmarshal(body, m) != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	resp, err := c.Export(r.Context(), m)
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	b, _ := proto.Marshal(resp) // cannot fail: all strings are UTF-8
	w.Header().Set("Content-Type", "application/x-protobuf")
	_, _ = w.Write(b) // the client may have disconnected
}

// entryCount returns the total number of ALS entries and OTLP log records
// received.
func (c *fakeCollector) entryCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := len(c.httpEntries) + len(c.tcpEntries)
	for _, e := range c.exportRequests {
		n += len(e.GetResourceLogs()[0].GetScopeLogs()[0].GetLogRecords())
	}
	return n
}

// serveGRPCOrHTTP serves c on l until stop is called. It uses HTTP if overHTTP
// is true, and gRPC otherwise.
func (c *fakeCollector) serveGRPCOrHTTP(t *testing.T, l net.Listener, overHTTP bool) (stop func()) {
	t.Helper()
	if !overHTTP {
		return c.serveGRPC(t, l).Stop
	}
	s := &http.Server{Handler: c, ReadHeaderTimeout: time.Minute}
	go func() { _ = s.Serve(l) }() // returns on Close
	return func() { _ = s.Close() }
}

func (c *fakeCollector) serveGRPC(t *testing.T, l net.Listener) *grpc.Server {
	t.Helper()
	s := grpc.NewServer()
	alsv3.RegisterAccessLogServiceServer(s, c)
	logspb.RegisterLogsServiceServer(s, c)
	go func() { _ = s.Serve(l) }() // returns on Stop
	t.Cleanup(s.Stop)
	return s
}

// newTestServices returns a Services that dials addr for every cluster whose
// name contains "logs". Other clusters do not exist.
func newTestServices(t *testing.T, addr string, o ServiceOptions) *Services {
	t.Helper()
	o.Node = &corev3.Node{Id: "waypoint~1", Cluster: "waypoint.default", Locality: &corev3.Locality{Zone: "z1"}}
	o.Dial = func(cluster string) (Dialer, error) {
		if !strings.Contains(cluster, "logs") {
			return nil, fmt.Errorf("no such cluster")
		}
		return func(ctx context.Context) (net.Conn, error) { return (&net.Dialer{}).DialContext(ctx, "tcp", addr) }, nil
	}
	return NewServices(o)
}

const (
	grpcServiceJSON = `"grpc_service":{"envoy_grpc":{"cluster_name":"outbound|9000||logs.default.svc"},"initial_metadata":[{"key":"X-Tenant","value":"blue"}]}`

	httpALSLoggerJSON = `{"name":"envoy.access_loggers.http_grpc","typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.grpc.v3.HttpGrpcAccessLogConfig",
		"common_config":{"log_name":"http_envoy_accesslog",` + grpcServiceJSON +
		`,"transport_api_version":"V3","buffer_flush_interval":"0.02s",
			"filter_state_objects_to_log":["downstream_peer","upstream_peer","io.istio.peer_principal","none"],"custom_tags":[{"tag":"team","request_header":{"name":"x-team"}}]},
		"additional_request_headers_to_log":["X-Team"],"additional_response_headers_to_log":["content-type"],"additional_response_trailers_to_log":["x-sum"]}}`
	tcpALSLoggerJSON = `{"name":"envoy.tcp_grpc_access_log","typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.grpc.v3.TcpGrpcAccessLogConfig",
		"common_config":{"log_name":"tcp_envoy_accesslog",` + grpcServiceJSON + `,"buffer_flush_interval":"0.02s"}}}`
	otelLoggerJSON = `{"name":"envoy.access_loggers.open_telemetry","typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.open_telemetry.v3.OpenTelemetryAccessLogConfig",
		"common_config":{"log_name":"otel_envoy_accesslog",` + grpcServiceJSON +
		`,"buffer_flush_interval":"0.02s","filter_state_objects_to_log":["upstream_peer"]},
		"body":{"string_value":"%REQ(:METHOD)% %RESPONSE_CODE% %REQ(none)%"},
		"attributes":{"values":[{"key":"path","value":{"string_value":"%REQ(:PATH)%"}},{"key":"n","value":{"int_value":"7"}},
			{"key":"peer","value":{"kvlist_value":{"values":[{"key":"name","value":{"string_value":"%FILTER_STATE(upstream_peer:FIELD:workload)%"}}]}}}]}}}`
)

// otelHTTPLoggerJSON is otelLoggerJSON with an HTTP service in place of the
// gRPC service.
var otelHTTPLoggerJSON = strings.NewReplacer(grpcServiceJSON+`,`, ``,
	`"body":`, `"http_service":{"http_uri":{"uri":"http://logs/v1/logs","cluster":"outbound|4318||logs.default.svc","timeout":"60s"}},"body":`).Replace(otelLoggerJSON)

type headerLines map[string]string

func (h headerLines) Get(name string) (string, bool) { v, ok := h[name]; return v, ok }
func (h headerLines) Lines(yield func(string, string) bool) {
	for k, v := range h {
		if !yield(k, v) {
			return
		}
	}
}

type fakeRequestMetadata struct{}

func (fakeRequestMetadata) Lookup(telemetry.MetadataSource, string, []string) *structpb.Value {
	return nil
}
func (fakeRequestMetadata) Namespaces(yield func(string, *structpb.Struct) bool) {
	yield("envoy.filters.http.rbac", &structpb.Struct{
		Fields: map[string]*structpb.Value{"shadow": structpb.NewStringValue("denied")},
	})
}

func sampleRecord() telemetry.Record {
	return telemetry.Record{
		Start: time.Unix(1_700_000_000, 5), Duration: telemetry.MillisOf(3 * time.Millisecond),
		Protocol: telemetry.HTTP11,
		Method:   "POST", Path: "/a\xff", Authority: "reviews", RequestID: "id-1", ResponseCode: 503,
		ResponseCodeDetails: "via_upstream",
		RequestHeaders:      headerLines{"x-team": "blue", "user-agent": "curl"},
		ResponseHeaders:     headerLines{"content-type": "text/plain"}, ResponseTrailers: headerLines{"x-sum": "1"},
		Flags: telemetry.FlagsOf(telemetry.FlagUpstreamConnectionFailure,
			telemetry.FlagUnauthorizedExternalService),
		DownstreamRemote: netip.MustParseAddrPort("10.0.0.1:4321"),
		DownstreamLocal:  netip.MustParseAddrPort("10.96.0.1:80"),
		UpstreamHost:     "envoy://connect_originate/10.0.0.2:8080",
		UpstreamAddress:  netip.MustParseAddrPort("10.0.0.2:8080"), UpstreamCluster: "c", Attempts: 2,
		BytesReceived: 11, BytesSent: 22, PeerPrincipal: "spiffe://x",
		Destination: &telemetry.Peer{Workload: "reviews-v1"},
		TraceID:     "0102030405060708090a0b0c0d0e0f10", SpanID: "0102030405060708", Metadata: fakeRequestMetadata{},
		Timing: telemetry.Timing{UpstreamFirstTx: telemetry.At(time.Millisecond)},
	}
}

func mustCompileLoggers(t *testing.T, s *Services, loggers ...string) *Logs {
	t.Helper()
	var list []*accesslogv3.AccessLog
	for _, l := range loggers {
		list = append(list, parseAccessLog(t, l))
	}
	logs, unsupported := Compile(list, Outputs{Services: s}, format.Options{})
	if len(unsupported) > 0 {
		t.Fatal(unsupported)
	}
	return logs
}

func listenLoopback(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// TestALSEntriesMatchEnvoy verifies that an access log service receives the
// proxy's identifier once per stream, and entries with Envoy's fields. HTTP and
// TCP entries must use separate streams.
func TestALSEntriesMatchEnvoy(t *testing.T) {
	l, c := listenLoopback(t), &fakeCollector{}
	c.serveGRPC(t, l)
	s := newTestServices(t, l.Addr().String(), ServiceOptions{})
	// A second listener with the same logger shares the stream.
	mustCompileLoggers(t, s, httpALSLoggerJSON)
	logs := mustCompileLoggers(t, s, httpALSLoggerJSON, tcpALSLoggerJSON)
	r := sampleRecord()
	logs.Log(&r)
	s.Close(t.Context())

	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.streamIDs) != 2 || len(c.httpEntries) != 1 || len(c.tcpEntries) != 1 {
		t.Fatalf("%d streams, %d HTTP and %d TCP entries, want 2, 1 and 1; counts %+v", len(c.streamIDs),
			len(c.httpEntries), len(c.tcpEntries), s.Counts())
	}
	for _, id := range c.streamIDs {
		if id.GetNode().GetId() != "waypoint~1" || !strings.HasSuffix(id.GetLogName(), "_envoy_accesslog") {
			t.Errorf("identifier %v", id)
		}
	}
	e := c.httpEntries[0]
	p := e.GetCommonProperties()
	for name, ok := range map[string]bool{
		"protocol": e.GetProtocolVersion() == datav3.HTTPAccessLogEntry_HTTP11,
		"method":   e.GetRequest().GetRequestMethod() == corev3.RequestMethod_POST,
		"path":     e.GetRequest().GetPath() == "/a\uFFFD", "authority": e.GetRequest().GetAuthority() == "reviews",
		"request id":      e.GetRequest().GetRequestId() == "id-1",
		"user agent":      e.GetRequest().GetUserAgent() == "curl",
		"request header":  e.GetRequest().GetRequestHeaders()["x-team"] == "blue",
		"body bytes":      e.GetRequest().GetRequestBodyBytes() == 11 && e.GetResponse().GetResponseBodyBytes() == 22,
		"header bytes":    e.GetRequest().GetRequestHeadersBytes() == 24,
		"code":            e.GetResponse().GetResponseCode().GetValue() == 503,
		"details":         e.GetResponse().GetResponseCodeDetails() == "via_upstream",
		"response header": e.GetResponse().GetResponseHeaders()["content-type"] == "text/plain",
		"trailer":         e.GetResponse().GetResponseTrailers()["x-sum"] == "1",
		"flags": p.GetResponseFlags().GetUpstreamConnectionFailure() &&
			p.GetResponseFlags().GetUnauthorizedDetails() != nil && !p.GetResponseFlags().GetNoRouteFound(),
		"client":   p.GetDownstreamRemoteAddress().GetSocketAddress().GetPortValue() == 4321,
		"endpoint": p.GetUpstreamRemoteAddress().GetEnvoyInternalAddress().GetEndpointId() == "10.0.0.2:8080",
		"start":    p.GetStartTime().AsTime().Equal(r.Start),
		"duration": p.GetDuration().AsDuration() == 3*time.Millisecond,
		"first byte": p.GetTimeToFirstUpstreamTxByte().AsDuration() == time.Millisecond &&
			p.GetTimeToLastRxByte() == nil,
		"cluster": p.GetUpstreamCluster() == "c" && p.GetUpstreamRequestAttemptCount() == 2,
		"metadata": p.GetMetadata().
			GetFilterMetadata()["envoy.filters.http.rbac"].GetFields()["shadow"].GetStringValue() == "denied",
		"state": len(p.GetFilterStateObjects()) == 2 && p.GetFilterStateObjects()["upstream_peer"] != nil &&
			p.GetFilterStateObjects()["io.istio.peer_principal"] != nil,
		"tags":     len(p.GetCustomTags()) == 1 && p.GetCustomTags()["team"] == "blue",
		"log type": p.GetAccessLogType() == datav3.AccessLogType_DownstreamEnd,
	} {
		if !ok {
			t.Errorf("%s is wrong in %v", name, e)
		}
	}
	var peer structpb.Struct
	if err := p.GetFilterStateObjects()["upstream_peer"].UnmarshalTo(&peer); err != nil ||
		peer.Fields["workload"].GetStringValue() != "reviews-v1" {
		t.Errorf("upstream_peer is %v, %v", &peer, err)
	}
	if got := c.tcpEntries[0].GetConnectionProperties(); got.GetReceivedBytes() != 11 || got.GetSentBytes() != 22 {
		t.Errorf("TCP: %v", got)
	}
	if got := s.Counts(); got != (ServiceCounts{Sent: 2}) {
		t.Errorf("counts %+v", got)
	}
}

// TestOTLPLogsOverGRPC verifies that a collector receives the formatted body
// and attributes, the trace and span IDs, the proxy's resource attributes and
// the configured headers.
func TestOTLPLogsOverGRPC(t *testing.T) {
	l, c := listenLoopback(t), &fakeCollector{}
	c.serveGRPC(t, l)
	s := newTestServices(t, l.Addr().String(), ServiceOptions{})
	r := sampleRecord()
	// Send a single batch on Close.
	log := mustCompileLoggers(t, s, strings.Replace(otelLoggerJSON, `"0.02s"`, `"60s"`, 1))
	log.Log(&r)
	old := sampleRecord()
	old.TraceID = old.TraceID[16:] // early Zipkin IDs had 64 bits
	log.Log(&old)
	s.Close(t.Context())
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.exportRequests) != 1 || len(c.exportRequests[0].GetResourceLogs()) != 1 {
		t.Fatalf("exports %v, counts %+v", c.exportRequests, s.Counts())
	}
	rl := c.exportRequests[0].GetResourceLogs()[0]
	rec := rl.GetScopeLogs()[0].GetLogRecords()[0]
	attrs := map[string]string{}
	for _, a := range rec.GetAttributes() {
		attrs[a.GetKey()] = a.GetValue().String()
	}
	resource := map[string]string{}
	for _, a := range rl.GetResource().GetAttributes() {
		resource[a.GetKey()] = a.GetValue().GetStringValue()
	}
	for name, ok := range map[string]bool{
		"body":  rec.GetBody().GetStringValue() == "POST 503 -",
		"time":  rec.GetTimeUnixNano() == uint64(r.Start.UnixNano()),
		"trace": len(rec.GetTraceId()) == 16 && len(rec.GetSpanId()) == 8,
		"id of 64 bits": hex.EncodeToString(rl.GetScopeLogs()[0].GetLogRecords()[1].GetTraceId()) == "0000000000000000"+
			old.TraceID,
		"path": strings.Contains(attrs["path"], "/a\uFFFD") && strings.Contains(attrs["n"], "7") &&
			strings.Contains(attrs["peer"], "reviews-v1"),
		"state": strings.Contains(attrs["upstream_peer"], "reviews-v1"),
		"resource": resource["log_name"] == "otel_envoy_accesslog" && resource["node_name"] == "waypoint~1" &&
			resource["cluster_name"] == "waypoint.default" && resource["zone_name"] == "z1",
		"headers": len(c.headers.Get("x-tenant")) == 1 &&
			c.headers.Get(":authority")[0] == "logs.default.svc:9000",
	} {
		if !ok {
			t.Errorf("%s is wrong in %v %v %v", name, rl, resource, c.headers)
		}
	}
}

// TestOTLPLogsOverHTTP verifies that a batch is sent again to an HTTP collector
// that is restarting. It also checks custom tags and the resource attributes
// from the environment.
func TestOTLPLogsOverHTTP(t *testing.T) {
	requests, export := 0, &logspb.ExportLogsServiceRequest{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if requests++; requests == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		body, err := io.ReadAll(r.Body)
		if err == nil {
			err = proto.Unmarshal(body, export)
		}
		if err != nil || r.Header.Get("Content-Type") != "application/x-protobuf" || r.URL.Path != "/v1/logs" ||
			r.Header.Get("X-Tenant") != "blue" {
			t.Errorf("%s %v: %v", r.URL, r.Header, err)
		}
	}))
	defer server.Close()
	s := newTestServices(t, server.Listener.Addr().String(), ServiceOptions{})
	logger := strings.NewReplacer(grpcServiceJSON+`,`, ``, `"body":`,
		`"http_service":{"http_uri":{"uri":"http://logs/v1/logs","cluster":"outbound|4318||logs.default.svc","timeout":"60s"},
		"request_headers_to_add":[{"header":{"key":"X-Tenant","value":"blue"}}]},
		"resource_detectors":[{"name":"envoy.tracers.opentelemetry.resource_detectors.environment"}],"resource_attributes":{"values":[{"key":"own","value":{"string_value":"yes"}}]},
		"custom_tags":[{"tag":"team","request_header":{"name":"x-team"}},{"tag":"none","request_header":{"name":"x-none"}},{"tag":"code","value":"%RESPONSE_CODE%"}],"body":`).Replace(otelLoggerJSON)
	env := func(name string) (string, bool) {
		return "service.version=7, tier=gold", name == "OTEL_RESOURCE_ATTRIBUTES"
	}
	logs, unsupported := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, logger)}, Outputs{Services: s},
		format.Options{Env: env})
	if len(unsupported) > 0 {
		t.Fatal(unsupported)
	}
	r := sampleRecord()
	logs.Log(&r)
	s.Close(t.Context())
	if got := s.Counts(); got != (ServiceCounts{Sent: 1}) || requests != 2 {
		t.Fatalf("counts %+v, %d requests", got, requests)
	}
	rl := export.GetResourceLogs()[0]
	values := map[string]string{"body": rl.GetScopeLogs()[0].GetLogRecords()[0].GetBody().GetStringValue()}
	for _, a := range append(rl.GetScopeLogs()[0].GetLogRecords()[0].GetAttributes(),
		rl.GetResource().GetAttributes()...) {
		values[a.GetKey()] = a.GetValue().GetStringValue()
	}
	for key, want := range map[string]string{
		"body": "POST 503 -", "team": "blue", "code": "503", "none": "", "tier": "gold", "service.version": "7",
		"own": "yes", "node_name": "waypoint~1",
	} {
		if got := values[key]; got != want {
			t.Errorf("%s is %q, want %q, in %v", key, got, want, values)
		}
	}
}

// TestStalledServiceDoesNotBlock verifies that a service that stops reading
// does not block Log. Entries that exceed the buffer limit must be dropped and
// counted.
func TestStalledServiceDoesNotBlock(t *testing.T) {
	l, c := listenLoopback(t), &fakeCollector{unblockReads: make(chan struct{})}
	c.serveGRPC(t, l)
	s := newTestServices(t, l.Addr().String(),
		ServiceOptions{Buffer: 64 << 10, Timeout: 100 * time.Millisecond, Keep: time.Second})
	logs := mustCompileLoggers(t, s, httpALSLoggerJSON)
	r := sampleRecord()
	const n = 1000
	// If Log waited for the service, this loop would hang, because the service
	// reads nothing until stall is closed.
	for range n {
		logs.Log(&r)
	}
	if d := s.Counts().Dropped; d == 0 {
		t.Errorf("nothing was dropped of %d", n)
	}
	close(c.unblockReads)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	s.Close(ctx)
	if got := s.Counts(); got.Sent+got.Dropped+got.Failed != n {
		t.Errorf("%+v do not add up to %d", got, n)
	}
}

// TestDeliveryFailuresAreLogged verifies that, for every protocol, the proxy
// logs that it is retrying, the error, and the number of entries that were
// finally lost.
func TestDeliveryFailuresAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, logger := range map[string]string{
			"ALS": httpALSLoggerJSON, "OpenTelemetry": otelLoggerJSON, "OpenTelemetry over HTTP": otelHTTPLoggerJSON,
		} {
			out := &syncBuffer{}
			s := newTestServices(t, "", ServiceOptions{
				Timeout: 200 * time.Millisecond, Keep: time.Second, Log: slog.New(slog.NewTextHandler(out, nil)),
			})
			s.opts.Dial = func(string) (Dialer, error) {
				return func(context.Context) (net.Conn, error) { return nil, syscall.ECONNREFUSED }, nil
			}
			r := sampleRecord()
			mustCompileLoggers(t, s, logger).Log(&r)
			s.Close(t.Context())
			wait, lost, _ := strings.Cut(out.String(), "\n")
			if !strings.Contains(wait,
				`msg="failed to send log entries to the log service; retrying" service=logs.default.svc`) ||
				!strings.Contains(wait, "connection refused") {
				t.Errorf("%s: first %s", name, wait)
			}
			if !strings.Contains(lost,
				`msg="dropped log entries that could not be delivered to the log service" service=logs.default.svc`) ||
				!strings.Contains(lost, "connection refused") ||
				!strings.HasSuffix(lost, " lost=1\n") || strings.Count(lost, "\n") != 1 {
				t.Errorf("%s: then %s", name, lost)
			}
		}
	})
}

// TestEntriesDeliveredAfterServiceRecovers verifies that a service that was
// down, busy or restarted receives every entry after it recovers.
func TestEntriesDeliveredAfterServiceRecovers(t *testing.T) {
	for name, logger := range map[string]string{
		"ALS": httpALSLoggerJSON, "OpenTelemetry": otelLoggerJSON, "OpenTelemetry over HTTP": otelHTTPLoggerJSON,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			// at is nil while the service is down. Dialing the old address
			// would be unsafe, because another process may have reused the
			// port.
			var at atomic.Pointer[string]
			c, s, connected := &fakeCollector{}, newTestServices(t, "", ServiceOptions{}), &atomic.Int32{}
			defer s.Close(t.Context())
			s.opts.Dial = func(string) (Dialer, error) {
				return func(ctx context.Context) (net.Conn, error) {
					addr := at.Load()
					if addr == nil {
						return nil, syscall.ECONNREFUSED
					}
					c, err := (&net.Dialer{}).DialContext(ctx, "tcp", *addr)
					if err == nil {
						connected.Add(1)
						c = &closeNotifyConn{Conn: c, onClose: sync.OnceFunc(func() { connected.Add(-1) })}
					}
					return c, err
				}, nil
			}
			logs, r, n := mustCompileLoggers(t, s, logger), sampleRecord(), 0
			for _, busy := range []int{0, 2, 0} { // requests to fail before accepting one
				for range 10 {
					logs.Log(&r)
					time.Sleep(10 * time.Millisecond) // queue several batches
					n++
				}
				l := listenLoopback(t)
				at.Store(new(l.Addr().String()))
				c.busyResponsesLeft.Store(int32(busy))
				stop := c.serveGRPCOrHTTP(t, l, name == "OpenTelemetry over HTTP")
				// Wait for the response too; without it the batch would be sent
				// twice.
				waitFor(t, func() bool { return c.entryCount() == n && s.Counts().Sent == uint64(n) })
				at.Store(nil)
				stop()
				// An access log service sends no acknowledgments, so entries
				// sent while it shuts down would be lost.
				waitFor(t, func() bool { return connected.Load() == 0 })
			}
			if got := s.Counts(); got != (ServiceCounts{Sent: uint64(n)}) {
				t.Errorf("counts %+v", got)
			}
		})
	}
}

// A closeNotifyConn is a net.Conn that calls onClose when it is closed.
type closeNotifyConn struct {
	net.Conn
	onClose func()
}

func (c *closeNotifyConn) Close() error {
	c.onClose()
	return c.Conn.Close()
}

// TestOTLPPartialSuccessIsCounted verifies that the records a collector rejects
// from a batch are counted as rejected and the rest as sent. Nothing is
// retried, and the collector's message is logged.
func TestOTLPPartialSuccessIsCounted(t *testing.T) {
	for name, logger := range map[string]string{"gRPC": otelLoggerJSON, "HTTP": otelHTTPLoggerJSON} {
		t.Run(name, func(t *testing.T) {
			l, c, out := listenLoopback(t), &fakeCollector{rejectedRecordsPerExport: 3}, &syncBuffer{}
			defer c.serveGRPCOrHTTP(t, l, name == "HTTP")()
			s := newTestServices(t, l.Addr().String(), ServiceOptions{Log: slog.New(slog.NewTextHandler(out, nil))})
			logs, r := mustCompileLoggers(t, s, strings.Replace(logger, `"0.02s"`, `"10s"`, 1)), sampleRecord()
			for range 10 {
				logs.Log(&r)
			}
			s.Close(t.Context())
			if got := s.Counts(); got != (ServiceCounts{Sent: 7, Failed: 3, Rejected: 3}) || c.entryCount() != 10 {
				t.Errorf("counts %+v, of %d entries", got, c.entryCount())
			}
			if !strings.Contains(out.String(), "too old") || !strings.Contains(out.String(), "lost=3") {
				t.Errorf("logged %s", out)
			}
		})
	}
}

// TestRejectedStreamIsLogged verifies that the proxy logs the reason when a
// service closes each stream immediately, as it does if it does not implement
// the method or denies access.
func TestRejectedStreamIsLogged(t *testing.T) {
	l, out := listenLoopback(t), &syncBuffer{}
	server := grpc.NewServer() // no service is registered
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	s := newTestServices(t, l.Addr().String(), ServiceOptions{Log: slog.New(slog.NewTextHandler(out, nil))})
	defer s.Close(t.Context())
	logs, r := mustCompileLoggers(t, s, httpALSLoggerJSON), sampleRecord()
	waitFor(t, func() bool {
		logs.Log(&r)
		return strings.Contains(out.String(), "dropped log entries") && strings.Contains(out.String(), "Unimplemented")
	})
}

// A blackholeConn simulates a peer that disappears silently, as when its node
// fails. Once discardWrites is set, writes succeed but are discarded, so no
// response arrives.
type blackholeConn struct {
	net.Conn
	discardWrites *atomic.Bool
}

func (m blackholeConn) Write(p []byte) (int, error) {
	if m.discardWrites.Load() {
		return len(p), nil
	}
	return m.Conn.Write(p)
}

// TestUnresponsiveServiceIsRedialed verifies that the connection to a service
// that silently disappears is replaced, so that entries can reach another
// endpoint.
func TestUnresponsiveServiceIsRedialed(t *testing.T) {
	for name, logger := range map[string]string{"als": httpALSLoggerJSON, "otel": otelLoggerJSON} {
		t.Run(name, func(t *testing.T) {
			l, c := listenLoopback(t), &fakeCollector{}
			c.serveGRPC(t, l)
			s := newTestServices(t, l.Addr().String(), ServiceOptions{Timeout: 300 * time.Millisecond})
			defer s.Close(t.Context())
			dial, last := s.opts.Dial, &atomic.Pointer[atomic.Bool]{}
			s.opts.Dial = func(cluster string) (Dialer, error) {
				d, err := dial(cluster)
				return func(ctx context.Context) (net.Conn, error) {
					conn, err := d(ctx)
					m := blackholeConn{conn, &atomic.Bool{}}
					last.Store(m.discardWrites)
					return m, err
				}, err
			}
			logs, r := mustCompileLoggers(t, s, logger), sampleRecord()
			// Use large entries, because an ALS stream detects an unresponsive
			// peer only when its flow-control window is full.
			r.RequestHeaders = headerLines{"user-agent": strings.Repeat("x", 30_000)}
			arrived := func() int {
				c.mu.Lock()
				defer c.mu.Unlock()
				return len(c.httpEntries) + len(c.exportRequests)
			}
			arrives := func() {
				before := arrived()
				waitFor(t, func() bool {
					logs.Log(&r)
					return arrived() > before
				})
			}
			arrives()
			last.Load().Store(true)
			time.Sleep(50 * time.Millisecond) // let in-flight entries arrive
			arrives()
		})
	}
}

// TestIdleServiceConnectionIsClosed verifies that the connection is closed when
// nothing is logged, and reopened for the next entry.
func TestIdleServiceConnectionIsClosed(t *testing.T) {
	l, c := listenLoopback(t), &fakeCollector{}
	c.serveGRPC(t, l)
	s := newTestServices(t, l.Addr().String(), ServiceOptions{Idle: 20 * time.Millisecond})
	defer s.Close(t.Context())
	logs := mustCompileLoggers(t, s, httpALSLoggerJSON)
	r := sampleRecord()
	waitFor(t, func() bool {
		logs.Log(&r)
		time.Sleep(500 * time.Millisecond)
		c.mu.Lock()
		defer c.mu.Unlock()
		return len(c.streamIDs) >= 2
	})
}

func TestInvalidServiceConfigIsReported(t *testing.T) {
	s := newTestServices(t, "127.0.0.1:1", ServiceOptions{})
	for _, c := range []struct{ log, want string }{
		{
			strings.Replace(httpALSLoggerJSON, "logs.default.svc", "x", 1),
			`common_config.grpc_service: envoy_grpc.cluster_name "outbound|9000||x": no such cluster`,
		},
		{
			strings.Replace(httpALSLoggerJSON, `"envoy_grpc":{"cluster_name":"outbound|9000||logs.default.svc"}`,
				`"google_grpc":{"target_uri":"x","stat_prefix":"x"}`, 1), "google_grpc is not supported",
		},
		{strings.Replace(otelLoggerJSON, "%REQ(:PATH)%", "%NOPE%", 1), "log_format: operator %NOPE%"},
	} {
		if _, unsupported := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, c.log)}, Outputs{Services: s},
			format.Options{}); !strings.Contains(strings.Join(unsupported, "\n"), c.want) {
			t.Errorf("reported %q, want %q in it", unsupported, c.want)
		}
	}
	if logs, unsupported := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, httpALSLoggerJSON)}, Outputs{},
		format.Options{}); len(unsupported) == 0 || !logs.Empty() {
		t.Error("a log service without any way to it compiled")
	}
}
